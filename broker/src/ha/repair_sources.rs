//! Decides how to handle a damaged part of the commit log, at startup or while running: copy it from another member of
//! the set, wait for a member, or give up its messages. Copying works because all members have the same bytes at the
//! same offsets, except for a tail that was never fully replicated.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use minimq_protocol::body::MASTER_ID;
use minimq_protocol::code::response;
use minimq_protocol::header::LONGEST_LOG_READ;
use minimq_store::commit_log::resync::{first_intact_run, intact_len, next_intact_record};
use minimq_store::damage::list::{DamageState, DamagedPart};
use minimq_store::patch::Patch;
use minimq_store::{PhysicalOffset, Store, StoreError, common_point};

use super::epochs_of;
use super::promotion::members_of_set;
use crate::base::{LogHistory, PeerError, Peers, Target, may_block, name_servers_of};
use crate::config::BrokerConfig;
use crate::log::damage::awaiting_repair_message;
use crate::log::records::read_bytes;

const TIMEOUT: Duration = Duration::from_secs(3);
pub(crate) const MAX_REPAIR_LEN: i64 = 64 << 20;
/// Length of the prefix of a record that contains its offset, checksum and timestamps.
pub(super) const HEAD_LEN: i64 = 64;
/// To verify that a member has the same log, the records at these distances after a damaged part are compared. A near
/// record may be damaged on the member too, and a distant one may lie beyond the member's log, so several are tried.
const PROBE_DISTANCES: [i64; 4] = [0, 1, 8 << 10, 1 << 20];

pub(crate) enum RepairAction {
    Copy(IntactCopy),
    /// Try again later. The string explains the problem to the operator.
    Wait(String),
    GiveUp,
}

/// Intact records that replace all or some of a damaged part.
pub(crate) struct IntactCopy {
    pub(crate) patch: Patch,
    /// The broker that sent the records. `None` if they are readable in the local log again.
    address: Option<String>,
}

impl std::fmt::Display for IntactCopy {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Range { start, end } = self.patch.log_range();
        write!(
            formatter,
            "the log was damaged from offset {start} to {end}: "
        )?;
        match &self.address {
            Some(address) => write!(
                formatter,
                "that part is copied from the broker at {address}"
            ),
            None => write!(formatter, "that part is sound now"),
        }
    }
}

struct SearchResult {
    best: Option<IntactCopy>,
    /// The addresses of the members that answered, but have no usable copy.
    without_copy: BTreeSet<String>,
}

pub(crate) struct RepairSources<'a> {
    config: &'a BrokerConfig,
    peers: &'a dyn Peers,
    store: &'a Store,
    /// The members to ask for a copy. One that fails to answer is removed, so that it is not waited for again.
    addresses: BTreeSet<String>,
    /// The members that must all report having no copy before a part counts as lost. `None` while the list of members
    /// is incomplete.
    required_members: Option<BTreeSet<String>>,
}

/// For a set whose master the name servers elect: the addresses of all members, including those that are down. Only the
/// name servers' leader answers.
async fn elected_members(config: &BrokerConfig, peers: &dyn Peers) -> Option<Vec<String>> {
    let ask = |server: String| {
        peers.elected_members(Target::new(&server, TIMEOUT), &config.broker.broker_name)
    };
    let answers = join_all(name_servers_of(config).into_iter().map(ask)).await;
    answers.into_iter().find_map(Result::ok)
}

/// For a set with configured roles: the addresses in the routes, or `None` if the routes are incomplete. A slave needs
/// its master to be listed, and a master needs all slaves that were in sync.
fn configured_members(
    config: &BrokerConfig,
    store: &Store,
    mut routes: BTreeMap<i64, String>,
) -> Option<Vec<String>> {
    let is_complete = if config.is_slave() {
        routes.contains_key(&MASTER_ID)
    } else {
        // The name servers may still list this master from its previous run.
        routes.remove(&MASTER_ID);
        let in_sync = store.log_store().epochs()?.in_sync;
        // The saved in-sync set may name a former master by its old id 0. Its id as a slave is unknown, so only the
        // number of routes can show that it is back.
        let is_listed = |id: i64| id == MASTER_ID || routes.contains_key(&id);
        routes.len() >= in_sync.len().max(1)
            && in_sync.iter().all(|member| is_listed(member.broker_id))
    };
    is_complete.then(|| routes.into_values().collect())
}

impl<'a> RepairSources<'a> {
    /// `local_address` is `None` during startup, when it is not known yet.
    pub(crate) async fn find(
        config: &'a BrokerConfig,
        peers: &'a dyn Peers,
        store: &'a Store,
        local_address: Option<&str>,
        last_master: Option<String>,
    ) -> Self {
        if store.log_store().epochs().is_none() && !config.is_slave() {
            // This broker has never had a replica.
            return Self {
                config,
                peers,
                store,
                addresses: BTreeSet::new(),
                required_members: Some(BTreeSet::new()),
            };
        }
        let routes = members_of_set(peers, config).await;
        let all_members = if config.store.enable_controller_mode {
            elected_members(config, peers).await
        } else {
            configured_members(config, store, routes.clone())
        };
        let is_other = |address: &String| Some(address.as_str()) != local_address;
        let addresses = routes
            .into_values()
            .chain(last_master)
            .chain(all_members.iter().flatten().cloned());
        Self {
            config,
            peers,
            store,
            addresses: addresses.filter(is_other).collect(),
            required_members: all_members.map(|all| all.into_iter().filter(is_other).collect()),
        }
    }

    /// Restricts later searches to the members that answer now, and whose log ends in this epoch.
    pub(crate) async fn retain_in_epoch(&mut self, epoch: i64) {
        let peers = self.peers;
        let if_in_epoch = async |address: String| {
            let remote_epoch = peers.log_epoch(Target::new(&address, TIMEOUT)).await.ok()?;
            (remote_epoch == Some(epoch)).then_some(address)
        };
        let answers = join_all(self.addresses.iter().cloned().map(if_in_epoch)).await;
        self.addresses = answers.into_iter().flatten().collect();
    }

    /// Returns a copy of `part` if the local log or a member has one. Otherwise gives up once all members have said
    /// that they have none, or if `skipDamagedRecords` is set; until then, waits.
    pub(crate) async fn decide(&mut self, part: &DamagedPart) -> RepairAction {
        let damaged_range = part.log_range();
        // Try the local log first: a read error may have been transient, or the broker may have written a repaired copy
        // before it restarted.
        if let Some(local) = may_block(|| local_intact_copy(self.store, &damaged_range)) {
            return RepairAction::Copy(local);
        }
        let requested = match part.state {
            // Recovery has truncated the log at this part, without seeing where the damage ends. So request as much
            // as possible.
            DamageState::LostEnd => damaged_range.start..damaged_range.start + MAX_REPAIR_LEN,
            _ => damaged_range.clone(),
        };
        let result = self.search(&requested).await;
        if let Some(copy) = result.best {
            return RepairAction::Copy(copy);
        }
        if self.config.store.skip_damaged_records {
            return RepairAction::GiveUp;
        }
        let all_lack_copy = self
            .required_members
            .as_ref()
            .is_some_and(|all| all.is_subset(&result.without_copy));
        if !all_lack_copy {
            return RepairAction::Wait(awaiting_repair_message(&damaged_range));
        }
        // No member has a copy. Keep waiting only if the part was found at run time (`Waiting`) and reading it gives an
        // I/O error, since the disk may recover.
        match may_block(|| read_local(self.store, first_chunk(&damaged_range))) {
            Err(error) if part.state == DamageState::Waiting => RepairAction::Wait(format!(
                "the log cannot be read from offset {} to {} ({error}), and no other broker has a copy. Check the \
                 disk. If the error lasts, set skipDamagedRecords=true, which gives up these messages",
                damaged_range.start, damaged_range.end
            )),
            _ => RepairAction::GiveUp,
        }
    }

    /// The longest intact copy of `part`, which must begin at a record. The part may lie beyond the end of this
    /// broker's log.
    pub(crate) async fn copy_of(&mut self, part: &Range<i64>) -> Option<IntactCopy> {
        self.search(part).await.best
    }

    async fn search(&mut self, part: &Range<i64>) -> SearchResult {
        let mut best: Option<IntactCopy> = None;
        let mut without_copy = BTreeSet::new();
        for address in self.addresses.clone() {
            let best_len = best.as_ref().map_or(0, |copy| copy.patch.bytes.len());
            if best_len as i64 == part.end - part.start {
                break;
            }
            match self.fetch_patch(&address, part).await {
                Ok(Some(patch)) if patch.bytes.len() > best_len => {
                    best = Some(IntactCopy {
                        patch,
                        address: Some(address),
                    })
                }
                Ok(Some(_)) => {}
                // A RocketMQ broker does not support the request: it sends its log only to its slaves.
                Ok(None)
                | Err(PeerError::Refused {
                    code: response::REQUEST_CODE_NOT_SUPPORTED,
                    ..
                }) => _ = without_copy.insert(address),
                Err(error) => {
                    tracing::warn!("the broker at {address} does not send its log: {error}");
                    self.addresses.remove(&address);
                }
            }
        }
        SearchResult { best, without_copy }
    }

    /// Fetches the first run of intact records that the member at `address` has within `part`.
    async fn fetch_patch(
        &self,
        address: &str,
        part: &Range<i64>,
    ) -> Result<Option<Patch>, PeerError> {
        let remote = self
            .peers
            .log_history(Target::new(address, TIMEOUT))
            .await?;
        let start = part.start.max(remote.range.start);
        let end = part.end.min(remote.range.end).min(start + MAX_REPAIR_LEN);
        if end <= start {
            return Ok(None);
        }
        let end = end.min(self.common_end(address, part, &remote).await?);
        if end <= start {
            return Ok(None);
        }
        let bytes = self.read(address, start..end).await?;
        let log = self.store.log();
        let Some(mut run) = may_block(|| first_intact_run(&bytes, start, log.file_size())) else {
            return Ok(None);
        };
        // A patch beyond the local log's end is appended, so it must include any damaged bytes before the intact
        // records. Recovery can skip a damaged record, but not an unwritten gap.
        if part.start >= log.max_offset().get() {
            run.start = 0;
        }
        Ok(Some(Patch {
            at: start + run.start as i64,
            bytes: bytes.slice(run),
        }))
    }

    /// The offset up to which the member's log has not diverged from the local one. `part` is safe to copy below it.
    async fn common_end(
        &self,
        address: &str,
        part: &Range<i64>,
        remote: &LogHistory,
    ) -> Result<i64, PeerError> {
        let log = self.store.log();
        let local_end = log.max_offset();
        let is_tail = part.end >= local_end.get();
        let head_at = |at| at..at + HEAD_LEN;
        // If both logs have the same record after the part, they have not diverged before that record.
        if !is_tail {
            let record_after =
                |distance| may_block(|| next_intact_record(log, part.end + distance)).ok();
            let records = PROBE_DISTANCES.into_iter().filter_map(record_after);
            let probes = records.map(head_at).collect();
            if self.has_equal_range(address, probes, &remote.range).await? {
                return Ok(part.end);
            }
        }
        // The logs may diverge within the part, which only their epochs can show. The local epochs do not cover records
        // beyond the local log's end.
        if part.end <= local_end.get() {
            let remote_log = (&remote.epochs[..], PhysicalOffset(remote.range.end));
            if let Some(point) = common_point((&epochs_of(self.store), local_end), remote_log) {
                return Ok(point.get());
            }
        }
        // As a last resort, compare the bytes in and before the part, in the hope that one of these ranges is undamaged
        // locally.
        let before_part = is_tail.then(|| part.start - HEAD_LEN..part.start);
        let head = head_at(part.start);
        let after_head = head.end..part.end.min(part.start + LONGEST_LOG_READ);
        let probes = before_part.into_iter().chain([head, after_head]).collect();
        let is_same_log = self.has_equal_range(address, probes, &remote.range).await?;
        Ok(if is_same_log { part.end } else { part.start })
    }

    async fn has_equal_range(
        &self,
        address: &str,
        probes: Vec<Range<i64>>,
        remote_range: &Range<i64>,
    ) -> Result<bool, PeerError> {
        for range in probes {
            if !range.is_empty()
                && remote_range.start <= range.start
                && range.end <= remote_range.end
                && let Ok(Some(local)) = may_block(|| read_local(self.store, range.clone()))
                && local == self.read(address, range).await?
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn read(&self, address: &str, range: Range<i64>) -> Result<Bytes, PeerError> {
        let mut bytes = Vec::new();
        for piece in split_for_reads(range, self.store.log().file_size()) {
            let member = Target::new(address, TIMEOUT);
            bytes.extend_from_slice(&self.peers.read_log(member, piece).await?);
        }
        Ok(bytes.into())
    }
}

fn first_chunk(part: &Range<i64>) -> Range<i64> {
    part.start..part.end.min(part.start + MAX_REPAIR_LEN)
}

/// The intact records at the start of `part` in the local log. Blocks on disk I/O.
pub(crate) fn local_intact_copy(store: &Store, part: &Range<i64>) -> Option<IntactCopy> {
    let mut bytes = read_local(store, first_chunk(part)).ok()??;
    bytes.truncate(intact_len(&bytes, part.start, store.log().file_size()));
    (!bytes.is_empty()).then_some(IntactCopy {
        patch: Patch {
            at: part.start,
            bytes,
        },
        address: None,
    })
}

/// Reads a range of the local log; `None` unless all of it exists. Blocks on disk I/O.
fn read_local(store: &Store, range: Range<i64>) -> Result<Option<Bytes>, StoreError> {
    let mut bytes = Vec::new();
    for piece in split_for_reads(range, store.log().file_size()) {
        let Some(piece) = read_bytes(store, piece)? else {
            return Ok(None);
        };
        bytes.extend_from_slice(&piece);
    }
    Ok(Some(bytes.into()))
}

/// Splits a log range into pieces that each fit one read request and lie within one file.
fn split_for_reads(mut rest: Range<i64>, file_size: i64) -> impl Iterator<Item = Range<i64>> {
    std::iter::from_fn(move || {
        let at = rest.start;
        let file_end = (at / file_size + 1) * file_size;
        rest.start = rest.end.min(file_end).min(at + LONGEST_LOG_READ);
        (at < rest.end).then_some(at..rest.start)
    })
}
