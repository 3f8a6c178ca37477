//! Decides what becomes of a damaged part of the log, at a start and later: it is copied from another member of the set, waited for,
//! or given up. All members have the same bytes at the same offsets, except for an end that was never confirmed.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use minimq_protocol::code::response;
use minimq_protocol::header::LONGEST_LOG_READ;
use minimq_store::internal::{
    DamageState, DamagedPart, Patch, first_sound_run, next_sound_record, sound_len,
};
use minimq_store::{Store, StoreError};

use crate::base::{MASTER_ID, PeerError, Peers, Target, may_block, name_servers_of};
use crate::config::BrokerConfig;
use crate::log::damage::waits_for_copy;
use crate::log::records::read_bytes;

use super::promotion::members_of_set;

/// How long a member may take for an answer.
const TIMEOUT: Duration = Duration::from_secs(3);
/// At most so many bytes are copied at once.
pub(crate) const LONGEST_COPY: i64 = 64 << 20;
/// The head of a record has its offset, checksum and times within so many bytes.
pub(super) const HEAD_LEN: i64 = 64;
/// Records at these distances after a part are compared. The nearer ones may be damaged in the other log, and the others missing.
const DISTANCES: [i64; 4] = [0, 1, 8 << 10, 1 << 20];

/// What to do about a damaged part.
pub(crate) enum Remedy {
    Copy(SoundCopy),
    /// With what an operator has to know.
    Wait(String),
    GiveUp,
}

/// Sound records for a damaged part, or for a stretch of it.
pub(crate) struct SoundCopy {
    pub(crate) patch: Patch,
    /// The broker that has sent them; `None`: this log has them again.
    address: Option<String>,
}

impl std::fmt::Display for SoundCopy {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Range { start, end } = self.patch.place();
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

/// What the members have of a part.
struct Answers {
    best: Option<SoundCopy>,
    without_copy: BTreeSet<String>,
}

/// The brokers that may have the same log.
pub(crate) struct Members<'a> {
    keys: &'a BrokerConfig,
    peers: &'a dyn Peers,
    store: &'a Store,
    /// A broker that fails to answer is removed, so that it is not waited for again.
    addresses: BTreeSet<String>,
    /// All these have to say that they have no copy before a part counts as lost. `None` while a member is missing.
    witnesses: Option<BTreeSet<String>>,
}

/// The addresses of all members of an elected set, also of those that are not in the routes. Only the leading name server answers.
async fn elected_members(keys: &BrokerConfig, peers: &dyn Peers) -> Option<Vec<String>> {
    let ask = |server: String| {
        peers.elected_members(Target::new(&server, TIMEOUT), &keys.broker.broker_name)
    };
    let answers = join_all(name_servers_of(keys).into_iter().map(ask)).await;
    answers.into_iter().find_map(Result::ok)
}

/// With configured roles: the addresses in the routes, if these include the master, or all slaves that were in sync.
fn configured_members(
    keys: &BrokerConfig,
    store: &Store,
    mut routes: BTreeMap<i64, String>,
) -> Option<Vec<String>> {
    let is_complete = if keys.is_slave() {
        routes.contains_key(&MASTER_ID)
    } else {
        // The name servers may still list this master from before its start.
        routes.remove(&MASTER_ID);
        let in_sync = store.log_store().epochs()?.in_sync;
        // A former master has another id in the routes.
        let is_listed = |id: i64| id == MASTER_ID || routes.contains_key(&id);
        routes.len() >= in_sync.len().max(1)
            && in_sync.iter().all(|member| is_listed(member.broker_id))
    };
    is_complete.then(|| routes.into_values().collect())
}

impl<'a> Members<'a> {
    /// Asks the name servers. A broker that starts does not know its `own_address` yet.
    pub(crate) async fn find(
        keys: &'a BrokerConfig,
        peers: &'a dyn Peers,
        store: &'a Store,
        own_address: Option<&str>,
        last_master: Option<String>,
    ) -> Self {
        if store.log_store().epochs().is_none() && !keys.is_slave() {
            // It has never had a replica.
            return Self {
                keys,
                peers,
                store,
                addresses: BTreeSet::new(),
                witnesses: Some(BTreeSet::new()),
            };
        }
        let routes = members_of_set(peers, keys).await;
        let all = if keys.store.enable_controller_mode {
            elected_members(keys, peers).await
        } else {
            configured_members(keys, store, routes.clone())
        };
        let is_other = |address: &String| Some(address.as_str()) != own_address;
        let addresses = routes
            .into_values()
            .chain(last_master)
            .chain(all.iter().flatten().cloned());
        Self {
            keys,
            peers,
            store,
            addresses: addresses.filter(is_other).collect(),
            witnesses: all.map(|all| all.into_iter().filter(is_other).collect()),
        }
    }

    /// Later searches ask only the members that answer now, and whose last record is of this epoch.
    pub(crate) async fn keep_those_in_epoch(&mut self, epoch: i64) {
        let peers = self.peers;
        let if_in_epoch = async |address: String| {
            let theirs = peers.log_epoch(Target::new(&address, TIMEOUT)).await.ok()?;
            (theirs == Some(epoch)).then_some(address)
        };
        let answers = join_all(self.addresses.iter().cloned().map(if_in_epoch)).await;
        self.addresses = answers.into_iter().flatten().collect();
    }

    pub(crate) async fn decide(&mut self, part: &DamagedPart) -> Remedy {
        let place = part.place();
        // A read error may have passed, or the running broker has written a copy for this start.
        if let Some(own) = may_block(|| own_copy(self.store, &place)) {
            return Remedy::Copy(own);
        }
        let wanted = match part.state {
            // Recovery has not seen where the damage ends, so a member may have more.
            DamageState::LostEnd => place.start..place.start + LONGEST_COPY,
            _ => place.clone(),
        };
        let answers = self.search(&wanted).await;
        if let Some(copy) = answers.best {
            return Remedy::Copy(copy);
        }
        if self.keys.store.skip_damaged_records {
            return Remedy::GiveUp;
        }
        if !self
            .witnesses
            .as_ref()
            .is_some_and(|all| all.is_subset(&answers.without_copy))
        {
            return Remedy::Wait(waits_for_copy(&place));
        }
        match may_block(|| own_bytes(self.store, first_stretch(&place))) {
            Err(error) if part.state == DamageState::Waiting => Remedy::Wait(format!(
                "the log cannot be read from offset {} to {} ({error}), and no other broker has a copy. Check the disk. If the \
                 error lasts, set skipDamagedRecords=true, which gives up these messages",
                place.start, place.end
            )),
            _ => Remedy::GiveUp,
        }
    }

    /// The longest sound copy of a part that begins at a record. The part may lie beyond the end of this broker's log.
    pub(crate) async fn copy_of(&mut self, part: &Range<i64>) -> Option<SoundCopy> {
        self.search(part).await.best
    }

    async fn search(&mut self, part: &Range<i64>) -> Answers {
        let mut best: Option<SoundCopy> = None;
        let mut without_copy = BTreeSet::new();
        for address in self.addresses.clone() {
            let best_len = best.as_ref().map_or(0, |copy| copy.patch.bytes.len());
            if best_len as i64 == part.end - part.start {
                break;
            }
            match self.ask(&address, part).await {
                Ok(Some(patch)) if patch.bytes.len() > best_len => {
                    best = Some(SoundCopy {
                        patch,
                        address: Some(address),
                    })
                }
                Ok(Some(_)) => {}
                // A RocketMQ broker sends its log only to its slaves.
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
        Answers { best, without_copy }
    }

    /// The first sound records that one member has in a part.
    async fn ask(&self, address: &str, part: &Range<i64>) -> Result<Option<Patch>, PeerError> {
        let theirs = self.peers.log_range(Target::new(address, TIMEOUT)).await?;
        let start = part.start.max(theirs.start);
        let end = part.end.min(theirs.end).min(start + LONGEST_COPY);
        if end <= start || !self.has_same_log(address, part, &theirs).await? {
            return Ok(None);
        }
        let bytes = self.read(address, start..end).await?;
        let log = self.store.log();
        let Some(mut run) = may_block(|| first_sound_run(&bytes, start, log.file_size())) else {
            return Ok(None);
        };
        // At the end of the log, recovery gets past a damaged record, but not past a hole.
        if part.start >= log.max_offset().get() {
            run.start = 0;
        }
        Ok(Some(Patch {
            at: start + run.start as i64,
            bytes: bytes.slice(run),
        }))
    }

    /// Whether a member has the records at `part` that this broker had there. `theirs` is the range of its log.
    async fn has_same_log(
        &self,
        address: &str,
        part: &Range<i64>,
        theirs: &Range<i64>,
    ) -> Result<bool, PeerError> {
        // Logs that have the same record after the part have not diverged before it. The end of a log has only bytes before it.
        let log = self.store.log();
        let record_after =
            |distance| may_block(|| next_sound_record(log, part.end + distance)).ok();
        let beside: Vec<i64> = if part.end < log.max_offset().get() {
            DISTANCES.into_iter().filter_map(record_after).collect()
        } else {
            vec![part.start - HEAD_LEN]
        };
        let beside = beside.into_iter().map(|at| at..at + HEAD_LEN);
        // The member's log may end with the part. Then it is recognised by what is left of it.
        let head = part.start..part.start + HEAD_LEN;
        let rest = head.end..part.end.min(part.start + LONGEST_LOG_READ);
        for range in beside.chain([head, rest]) {
            if !range.is_empty()
                && theirs.start <= range.start
                && range.end <= theirs.end
                && let Ok(Some(own)) = may_block(|| own_bytes(self.store, range.clone()))
                && own == self.read(address, range).await?
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn read(&self, address: &str, range: Range<i64>) -> Result<Bytes, PeerError> {
        let mut bytes = Vec::new();
        for piece in pieces(range, self.store.log().file_size()) {
            let member = Target::new(address, TIMEOUT);
            bytes.extend_from_slice(&self.peers.read_log(member, piece).await?);
        }
        Ok(bytes.into())
    }
}

/// As much of a part as is copied at once.
fn first_stretch(part: &Range<i64>) -> Range<i64> {
    part.start..part.end.min(part.start + LONGEST_COPY)
}

/// The sound records with which a part begins in this broker's own log. Waits for the disk.
pub(crate) fn own_copy(store: &Store, part: &Range<i64>) -> Option<SoundCopy> {
    let mut bytes = own_bytes(store, first_stretch(part)).ok()??;
    bytes.truncate(sound_len(&bytes, part.start, store.log().file_size()));
    (!bytes.is_empty()).then_some(SoundCopy {
        patch: Patch {
            at: part.start,
            bytes,
        },
        address: None,
    })
}

/// A range of this broker's log, if it has all of it. Waits for the disk.
fn own_bytes(store: &Store, range: Range<i64>) -> Result<Option<Bytes>, StoreError> {
    let mut bytes = Vec::new();
    for piece in pieces(range, store.log().file_size()) {
        let Some(piece) = read_bytes(store, piece)? else {
            return Ok(None);
        };
        bytes.extend_from_slice(&piece);
    }
    Ok(Some(bytes.into()))
}

/// Divides a range of a log into pieces that one request may have, each within one file.
fn pieces(mut rest: Range<i64>, file_size: i64) -> impl Iterator<Item = Range<i64>> {
    std::iter::from_fn(move || {
        let at = rest.start;
        let file_end = (at / file_size + 1) * file_size;
        rest.start = rest.end.min(file_end).min(at + LONGEST_LOG_READ);
        (at < rest.end).then_some(at..rest.start)
    })
}
