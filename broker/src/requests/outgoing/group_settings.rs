//! When a gRPC client uses a consumer group that this broker lacks, copies the group's settings from another broker set
//! of the cluster.
//!
//! The client's requests arrive through the gRPC proxy, but the broker fetches the settings itself. If it accepted
//! settings sent with a request, any consumer could create a group.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use minimq_protocol::Command;
use minimq_protocol::body::SubscriptionGroupConfig;
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{DescribeForSdkRequest, GROUP_SETTINGS, SdkCaller};
use minimq_remoting::Client;

use crate::base::{Refusal, Scope, SetLookup};
use crate::metadata::Metadata;

use super::peers::RemotePeers;

const NAME_SERVER_TIMEOUT: Duration = Duration::from_secs(1);
const BROKER_TIMEOUT: Duration = Duration::from_secs(2);
/// The time allowed for an admin tool to delete a group at all brokers. Copying the group from a broker that the tool
/// has not reached yet would undo the deletion.
const DELETION_GRACE: Duration = Duration::from_secs(2);

/// Copies the group, if another set has it. This broker asks in the name of `caller`, the gRPC client, so it needs no
/// account at the other brokers.
pub(crate) async fn copy_missing_group(
    metadata: &Metadata,
    client: &Client,
    group: &str,
    caller: &SdkCaller<'_>,
) -> Result<(), Refusal> {
    let started_ms = metadata.clock.now_ms();
    let addresses = addresses_of_other_sets(metadata, client).await;
    let mut found = fetch_group_settings(client, &addresses, group, caller).await;
    let since_deletion_ms = started_ms - metadata.group_deleted_ms.load(Ordering::SeqCst);
    // This broker knows only when it last deleted any group. That deletion may not have reached the other sets yet.
    if found.is_some() && since_deletion_ms < DELETION_GRACE.as_millis() as i64 {
        tokio::time::sleep(DELETION_GRACE).await;
        found = fetch_group_settings(client, &addresses, group, caller).await;
    }
    found.map_or(Ok(()), |(address, settings)| {
        metadata.copy_group(settings, address)
    })
}

async fn addresses_of_other_sets(metadata: &Metadata, client: &Client) -> Vec<String> {
    let lookup = SetLookup {
        peers: &RemotePeers(client.clone()),
        config: &metadata.config.to_arc(),
        scope: Scope::OwnCluster,
        timeout: NAME_SERVER_TIMEOUT,
    };
    let sets = lookup.other_sets().await.unwrap_or_default();
    sets.into_values()
        .filter_map(|set| set.broker_addrs.into_values().next())
        .collect()
}

/// Returns the address of one broker that has the group, and the settings there.
async fn fetch_group_settings<'a>(
    client: &Client,
    addresses: &'a [String],
    group: &str,
    caller: &SdkCaller<'_>,
) -> Option<(&'a str, SubscriptionGroupConfig)> {
    let header = DescribeForSdkRequest {
        consumer_group: Some(group),
        ..Default::default()
    };
    let request = Command::request_with(request::DESCRIBE_FOR_SDK, &header)
        .with_header(caller)
        .with_ext(GROUP_SETTINGS, "true");
    let calls = addresses
        .iter()
        .map(|address| client.call(address, request.clone(), BROKER_TIMEOUT));
    let answers = addresses.iter().zip(join_all(calls).await);
    let found = answers.filter_map(|(address, answer)| {
        let answer = answer
            .ok()
            .filter(|answer| answer.code == response::SUCCESS)?;
        let settings = SubscriptionGroupConfig::from_json(&answer.body).ok()?;
        (settings.group_name == group).then_some((address.as_str(), settings))
    });
    // Prefer settings that an operator has chosen over the defaults of an auto-created group (`false` sorts first).
    let defaults = SubscriptionGroupConfig::new(group);
    found.min_by_key(|(_, settings)| *settings == defaults)
}
