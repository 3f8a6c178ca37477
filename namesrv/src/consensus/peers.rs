//! Parses `controllerDLegerPeers`, the list of name servers in the Raft group, as in
//! `n0-10.0.0.1:9876;n1-10.0.0.2:9876`.

use std::collections::BTreeMap;
use std::fmt;

use minimq_protocol::text::address_list;

/// Maximum number of peers. More would only slow down consensus.
pub const MAX_PEERS: usize = 9;

/// The Raft id of an incarnation has this bit set, the slot in its lower 32 bits, and random bits in between.
const INCARNATION_FLAG: u64 = 1 << 63;
const SLOT_MASK: u64 = u32::MAX as u64;

/// A name server's slot: `n` and a number, as in the examples of RocketMQ 5.x. The number is also the Raft id of the
/// slot's first member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ServerId(pub u64);

impl ServerId {
    /// Parses an id such as `n0`.
    pub fn parse(text: &str) -> Option<Self> {
        let number = text.trim().strip_prefix('n')?;
        let is_all_digits = number.bytes().all(|byte| byte.is_ascii_digit());
        is_all_digits
            .then(|| number.parse().ok().map(Self))
            .flatten()
    }

    pub(super) fn from_raft_id(raft_id: u64) -> Self {
        let is_incarnation = raft_id & INCARNATION_FLAG != 0;
        Self(if is_incarnation {
            raft_id & SLOT_MASK
        } else {
            raft_id
        })
    }

    /// A new random Raft id for this slot. `None` if the slot does not fit in 32 bits.
    pub(super) fn new_incarnation(self) -> Option<u64> {
        (self.0 <= SLOT_MASK).then(|| INCARNATION_FLAG | (fastrand::u64(..) & !SLOT_MASK) | self.0)
    }
}

impl fmt::Display for ServerId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "n{}", self.0)
    }
}

/// Addresses by id.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Peers(BTreeMap<ServerId, String>);

impl Peers {
    /// Reads the list.
    ///
    /// # Errors
    /// Returns a description of valid input, which the caller prints after the word "expected".
    pub fn parse(list: &str) -> Result<Self, String> {
        let mut peers = BTreeMap::new();
        for part in address_list(list) {
            let peer = part.split_once('-').and_then(|(id, addr)| {
                let addr = minimq_common::names::parse_list(addr).ok()?.pop()?;
                Some((ServerId::parse(id)?, addr))
            });
            let Some((id, addr)) = peer else {
                return Err(format!(
                    "id-host:port of each name server, as in n0-10.0.0.1:9876;n1-10.0.0.2:9876;n2-10.0.0.3:9876, not \
                     `{part}`"
                ));
            };
            if let Some((other, _)) = peers.iter().find(|(_, known)| **known == addr) {
                return Err(format!("one id for {addr}, not both {other} and {id}"));
            }
            if let Some(other) = peers.insert(id, addr.clone()) {
                return Err(format!("another id for {other} or {addr}: both have {id}"));
            }
        }
        match peers.len() {
            0 => Err("id-host:port of all name servers, separated by ;".to_owned()),
            len if len > MAX_PEERS => Err(format!("at most {MAX_PEERS} name servers, not {len}")),
            _ => Ok(Self(peers)),
        }
    }

    pub fn addr(&self, id: ServerId) -> Option<&str> {
        self.0.get(&id).map(String::as_str)
    }

    pub fn iter(&self) -> impl Iterator<Item = (ServerId, &str)> {
        self.0.iter().map(|(id, addr)| (*id, addr.as_str()))
    }

    pub fn ids(&self) -> impl Iterator<Item = ServerId> {
        self.0.keys().copied()
    }

    /// A warning if the number of peers is even, since a group with one peer fewer survives just as many failures.
    pub fn advice(&self) -> Option<String> {
        let len = self.0.len();
        len.is_multiple_of(2).then(|| {
            format!(
                "controllerDLegerPeers has {len} name servers, which survive the loss of {}; {} do too",
                (len - 1) / 2,
                len - 1
            )
        })
    }
}

impl fmt::Display for Peers {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, (id, addr)) in self.iter().enumerate() {
            let separator = if index == 0 { "" } else { ";" };
            write!(out, "{separator}{id}-{addr}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_is_read_as_the_examples_of_rocketmq_have_it() {
        let peers = Peers::parse(" n1-b-host:9876; n0-127.0.0.1:9876;n2-[::1]:1;").unwrap();
        assert_eq!(
            peers.to_string(),
            "n0-127.0.0.1:9876;n1-b-host:9876;n2-[::1]:1"
        );
        assert_eq!(peers.addr(ServerId(1)), Some("b-host:9876"));
        assert_eq!(peers.advice(), None);
        let two = Peers::parse("n0-a:1;n1-b:1").unwrap().advice().unwrap();
        assert!(two.contains("loss of 0; 1 do too"), "{two}");
    }

    #[test]
    fn an_invalid_list_is_refused_with_the_reason() {
        for (list, expected_text) in [
            ("", "all name servers"),
            ("127.0.0.1:9876", "not `127.0.0.1:9876`"),
            ("a-127.0.0.1:9876", "not `a-127.0.0.1:9876`"),
            ("n+1-127.0.0.1:9876", "not `n+1"),
            ("n0-127.0.0.1", "not `n0-127.0.0.1`"),
            ("n0-a:1;n0-b:1", "both have n0"),
            ("n0-a:1;n1-a:1", "not both n0 and n1"),
        ] {
            let error = Peers::parse(list).unwrap_err();
            assert!(error.contains(expected_text), "{list}: {error}");
        }
        let many: String = (0..10).map(|id| format!("n{id}-a:{};", id + 1)).collect();
        assert!(Peers::parse(&many).unwrap_err().contains("at most 9"));
    }
}
