//! The settings and attributes of one topic or group at each master, as keys and values.

use minimq_client::Error;

use super::by_name::find;
use super::settings::{Settings, of_group, of_topic};
use crate::connection::context::Context;
use crate::failure::Failure;

/// Flags that `--set` does not take.
const HIDDEN: [&str; 2] = ["topicSysFlag", "groupSysFlag"];

#[derive(Clone, Copy)]
pub(crate) enum Kind {
    Topic,
    Group,
}

pub(crate) struct SetSettings {
    pub(crate) addr: String,
    /// The set's name, or the address if no name server knows it.
    pub(crate) broker: String,
    pub(crate) values: Settings,
}

pub(crate) struct SettingsBySet {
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

    async fn settings_at(
        self,
        cx: &Context,
        addr: &str,
        name: &str,
    ) -> Result<Option<Settings>, Error> {
        let mut settings = match self {
            Self::Topic => find(cx, addr, name).await?.as_ref().map(of_topic),
            Self::Group => find(cx, addr, name).await?.as_ref().map(of_group),
        };
        if let Some(settings) = &mut settings {
            settings.retain(|key, _| !HIDDEN.contains(&key.as_str()));
        }
        Ok(settings)
    }

    /// A broker learns whether a topic is ordered only at its next registration.
    pub(crate) async fn settings_at_name_servers(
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

    pub(crate) async fn settings(
        self,
        cx: &Context,
        name: &str,
        masters: &[String],
    ) -> Result<SettingsBySet, Failure> {
        let places = cx.list_brokers(None).await?;
        let (done, missing) = cx
            .fan_out(masters, |addr| self.settings_at(cx, addr, name))
            .await?;
        let of_name_servers = self.settings_at_name_servers(cx, name).await?;
        let sets = done.into_iter().filter_map(|(addr, values)| {
            Some(SetSettings {
                addr: addr.to_owned(),
                broker: places
                    .iter()
                    .find(|place| place.addr == addr)
                    .map_or(addr, |place| &place.broker_name)
                    .to_owned(),
                values: values?.into_iter().chain(of_name_servers.clone()).collect(),
            })
        });
        Ok(SettingsBySet {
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
    ) -> Result<SettingsBySet, Failure> {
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
            failure.into_inconclusive()
        })
    }
}
