//! Machine-readable reasons why a server refused a request. The reason is sent in the answer's header field `refusal`,
//! in addition to the result code and the remark. RocketMQ does not send it.

use crate::Command;

/// The name of the header field that carries the `RefusalKind`.
pub const FIELD: &str = "refusal";

/// The name of the header field that marks a request as forwarded by a former master to the new one. The answer carries
/// the field too.
pub const FORWARDED: &str = "forwarded";

/// The machine-readable reason for a refusal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RefusalKind {
    /// Another broker of this set is master, or is about to be. Refresh the route and try again.
    NotMaster,
    /// The broker is stopping. Ask the name servers and try again.
    Stopping,
    /// The broker's disk is full.
    DiskFull,
    /// Too few slaves are in sync, or an unresponsive slave may have become master.
    TooFewInSync,
    /// The broker cannot write its store.
    StoreFailed,
    /// The master has made the change, but no slave is in sync to copy it.
    NoSlave,
    /// The master has made the change, but its disk or its slaves did not confirm it in time.
    Unconfirmed,
    /// The topic no longer takes messages in the queue that was chosen, or is being resized. Ask the name servers and
    /// try again.
    StaleRoute,
    /// The message's type differs from the topic's attribute `message.type`.
    WrongMessageType,
    /// The message bodies of one send, which a proxy has forwarded, together exceed this broker's `maxMessageSize`.
    BodyTooLarge,
    /// A quota of the topic or the account is used up, and nothing was stored. The remark says how long to wait.
    Quota,
    /// The topic has deduplication (`dedup.window`), and the broker is still reading the topic's recent messages to
    /// recognize duplicates. Try the same broker again.
    ReadingLog,
    /// A proxy's client has given a wrong account or signature. A lack of permission is not of this kind.
    Unauthenticated,
    /// A second site is taking over, so this site is closed. Connect to the second site instead.
    Fenced,
    /// A receive has timed out before the broker had searched all waiting messages. Ask again.
    Searching,
    /// A commit came after the rollback of its transaction, or a rollback after its commit.
    OppositeEnd,
    /// The request needs users or accounts, and this server has none.
    AccessControlOff,
    /// A user or its policy cannot be changed as asked, although the caller has the right to ask.
    UserChange,
    /// There is no such configuration key.
    UnknownKey,
    /// The configuration key cannot be changed while the server runs.
    FixedKey,
    /// The broker cannot read its archive.
    ArchiveUnreadable,
    /// A filter server lacks the filter of a pull. Upload it, and pull again.
    FilterMissing,
    /// A filter server cannot use the uploaded filter yet, because it is busy or still compiles it. Upload it again.
    FilterPending,
    /// A queue of SQS cannot be created, because it exists with other settings.
    QueueExists,
}

const NAMES: [(RefusalKind, &str); 24] = [
    (RefusalKind::NotMaster, "notMaster"),
    (RefusalKind::Stopping, "stopping"),
    (RefusalKind::DiskFull, "diskFull"),
    (RefusalKind::TooFewInSync, "tooFewInSync"),
    (RefusalKind::StoreFailed, "storeFailed"),
    (RefusalKind::NoSlave, "noSlave"),
    (RefusalKind::Unconfirmed, "unconfirmed"),
    (RefusalKind::StaleRoute, "staleRoute"),
    (RefusalKind::WrongMessageType, "wrongMessageType"),
    (RefusalKind::BodyTooLarge, "bodyTooLarge"),
    (RefusalKind::Quota, "quota"),
    (RefusalKind::ReadingLog, "readingLog"),
    (RefusalKind::Unauthenticated, "unauthenticated"),
    (RefusalKind::Fenced, "fenced"),
    (RefusalKind::Searching, "searching"),
    (RefusalKind::OppositeEnd, "oppositeEnd"),
    (RefusalKind::AccessControlOff, "accessControlOff"),
    (RefusalKind::UserChange, "userChange"),
    (RefusalKind::UnknownKey, "unknownKey"),
    (RefusalKind::FixedKey, "fixedKey"),
    (RefusalKind::ArchiveUnreadable, "archiveUnreadable"),
    (RefusalKind::FilterMissing, "filterMissing"),
    (RefusalKind::FilterPending, "filterPending"),
    (RefusalKind::QueueExists, "queueExists"),
];

impl Command {
    /// Adds the reason to a refusal, if there is one.
    #[must_use]
    pub fn with_refusal_kind(self, kind: Option<RefusalKind>) -> Self {
        match kind {
            Some(kind) => self.with_ext(FIELD, kind.name()),
            None => self,
        }
    }
}

impl RefusalKind {
    /// This kind's name on the wire.
    pub fn name(self) -> &'static str {
        let found = NAMES.iter().find(|(kind, _)| *kind == self);
        found.map_or("", |(_, name)| name)
    }

    /// Parses the field's value. `None` for a kind that a later release has added.
    pub fn from_name(name: &str) -> Option<Self> {
        let found = NAMES.iter().find(|(_, known)| *known == name);
        found.map(|(kind, _)| *kind)
    }

    /// The kind that an answer names.
    pub fn of(answer: &Command) -> Option<Self> {
        Self::from_name(answer.ext.get(FIELD)?)
    }
}
