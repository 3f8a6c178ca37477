//! A plain TCP connection to a broker, for tests that control single frames, their order, or when the connection
//! closes. Also has builders for the requests of these tests, and checks for the answers.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use minimq_protocol::Command;
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{PullMessageRequest, SendMessageRequest, SendMessageRequestV2};
use minimq_protocol::message::MessageView;
use minimq_protocol::message::batch::BatchRecord;
use minimq_protocol::message::sys_flag::pull as pull_flag;
use minimq_protocol::wire::frame;
use minimq_protocol::wire::frame::{Check, MAX_FRAME_LEN};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::{TIMEOUT, records};

pub(crate) struct Wire {
    pub(crate) stream: TcpStream,
    buffer: BytesMut,
    opaque: i32,
}

impl Wire {
    pub(crate) async fn connect(addr: SocketAddr) -> Self {
        let stream = TcpStream::connect(addr).await.unwrap();
        stream.set_nodelay(true).unwrap();
        Self {
            stream,
            buffer: BytesMut::new(),
            opaque: 100,
        }
    }

    /// Sends a request with a new request number, and returns that number.
    pub(crate) async fn write(&mut self, command: &Command) -> i32 {
        self.opaque += 1;
        let mut command = command.clone();
        command.opaque = self.opaque;
        self.stream.write_all(&command.to_frame()).await.unwrap();
        self.opaque
    }

    /// The next frame. `None` if the broker has closed the connection.
    pub(crate) async fn next(&mut self) -> Option<Command> {
        let next = async {
            loop {
                if let Check::Whole { len } = frame::check(&self.buffer, MAX_FRAME_LEN).unwrap() {
                    return Some(frame::parse(self.buffer.split_to(len).freeze()).unwrap());
                }
                match self.stream.read_buf(&mut self.buffer).await {
                    Ok(0) | Err(_) => return None,
                    Ok(_) => {}
                }
            }
        };
        tokio::time::timeout(TIMEOUT, next)
            .await
            .expect("an answer, or the end, within 20 s")
    }

    /// Sends a request and returns its answer. Skips requests that the broker sends in between.
    pub(crate) async fn call(&mut self, command: &Command) -> Command {
        let opaque = self.write(command).await;
        self.answer(opaque).await
    }

    pub(crate) async fn answer(&mut self, opaque: i32) -> Command {
        loop {
            let answer = self.next().await.expect("the connection stays open");
            if answer.is_response() {
                assert_eq!(answer.opaque, opaque, "{answer:?}");
                return answer;
            }
        }
    }

    /// Whether the broker sends nothing for this long.
    pub(crate) async fn is_silent(&mut self, time: Duration) -> bool {
        let mut byte = [0; 1];
        self.buffer.is_empty()
            && tokio::time::timeout(time, self.stream.peek(&mut byte))
                .await
                .is_err()
    }

    pub(crate) async fn send(&mut self, send: &Send<'_>) -> Command {
        self.call(&send.command()).await
    }

    pub(crate) async fn pull(&mut self, pull: &Pull<'_>) -> Pulled {
        Pulled::of(self.call(&pull.command()).await)
    }

    pub(crate) async fn create_topic(
        &mut self,
        topic: &str,
        read: i32,
        write: i32,
        perm: i32,
    ) -> Command {
        let number = |n: i32| n.to_string();
        let request = Command::request(request::UPDATE_AND_CREATE_TOPIC)
            .with_ext("topic", topic)
            .with_ext("defaultTopic", "TBW102")
            .with_ext("readQueueNums", &number(read))
            .with_ext("writeQueueNums", &number(write))
            .with_ext("perm", &number(perm))
            .with_ext("topicFilterType", "SINGLE_TAG");
        self.call(&request).await
    }

    /// One consumer of a group, with its subscriptions: topics and expressions.
    pub(crate) async fn heartbeat(&mut self, client: &str, consumer: &Consumer<'_>) -> Command {
        let body = consumer.heartbeat(client);
        self.call(&Command::request(request::HEART_BEAT).with_body(body))
            .await
    }

    pub(crate) async fn consumers(&mut self, group: &str) -> Command {
        let request =
            Command::request(request::GET_CONSUMER_LIST_BY_GROUP).with_ext("consumerGroup", group);
        self.call(&request).await
    }
}

#[derive(Clone, Copy)]
pub(crate) struct Consumer<'a> {
    pub(crate) group: &'a str,
    pub(crate) broadcasting: bool,
    pub(crate) topics: &'a [(&'a str, &'a str)],
}

impl Consumer<'_> {
    pub(crate) fn heartbeat(&self, client: &str) -> String {
        let subscriptions: Vec<_> = self
            .topics
            .iter()
            .map(|(topic, expression)| {
                serde_json::json!({
                    "classFilterMode": false, "codeSet": [], "expressionType": "TAG", "subString": expression,
                    "subVersion": 1, "tagsSet": [], "topic": topic,
                })
            })
            .collect();
        let model = if self.broadcasting {
            "BROADCASTING"
        } else {
            "CLUSTERING"
        };
        serde_json::json!({
            "clientID": client,
            "consumerDataSet": [{
                "consumeFromWhere": "CONSUME_FROM_FIRST_OFFSET", "consumeType": "CONSUME_PASSIVELY",
                "groupName": self.group, "messageModel": model, "subscriptionDataSet": subscriptions,
                "unitMode": false,
            }],
            "producerDataSet": [],
        })
        .to_string()
    }
}

#[derive(Clone, Copy)]
pub(crate) struct Send<'a> {
    pub(crate) topic: &'a str,
    pub(crate) queue_id: i32,
    pub(crate) body: &'a [u8],
    pub(crate) properties: &'a str,
    /// Whether this is a batch, which has its own request code.
    pub(crate) batch: bool,
    /// How often the message was consumed before.
    pub(crate) reconsumed: i32,
}

impl<'a> Send<'a> {
    pub(crate) fn new(topic: &'a str, queue_id: i32, body: &'a [u8]) -> Self {
        Self {
            topic,
            queue_id,
            body,
            properties: "",
            batch: false,
            reconsumed: 0,
        }
    }

    pub(crate) fn with(mut self, properties: &'a str) -> Self {
        self.properties = properties;
        self
    }

    pub(crate) fn command(&self) -> Command {
        let header = SendMessageRequest {
            producer_group: "P",
            topic: self.topic,
            default_topic: "TBW102",
            default_topic_queue_nums: 4,
            queue_id: self.queue_id,
            sys_flag: 0,
            born_timestamp: 1_700_000_000_000,
            flag: 7,
            properties: Some(self.properties),
            reconsume_times: Some(self.reconsumed),
            unit_mode: false,
            max_reconsume_times: None,
            batch: self.batch,
            bname: None,
        };
        let code = if self.batch {
            request::SEND_BATCH_MESSAGE
        } else {
            request::SEND_MESSAGE_V2
        };
        Command::request_with(code, &SendMessageRequestV2(header))
            .with_body(Bytes::copy_from_slice(self.body))
    }
}

pub(crate) fn batch_body(messages: &[(&[u8], &str)]) -> Vec<u8> {
    let mut out = Vec::new();
    for (body, properties) in messages {
        let record = BatchRecord {
            flag: 0,
            body,
            properties: properties.as_bytes(),
        };
        record.encode(&mut out).unwrap();
    }
    out
}

/// A pull request. It contains the subscription unless that is `None`.
#[derive(Clone, Copy)]
pub(crate) struct Pull<'a> {
    pub(crate) group: &'a str,
    pub(crate) topic: &'a str,
    pub(crate) queue_id: i32,
    pub(crate) offset: i64,
    pub(crate) max_count: i32,
    pub(crate) subscription: Option<&'a str>,
    /// How long the broker may hold the pull.
    pub(crate) suspend_ms: Option<i64>,
    /// The offset to commit with the pull.
    pub(crate) commit: Option<i64>,
}

impl<'a> Pull<'a> {
    pub(crate) fn new(topic: &'a str, queue_id: i32, offset: i64) -> Self {
        Self {
            group: "G",
            topic,
            queue_id,
            offset,
            max_count: 32,
            subscription: Some("*"),
            suspend_ms: None,
            commit: None,
        }
    }

    pub(crate) fn command(&self) -> Command {
        let bit = |set: bool, bit: i32| if set { bit } else { 0 };
        let header = PullMessageRequest {
            consumer_group: self.group,
            topic: self.topic,
            queue_id: self.queue_id,
            queue_offset: self.offset,
            max_msg_nums: self.max_count,
            sys_flag: bit(self.subscription.is_some(), pull_flag::SUBSCRIPTION)
                | bit(self.suspend_ms.is_some(), pull_flag::SUSPEND)
                | bit(self.commit.is_some(), pull_flag::COMMIT_OFFSET),
            commit_offset: self.commit.unwrap_or(0),
            suspend_timeout_millis: self.suspend_ms.unwrap_or(0),
            subscription: self.subscription,
            sub_version: 0,
            expression_type: None,
            max_msg_bytes: None,
            bname: None,
        };
        Command::request_with(request::PULL_MESSAGE, &header)
    }
}

#[derive(Debug)]
pub(crate) struct Pulled {
    pub(crate) code: i32,
    pub(crate) next: i64,
    pub(crate) min: i64,
    pub(crate) max: i64,
    pub(crate) remark: String,
    pub(crate) messages: Vec<MessageView>,
}

impl Pulled {
    pub(crate) fn of(answer: Command) -> Self {
        assert!(answer.is_response());
        let number = |field| {
            answer
                .ext
                .get(field)
                .map_or(i64::MIN, |value| value.parse().unwrap())
        };
        Self {
            code: answer.code,
            next: number("nextBeginOffset"),
            min: number("minOffset"),
            max: number("maxOffset"),
            remark: answer.remark().to_owned(),
            messages: records(&answer),
        }
    }

    /// Code, next, min and max offset.
    pub(crate) fn numbers(&self) -> (i32, i64, i64, i64) {
        (self.code, self.next, self.min, self.max)
    }

    pub(crate) fn bodies(&self) -> Vec<String> {
        let text = |m: &MessageView| String::from_utf8_lossy(m.body()).into_owned();
        self.messages.iter().map(text).collect()
    }
}

pub(crate) fn number(answer: &Command, field: &str) -> i64 {
    let value = answer.ext.get(field);
    value
        .unwrap_or_else(|| panic!("no {field} in {answer:?}"))
        .parse()
        .unwrap()
}

#[track_caller]
pub(crate) fn has_code(answer: &Command, code: i32) {
    assert!(answer.is_response(), "{answer:?}");
    assert_eq!(answer.code, code, "{:?}", answer.remark());
}

#[track_caller]
pub(crate) fn ok(answer: &Command) {
    has_code(answer, response::SUCCESS);
}
