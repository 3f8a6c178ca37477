//! Reads the settings and attributes of one topic or consumer group from the master of each broker set, as keys and
//! values.

use minimq_client::Error;

use super::by_name::find;
use super::settings::{Settings, of_topic, settings_of_group};
use crate::connection::context::Context;
use crate::failure::Failure;

/// Settings that are omitted, because `--set KEY=VALUE` cannot change them.
const HIDDEN: [&str; 2] = ["topicSysFlag", "groupSysFlag"];

#[derive(Clone, Copy)]
pub enum Kind {
    Topic,
    Group,
}

pub struct BrokerSetSettings {
    pub addr: String,
    /// The set's name, or the address if no name server knows it.
    pub broker: String,
    pub values: Settings,
}

pub struct SettingsBySet {
    /// The sets that have the topic or group.
    pub sets: Vec<BrokerSetSettings>,
    pub failures: Vec<String>,
}

impl Kind {
    pub fn noun(self) -> &'static str {
        match self {
            Self::Topic => "topic",
            Self::Group => "group",
        }
    }

    async fn settings_at(
        self,
        cx: &Context,
        addr: &str,
        name: &str,
    ) -> Result<Option<Settings>, Error> {
        let mut settings = match self {
            Self::Topic => find(cx, addr, name).await?.as_ref().map(of_topic),
            Self::Group => find(cx, addr, name).await?.as_ref().map(settings_of_group),
        };
        if let Some(settings) = &mut settings {
            settings.retain(|key, _| !HIDDEN.contains(&key.as_str()));
        }
        Ok(settings)
    }

    /// The settings that must be read from the name servers. The only one is a topic's `order`, which a broker does not
    /// learn until its next registration.
    pub async fn settings_at_name_servers(
        self,
        cx: &Context,
        name: &str,
    ) -> Result<Settings, Error> {
        Ok(match self {
            Self::Topic => [(
                "order".to_owned(),
                cx.admin.order_config(name).await?.is_some().into(),
            )]
            .into(),
            Self::Group => Settings::new(),
        })
    }

    pub async fn settings(
        self,
        cx: &Context,
        name: &str,
        masters: &[String],
    ) -> Result<SettingsBySet, Failure> {
        let brokers = cx.list_brokers(None).await?;
        let (answers, failures) = cx
            .fan_out(masters, |addr| self.settings_at(cx, addr, name))
            .await?;
        let name_server_settings = self.settings_at_name_servers(cx, name).await?;
        let sets = answers.into_iter().filter_map(|(addr, values)| {
            Some(BrokerSetSettings {
                addr: addr.to_owned(),
                broker: brokers
                    .iter()
                    .find(|broker| broker.addr == addr)
                    .map_or(addr, |broker| &broker.broker_name)
                    .to_owned(),
                values: values?
                    .into_iter()
                    .chain(name_server_settings.clone())
                    .collect(),
            })
        });
        Ok(SettingsBySet {
            sets: sets.collect(),
            failures,
        })
    }

    /// Like [`settings`](Self::settings), but fails if no master has the topic or group.
    pub async fn required_settings(
        self,
        cx: &Context,
        name: &str,
        masters: &[String],
    ) -> Result<SettingsBySet, Failure> {
        let found = self.settings(cx, name, masters).await?;
        if !found.sets.is_empty() {
            return Ok(found);
        }
        let noun = self.noun();
        if masters.is_empty() {
            return Err(Failure::Unreached(format!(
                "no master can be asked about {noun} {name}: try again"
            )));
        }
        let failure = Failure::NotFound(format!(
            "there is no {noun} {name}; `mqadmin {noun} list` shows the {noun}s"
        ));
        // If some master did not answer, the topic or group may still exist there.
        Err(if found.failures.is_empty() {
            failure
        } else {
            failure.into_inconclusive()
        })
    }
}
