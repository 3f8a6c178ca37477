//! The settings and attributes of one topic or group at each master, as keys and values.

use std::collections::BTreeMap;

use minimq_client::Error;
use minimq_protocol::json::Flavour;
use serde_json::Value;

use crate::context::Context;
use crate::failure::Failure;

#[derive(Clone, Copy)]
pub(crate) enum Kind {
    Topic,
    Group,
}

pub(crate) struct SetSettings {
    pub(crate) addr: String,
    /// The set's name, or the address if no name server knows it.
    pub(crate) broker: String,
    pub(crate) values: BTreeMap<String, String>,
}

pub(crate) struct Settings {
    /// The sets that have the topic or group.
    pub(crate) sets: Vec<SetSettings>,
    pub(crate) missing: Vec<String>,
}

impl Kind {
    pub(crate) fn noun(self) -> &'static str {
        match self {
            Self::Topic => "topic",
            Self::Group => "group",
        }
    }

    async fn json_at(self, cx: &Context, addr: &str, name: &str) -> Result<Option<Value>, Error> {
        let bytes = match self {
            Self::Topic => {
                let topics = cx.admin.full_topics(addr).await?.topic_config_table;
                topics
                    .get(name)
                    .map(|topic| topic.to_json(Flavour::Standard))
            }
            Self::Group => cx
                .admin
                .full_group(addr, name)
                .await?
                .map(|group| group.to_json(Flavour::Standard)),
        };
        Ok(bytes.and_then(|bytes| serde_json::from_slice(&bytes).ok()))
    }

    pub(crate) async fn settings(
        self,
        cx: &Context,
        name: &str,
        masters: &[String],
    ) -> Result<Settings, Failure> {
        let places = cx.places(None).await?;
        let (done, missing) = cx
            .each(masters, |addr| self.json_at(cx, addr, name))
            .await?;
        let sets = done.into_iter().filter_map(|(addr, json)| {
            Some(SetSettings {
                addr: addr.to_owned(),
                broker: places
                    .iter()
                    .find(|place| place.addr == addr)
                    .map_or(addr, |place| &place.broker)
                    .to_owned(),
                values: flatten(&json?),
            })
        });
        Ok(Settings {
            sets: sets.collect(),
            missing,
        })
    }

    /// As [`settings`](Self::settings), but at least one master must have it.
    pub(crate) async fn existing(
        self,
        cx: &Context,
        name: &str,
        masters: &[String],
    ) -> Result<Settings, Failure> {
        let found = self.settings(cx, name, masters).await?;
        if !found.sets.is_empty() {
            return Ok(found);
        }
        let noun = self.noun();
        let failure = Failure::NotFound(format!(
            "there is no {noun} {name}; `mqadmin {noun} list` shows the {noun}s"
        ));
        Err(if found.missing.is_empty() {
            failure
        } else {
            failure.at_reached_sets()
        })
    }
}

fn flatten(json: &Value) -> BTreeMap<String, String> {
    const HIDDEN: [&str; 5] = [
        "attributes",
        "topicName",
        "groupName",
        "topicFilterType",
        "topicSysFlag",
    ];
    let text = |value: &Value| {
        value
            .as_str()
            .map_or_else(|| value.to_string(), str::to_owned)
    };
    [Some(json), json.get("attributes")]
        .into_iter()
        .filter_map(|part| part?.as_object())
        .flatten()
        .filter(|(key, _)| !HIDDEN.contains(&key.as_str()))
        .map(|(key, value)| (key.clone(), text(value)))
        .collect()
}
