//! The body of `REGISTER_BROKER` (103), with which a broker announces its topics to a name server (`RegisterBrokerBody`
//! of RocketMQ 4.9.8).
//!
//! The plain form is JSON. The compressed form is a zlib stream with four parts: a block with the data version; the
//! number of topics; a block for each topic; and a block with the filter servers. A block is a big-endian 32-bit length
//! and that many bytes.

use super::{
    BodyError, DataVersion, Flavour, TopicConfig, TopicConfigWrapper, TopicFilterType, body,
};
use crate::{CompressionError, CompressionType, json};

/// Limit of a compressed registration after decompression, in bytes.
pub const MAX_INFLATED_REGISTRATION: usize = 16 * 1024 * 1024;

body! {
    /// The topics and filter servers of a broker, plain form.
    #[derive(Eq)]
    pub struct RegisterBrokerBody: Fastjson, large {
        /// Addresses of the broker's filter servers. `None`, an explicit null in the JSON, leaves the known ones
        /// unchanged.
        filter_server_list: Option<Vec<String>> = "filterServerList", default Some(Vec::new());
        /// The topics: all of them, or those that changed.
        topic_config_serialize_wrapper: TopicConfigWrapper = "topicConfigSerializeWrapper";
    }
}

impl RegisterBrokerBody {
    /// Parses a registration. `compressed` and `version`, the sender's protocol version, come from the request. Before
    /// RocketMQ 3.0.11 the body is only the topic table. An empty body is an empty table.
    pub fn from_registration(
        body: &[u8],
        compressed: bool,
        version: i32,
    ) -> Result<Self, BodyError> {
        let is_legacy = version < crate::wire::version::V3_0_11;
        if body.is_empty() {
            let filter_server_list = if is_legacy { None } else { Some(Vec::new()) };
            return Ok(RegisterBrokerBody {
                filter_server_list,
                ..RegisterBrokerBody::default()
            });
        }
        if is_legacy {
            let topic_config_serialize_wrapper = TopicConfigWrapper::from_json(body)?;
            return Ok(RegisterBrokerBody {
                filter_server_list: None,
                topic_config_serialize_wrapper,
            });
        }
        if compressed {
            Self::from_compressed(body, MAX_INFLATED_REGISTRATION)
        } else {
            Self::from_json(body)
        }
    }

    /// Reads the compressed form. Tolerates the extra data that 5.x writes in each topic's block and at the end. A
    /// malformed list of filter servers counts as empty, as in RocketMQ. Decompresses to at most `max_len` bytes.
    pub fn from_compressed(body: &[u8], max_len: usize) -> Result<Self, BodyError> {
        let plain = CompressionType::Zlib
            .decompress(body, max_len)
            .map_err(|error| {
                BodyError::Registration(match error {
                    CompressionError::TooLarge { .. } => {
                        format!("inflates to more than {max_len} bytes")
                    }
                    error => format!("zlib: {error}"),
                })
            })?;
        Self::from_inflated(&plain)
    }

    fn from_inflated(plain: &[u8]) -> Result<Self, BodyError> {
        let mut reader = BlockReader { rest: plain };
        let data_version = DataVersion::from_json(reader.block("data version")?)?;
        let topic_count = reader.number("topic count")?;
        let mut wrapper = TopicConfigWrapper {
            data_version,
            ..TopicConfigWrapper::default()
        };
        for _ in 0..topic_count {
            let topic = topic_from_text(reader.block("topic")?)?;
            wrapper
                .topic_config_table
                .insert(topic.topic_name.clone(), topic);
        }
        let list = reader.block("filter server list")?;
        let list = json::decode::<Vec<String>>(list).unwrap_or_default();
        Ok(RegisterBrokerBody {
            filter_server_list: Some(list),
            topic_config_serialize_wrapper: wrapper,
        })
    }

    /// Writes the compressed form, at zlib level 9 like Java. This form omits each topic's `topicSysFlag` and `order`,
    /// and its attributes, which name servers of 4.x cannot read. The request's `bodyCrc32` is computed over these
    /// bytes.
    #[cfg(feature = "zlib")]
    pub fn to_compressed(&self) -> Vec<u8> {
        // Writing to memory cannot fail.
        let compressed = CompressionType::Zlib.compress(&self.to_inflated(), 9);
        compressed.unwrap_or_default()
    }

    /// The content of the compressed form before it is compressed.
    pub fn to_inflated(&self) -> Vec<u8> {
        let mut out = Vec::new();
        let wrapper = &self.topic_config_serialize_wrapper;
        put_block(&mut out, &wrapper.data_version.to_json(Flavour::Fastjson));
        out.extend_from_slice(&(wrapper.topic_config_table.len() as u32).to_be_bytes());
        for topic in wrapper.topic_config_table.values() {
            put_block(&mut out, topic_text(topic).as_bytes());
        }
        let no_servers = Vec::new();
        let list = self.filter_server_list.as_ref().unwrap_or(&no_servers);
        put_block(&mut out, &json::encode(list, Flavour::Fastjson));
        out
    }
}

fn put_block(out: &mut Vec<u8>, block: &[u8]) {
    out.extend_from_slice(&(block.len() as u32).to_be_bytes());
    out.extend_from_slice(block);
}

/// A topic's block in the compressed form: `name readQueueNums writeQueueNums perm filterType`.
fn topic_text(topic: &TopicConfig) -> String {
    let TopicConfig {
        topic_name,
        read_queue_nums,
        write_queue_nums,
        perm,
        topic_filter_type,
        ..
    } = topic;
    format!("{topic_name} {read_queue_nums} {write_queue_nums} {perm} {topic_filter_type}")
}

fn topic_from_text(block: &[u8]) -> Result<TopicConfig, BodyError> {
    let text = String::from_utf8_lossy(block);
    let malformed =
        |what: &str| BodyError::Registration(format!("{what} in the topic text `{text}`"));
    let mut parts = text.split(' ');
    let mut part = |name: &str| parts.next().ok_or_else(|| malformed(&format!("no {name}")));
    let (name, read, write, perm, filter) = (
        part("name")?,
        part("read queues")?,
        part("write queues")?,
        part("perm")?,
        part("filter type")?,
    );
    let number = |text: &str| {
        text.parse()
            .map_err(|_| malformed(&format!("`{text}` is no number")))
    };
    Ok(TopicConfig {
        topic_name: name.to_owned(),
        read_queue_nums: number(read)?,
        write_queue_nums: number(write)?,
        perm: number(perm)?,
        topic_filter_type: TopicFilterType::from_name(filter)
            .ok_or_else(|| malformed("unknown filter type"))?,
        ..TopicConfig::default()
    })
}

struct BlockReader<'a> {
    rest: &'a [u8],
}

impl<'a> BlockReader<'a> {
    fn number(&mut self, what: &str) -> Result<u32, BodyError> {
        let (number, rest) = self
            .rest
            .split_first_chunk()
            .ok_or_else(|| truncated_error(what))?;
        self.rest = rest;
        Ok(u32::from_be_bytes(*number))
    }

    fn block(&mut self, what: &str) -> Result<&'a [u8], BodyError> {
        let length = self.number(what)? as usize;
        let (block, rest) = self
            .rest
            .split_at_checked(length)
            .ok_or_else(|| truncated_error(what))?;
        self.rest = rest;
        Ok(block)
    }
}

fn truncated_error(what: &str) -> BodyError {
    BodyError::Registration(format!("the content ends before the end of the {what}"))
}
