//! *Traits* are properties of request codes that determine how brokers, gateways and admin tools treat a request. Each
//! code lists its traits where it is declared, in [`crate::code::request`].

use crate::code::{request, traits_of};
use crate::{Command, SerializeType};

/// A property of a request code.
#[derive(Clone, Copy, Debug)]
pub enum Trait {
    /// The request modifies state, so a tool's dry run does not send it.
    Changes,
    /// With RocketMQ's ACL 1.0 (`plain_acl.yml`), a broker accepts the request only from an admin account.
    Admin,
    /// A broker writes a line into the audit log.
    Audited,
    /// The request produces or consumes messages. A broker set that has yet to join the catalog refuses it.
    Traffic,
    /// A broker serves the request even before it has caught up with the catalog.
    ServedEarly,
    /// Like `ServedEarly`, but only for requests from a member of the same broker set.
    ServedEarlyToSet,
    /// A proxy may make the request on behalf of a gRPC client, and pass on that client's signature. Such a signature
    /// does not cover the request's content, so brokers accept it only for these codes.
    ForSdks,
    /// A slave that forwards requests to its master passes this request on without parsing it. Sends lack this trait
    /// because they are forwarded separately, after their quotas are checked.
    Forwarded,
    /// The request removes messages, so later sends must not be processed before it. Otherwise deduplication could drop
    /// such a send as the duplicate of a message that this request then removes.
    RemovesMessages,
    /// Only servers send the request, so a gateway never relays it.
    ServersOnly,
    /// A gateway relays the request to a name server, or to all of them if it [changes](Self::Changes) something. A
    /// request without any `To…` trait goes to the master.
    ToNameServer,
    /// A gateway relays the request to the master's filter server.
    ToFilterServer,
    /// The request is meant for one particular server, so a gateway relays it only if the client has bound its
    /// connection to a server with `SELECT_SERVER`.
    ToSelectedServer,
    /// The request is a long poll, so a gateway that disconnects from the server does not wait for the answer.
    LongPoll,
}

// These functions loop over slice patterns, because a `const fn` cannot use iterators.
impl Trait {
    /// Whether the request code has this trait.
    pub const fn applies_to(self, code: i32) -> bool {
        let mut traits = traits_of(code);
        while let [first, rest @ ..] = traits {
            if *first as u8 == self as u8 {
                return true;
            }
            traits = rest;
        }
        false
    }

    /// The codes that have this trait. `N` is their [count](Self::count).
    pub const fn codes<const N: usize>(self) -> [i32; N] {
        let mut codes = [0; N];
        assert!(self.fill(&mut codes) == N);
        codes
    }

    /// How many request codes have this trait.
    pub const fn count(self) -> usize {
        self.fill(&mut [0; request::ALL.len()])
    }

    /// Writes the codes that have this trait to the start of `codes`, and returns their number.
    const fn fill(self, codes: &mut [i32]) -> usize {
        let (mut remaining, mut count) = (request::ALL, 0);
        while let [(code, _), rest @ ..] = remaining {
            if self.applies_to(*code) {
                codes[count] = *code;
                count += 1;
            }
            remaining = rest;
        }
        count
    }
}

/// The full code of a request. A binary header has only 16 bits for the code, so the Java client truncates larger
/// codes.
pub fn untruncated_code(request: &Command) -> i32 {
    let large_codes = [
        request::POP_MESSAGE,
        request::ACK_MESSAGE,
        request::CHANGE_MESSAGE_INVISIBLETIME,
        request::BATCH_ACK_MESSAGE,
    ];
    let is_binary = request.serialize == SerializeType::Rocketmq;
    large_codes
        .into_iter()
        .find(|full_code| is_binary && i32::from(*full_code as i16) == request.code)
        .unwrap_or(request.code)
}
