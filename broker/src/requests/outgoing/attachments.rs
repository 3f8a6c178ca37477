//! Detects the attachments that other broker sets have and this one lacks. While an attachment is missing, its group
//! gets no messages of its topic here (`consume/filters/missing.rs`).

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use minimq_protocol::code::response;

use crate::base::{PeerError, Scope, SetLookup, Target};
use crate::consume::filters::Filters;
use crate::metadata::Registration;

use super::peers::RemotePeers;

/// Both timeouts are short, because startup waits for the first comparison.
const NAME_SERVER_TIMEOUT: Duration = Duration::from_secs(1);
const BROKER_TIMEOUT: Duration = Duration::from_secs(2);
const MIN_INTERVAL: Duration = Duration::from_secs(1);

/// Compares this broker's attachments with those of each other set. A set is *settled* once this broker lacks none of
/// its attachments. A settled set is not asked again, because admin tools send later changes to all brokers.
pub(crate) struct AttachmentCheck {
    filters: Arc<Filters>,
    peers: RemotePeers,
    settled: HashSet<String>,
}

impl AttachmentCheck {
    pub(crate) fn new(filters: Arc<Filters>, peers: RemotePeers) -> Self {
        let settled = [filters.config.get().broker.broker_name.clone()].into();
        Self {
            filters,
            peers,
            settled,
        }
    }

    /// Never returns. Once all known sets are settled and nothing is missing, it pauses until this broker's next
    /// registration, because the name servers may know more sets by then.
    pub(crate) async fn compare_repeatedly(mut self, registration: &Registration) {
        let mut registered_before = registration.registered.get();
        loop {
            tokio::time::sleep(MIN_INTERVAL).await;
            if self.compare().await && !self.filters.missing.has_any() {
                registered_before = registration
                    .registered
                    .until(|registered| registered != registered_before)
                    .await;
            }
        }
    }

    /// Returns whether all sets that the name servers know are settled. A broker that has a catalog gets its
    /// attachments from there, and asks no set.
    pub(crate) async fn compare(&mut self) -> bool {
        if self.filters.log.tables().catalog.version().is_some() {
            self.filters.missing.forget_all();
            return true;
        }
        let sets = self.unsettled_sets().await;
        let calls = sets
            .values()
            .map(|address| self.peers.attachments(Target::new(address, BROKER_TIMEOUT)));
        let answers = join_all(calls).await;
        for (set, answer) in sets.keys().zip(answers) {
            let is_settled = match answer {
                Ok(found) => self.filters.compare_with(set, found.visible, found.hidden),
                // Apache RocketMQ and early mini-MQ releases have no deployed filters.
                Err(PeerError::Refused {
                    code: response::REQUEST_CODE_NOT_SUPPORTED,
                    ..
                }) => true,
                Err(
                    PeerError::Call(_)
                    | PeerError::Refused {
                        code: response::SYSTEM_BUSY,
                        ..
                    },
                ) => false,
                Err(error) => {
                    tracing::warn!(
                        set, %error,
                        "this broker cannot tell whether it lacks a deployed filter: give it an admin account in \
                         accessKey and secretKey"
                    );
                    true
                }
            };
            if is_settled {
                self.settled.insert(set.clone());
            }
        }
        sets.keys().all(|set| self.settled.contains(set))
    }

    /// For each unsettled set, by name: the address of its master, or else of a slave.
    async fn unsettled_sets(&self) -> BTreeMap<String, String> {
        let lookup = SetLookup {
            peers: &self.peers,
            config: &self.filters.config.to_arc(),
            scope: Scope::AllClusters,
            timeout: NAME_SERVER_TIMEOUT,
        };
        let sets = lookup.merged_from_all_servers().await;
        sets.into_iter()
            .filter(|(set, _)| !self.settled.contains(set))
            .filter_map(|(name, set)| Some((name, set.broker_addrs.into_values().next()?)))
            .collect()
    }
}
