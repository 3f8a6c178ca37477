//! How brokers, gateways and tools treat a request. Each code names its traits where it is declared, in [`crate::code::request`].

use crate::code::{request, traits_of};
use crate::{Command, SerializeType};

/// Something that is true of some requests.
#[derive(Clone, Copy, Debug)]
pub enum Trait {
    /// A tool changes something with it, so a dry run does not send it.
    Changes,
    /// With `plain_acl.yml`, a broker takes it only from an admin account.
    Admin,
    /// A broker writes a line into the audit log.
    Audited,
    /// It produces or consumes. A set that has yet to join the catalog refuses it.
    Traffic,
    /// A broker serves it before it has caught up with the catalog.
    ServedEarly,
    /// The same, if a member of its set asks.
    ServedEarlyToSet,
    /// A proxy makes it for its clients. An SDK's signature does not cover the request, so it counts for no other one.
    ForSdks,
    /// A slave passes it on to its master unread. Sends are passed on too, after their quotas are checked.
    Forwarded,
    /// A send that overtook it could count as the repeat of a message that then disappears.
    RemovesMessages,
    /// Only servers send it, so it never passes a gateway.
    ServersOnly,
    /// A gateway passes it to a name server, or to all of them if it [changes](Self::Changes) something. A request without such a trait
    /// goes to the master.
    ToNameServer,
    /// A gateway passes it to the master's filter server.
    ToFilterServer,
    /// It is meant for one particular server, so a gateway passes it only on a connection that has selected one.
    ToSelectedServer,
    /// The server may hold it for long, so a gateway that leaves the server does not wait for the answer.
    LongPoll,
}

// A `const fn` can use no iterator.
impl Trait {
    /// Whether requests with this code have it.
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

    /// The codes that have it. `N` is their [count](Self::count).
    pub const fn codes<const N: usize>(self) -> [i32; N] {
        let mut codes = [0; N];
        assert!(self.fill(&mut codes) == N);
        codes
    }

    /// How many codes have it.
    pub const fn count(self) -> usize {
        self.fill(&mut [0; request::ALL.len()])
    }

    const fn fill(self, codes: &mut [i32]) -> usize {
        let (mut all, mut count) = (request::ALL, 0);
        while let [(code, _), rest @ ..] = all {
            if self.applies_to(*code) {
                codes[count] = *code;
                count += 1;
            }
            all = rest;
        }
        count
    }
}

/// The code of a request. A binary header has 16 bits for it, and the Java client cuts longer codes to that length.
pub fn whole_code(request: &Command) -> i32 {
    let long = [
        request::POP_MESSAGE,
        request::ACK_MESSAGE,
        request::CHANGE_MESSAGE_INVISIBLETIME,
        request::BATCH_ACK_MESSAGE,
    ];
    let is_binary = request.serialize == SerializeType::Rocketmq;
    long.into_iter()
        .find(|long| is_binary && i32::from(*long as i16) == request.code)
        .unwrap_or(request.code)
}
