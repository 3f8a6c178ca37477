//! Looks up the configuration of a topic or consumer group at a broker by name. The broker's full lists are not enough:
//! they omit the entries that the account may not list. An update would mistake such an entry for a new one, and reset
//! its settings.

use std::collections::BTreeMap;

use minimq_client::Error;
use minimq_protocol::Command;
use minimq_protocol::body::{SubscriptionGroupConfig, TopicConfig};
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{GetSubscriptionGroupConfigRequest, GetTopicConfigRequest};
use minimq_protocol::json::{self, FromValue};

use super::answers::{is_unsupported_request, refusal};
use crate::connection::context::Context;
use crate::failure::cause::is_denied;

/// The configuration of a topic or of a consumer group.
pub trait NamedConfig: FromValue {
    /// The response code for a name that the broker does not have.
    const NOT_FOUND: i32;

    fn list(
        cx: &Context,
        addr: &str,
    ) -> impl Future<Output = Result<BTreeMap<String, Self>, Error>>;
    fn get_request(name: &str) -> Command;
}

impl NamedConfig for TopicConfig {
    const NOT_FOUND: i32 = response::TOPIC_NOT_EXIST;

    async fn list(cx: &Context, addr: &str) -> Result<BTreeMap<String, Self>, Error> {
        Ok(cx.admin.topic_configs(addr).await?.topic_config_table)
    }

    fn get_request(topic: &str) -> Command {
        Command::request_with(request::GET_TOPIC_CONFIG, &GetTopicConfigRequest { topic })
    }
}

impl NamedConfig for SubscriptionGroupConfig {
    const NOT_FOUND: i32 = response::SUBSCRIPTION_GROUP_NOT_EXIST;

    async fn list(cx: &Context, addr: &str) -> Result<BTreeMap<String, Self>, Error> {
        Ok(cx.admin.groups(addr).await?.subscription_group_table)
    }

    fn get_request(group: &str) -> Command {
        Command::request_with(
            request::GET_SUBSCRIPTIONGROUP_CONFIG,
            &GetSubscriptionGroupConfigRequest { group },
        )
    }
}

pub async fn find<T: NamedConfig>(
    cx: &Context,
    addr: &str,
    name: &str,
) -> Result<Option<T>, Error> {
    if !can_get_by_name(cx, addr).await? {
        return Ok(T::list(cx, addr).await?.remove(name));
    }
    match get(cx, addr, name).await {
        // Getting and listing are separate rights, so try the list. If the list lacks the name, return the denial,
        // because the entry may exist but be hidden from this account.
        Err(error) if is_denied(&error) => {
            T::list(cx, addr).await?.remove(name).map(Some).ok_or(error)
        }
        answer => answer,
    }
}

/// Whether a lookup by name is free of side effects. That holds for mini-MQ, but an Apache RocketMQ broker may
/// create the group that it is asked for. The quota request tells the two apart, since only mini-MQ supports it.
async fn can_get_by_name(cx: &Context, addr: &str) -> Result<bool, Error> {
    match cx.admin.quotas(addr).await {
        Ok(_) => Ok(true),
        // Any refusal but "not supported" is taken to come from mini-MQ.
        Err(error) if error.code().is_some() => Ok(!is_unsupported_request(&error)),
        Err(error) => Err(error),
    }
}

/// Returns the broker's list, after looking up and adding each of `names` that the list omits.
pub async fn list_including<T: NamedConfig>(
    cx: &Context,
    addr: &str,
    names: impl IntoIterator<Item = &str>,
) -> Result<BTreeMap<String, T>, Error> {
    let mut entries = T::list(cx, addr).await?;
    let unlisted = Vec::from_iter(
        names
            .into_iter()
            .filter(|name| !entries.contains_key(*name)),
    );
    if unlisted.is_empty() || !can_get_by_name(cx, addr).await? {
        return Ok(entries);
    }
    let answers = cx
        .map_concurrently(&unlisted, |name| get::<T>(cx, addr, name))
        .await;
    for (&name, answer) in unlisted.iter().zip(answers) {
        entries.extend(answer?.map(|entry| (name.to_owned(), entry)));
    }
    Ok(entries)
}

async fn get<T: NamedConfig>(cx: &Context, addr: &str, name: &str) -> Result<Option<T>, Error> {
    let answer = cx.admin.raw(addr, T::get_request(name)).await?;
    match answer.code {
        response::SUCCESS => {
            json::decode(&answer.body)
                .map(Some)
                .map_err(|error| Error::BadAnswer {
                    addr: addr.to_owned(),
                    reason: error.to_string(),
                })
        }
        code if code == T::NOT_FOUND => Ok(None),
        _ => Err(refusal(addr, &answer)),
    }
}
