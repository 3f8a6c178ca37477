//! The list of actions, with the fields of their forms.

use maud::{Markup, html};
use minimq_protocol::internal::limits;

use super::page::Fields;
use crate::failure::Failure;

pub(super) const MAX_QUEUES: i64 = limits::MAX_QUEUES as i64;

/// A field of a form.
pub(super) struct Field {
    pub(super) name: &'static str,
    pub(super) label: &'static str,
    pub(super) hint: &'static str,
    /// The options of the command that get the field's value.
    pub(super) options: &'static [&'static str],
    /// Initial value.
    pub(super) initial: &'static str,
    pub(super) is_required: bool,
}

pub(super) const fn field(
    name: &'static str,
    label: &'static str,
    hint: &'static str,
    options: &'static [&'static str],
) -> Field {
    Field {
        name,
        label,
        hint,
        options,
        initial: "",
        is_required: true,
    }
}

const TOPIC: Field = field("topic", "Topic", "", &["topic"]);
const GROUP: Field = field("group", "Consumer group", "", &["group"]);

const BROKER: Field = field("broker", "Broker", "", &["brokerName"]);
const QUEUE: Field = field("queue", "Queue", "", &["queueId"]);
const OFFSET: Field = field("offset", "Offset of the message", "", &["offset"]);

/// A field that narrows a selection.
const fn only(label: &'static str, option: &'static [&'static str; 1]) -> Field {
    Field {
        is_required: false,
        ..field(option[0], label, "Optional", option)
    }
}

const DEAD_LETTERS: &[Field] = &[
    GROUP,
    only("Stored since", &["begin"]),
    only("Stored before", &["end"]),
    only("Tag", &["tag"]),
    only("Key", &["key"]),
    only("Message id", &["id"]),
];

/// A change that the console offers.
pub(super) struct Action {
    pub(super) path: &'static str,
    pub(super) title: &'static str,
    /// The command that does the same in a shell, with options that are always the same.
    pub(super) command: &'static [&'static str],
    pub(super) fields: &'static [Field],
    pub(super) kind: Kind,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    CreateTopic,
    Send,
    Reset,
    Skip,
    SendAgain,
    Replay,
    Discard,
    SkipOne,
    DeadLetterOne,
    SetOffset,
    Recall,
    Settings(Change),
}

impl Kind {
    /// Whether it deletes something, or can make a group miss messages.
    pub(super) fn is_destructive(self) -> bool {
        match self {
            Self::CreateTopic | Self::Send | Self::SendAgain | Self::Replay => false,
            Self::Reset
            | Self::Skip
            | Self::Discard
            | Self::SkipOne
            | Self::DeadLetterOne
            | Self::SetOffset
            | Self::Recall => true,
            Self::Settings(change) => !change.is_edit(),
        }
    }
}

/// A button that opens the action at this address. The action's kind decides how the button looks.
pub(super) fn button(label: &str, target: &str) -> Markup {
    let path = target.split('?').next().unwrap_or(target);
    let is_destructive = find(path).is_ok_and(|action| action.kind.is_destructive());
    html! { a.button.danger[is_destructive] href=(target) { (label) } }
}

const ACTIONS: &[Action] = &[
    Action {
        path: "/create-topic",
        title: "Create a topic",
        command: &["updateTopic"],
        fields: &[
            field("topic", "Name", "Letters, digits, - and _", &["topic"]),
            field(
                "cluster",
                "Cluster",
                "The topic is created at all its masters",
                &["clusterName"],
            ),
            Field {
                initial: "8",
                ..field(
                    "queues",
                    "Queues at each master",
                    "At most this many members of a group can consume a master's messages at the same time",
                    &["readQueueNums", "writeQueueNums"],
                )
            },
        ],
        kind: Kind::CreateTopic,
    },
    Action {
        path: "/send-message",
        title: "Send a test message",
        command: &["sendMessage"],
        fields: &[
            TOPIC,
            field("body", "Body", "", &["body"]),
            Field {
                is_required: false,
                ..field("tag", "Tag", "Optional", &["tags"])
            },
            Field {
                is_required: false,
                ..field("key", "Key", "Optional", &["key"])
            },
        ],
        kind: Kind::Send,
    },
    Action {
        path: "/reset-group",
        title: "Reset a group",
        command: &["resetOffsetByTime"],
        fields: &[
            GROUP,
            TOPIC,
            field(
                "time",
                "Continue with messages stored since",
                "beginning, yesterday, -2h, 2026-12-23 13:00, or now",
                &["timestamp"],
            ),
        ],
        kind: Kind::Reset,
    },
    Action {
        path: "/skip-messages",
        title: "Skip unconsumed messages",
        command: &["skipAccumulatedMessage"],
        fields: &[GROUP, TOPIC],
        kind: Kind::Skip,
    },
    Action {
        path: "/send-again",
        title: "Send a dead letter again",
        command: &["queryMsgById", "--sendMessage=true"],
        fields: &[
            field("topic", "Topic of the dead letters", "", &[]),
            field("id", "Broker's message id", "", &["msgId"]),
        ],
        kind: Kind::SendAgain,
    },
    Action {
        path: "/replay-dead-letters",
        title: "Send dead letters again",
        command: &["deadLetterReplay"],
        fields: DEAD_LETTERS,
        kind: Kind::Replay,
    },
    Action {
        path: "/discard-dead-letters",
        title: "Discard dead letters",
        command: &["deadLetterDiscard"],
        fields: DEAD_LETTERS,
        kind: Kind::Discard,
    },
    Action {
        path: "/skip-message",
        title: "Skip one message",
        command: &["skipMessage"],
        fields: &[GROUP, TOPIC, BROKER, QUEUE, OFFSET],
        kind: Kind::SkipOne,
    },
    Action {
        path: "/dead-letter-message",
        title: "Move a message to the dead letters",
        command: &["skipMessage", "--dead-letter"],
        fields: &[GROUP, TOPIC, BROKER, QUEUE, OFFSET],
        kind: Kind::DeadLetterOne,
    },
    Action {
        path: "/set-offset",
        title: "Set the offset of a queue",
        command: &["setQueueOffset"],
        fields: &[
            GROUP,
            TOPIC,
            BROKER,
            QUEUE,
            field("from", "Offset now", "", &["from"]),
            field("to", "Continue at offset", "", &["to"]),
        ],
        kind: Kind::SetOffset,
    },
    Action {
        path: "/recall",
        title: "Recall a timed message",
        command: &["timerRecall"],
        fields: &[field("handle", "Recall handle", "", &["handle"])],
        kind: Kind::Recall,
    },
];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Change {
    EditTopic,
    DeleteTopic,
    EditGroup,
    DeleteGroup,
}

const fn setting(
    label: &'static str,
    hint: &'static str,
    options: &'static [&'static str],
) -> Field {
    Field {
        is_required: false,
        ..field(options[0], label, hint, options)
    }
}

const GROUP_NAME: Field = field("group", "Consumer group", "", &["groupName"]);
pub(super) const CLUSTER: Field = field("cluster", "Cluster", "", &["clusterName"]);
pub(super) const OFFSETS: Field = setting(
    "Delete its offsets too",
    "Without them, a group of this name does not continue where this one has stopped",
    &["removeOffset"],
);

const SETTINGS: &[Action] = &[
    Action {
        path: "/edit-topic",
        title: "Edit a topic",
        command: &["updateTopic", "--patch", "--existing"],
        fields: &[
            TOPIC,
            CLUSTER,
            setting(
                "Queues to write to",
                "At each master. With another number, the messages of a key may go to another queue",
                &["writeQueueNums"],
            ),
            setting(
                "Queues to read from",
                "Lower it only when the other queues are consumed",
                &["readQueueNums"],
            ),
            setting("Permission", "", &["perm"]),
        ],
        kind: Kind::Settings(Change::EditTopic),
    },
    Action {
        path: "/delete-topic",
        title: "Delete a topic",
        command: &["deleteTopic"],
        fields: &[TOPIC, CLUSTER],
        kind: Kind::Settings(Change::DeleteTopic),
    },
    Action {
        path: "/edit-group",
        title: "Edit a group",
        command: &["updateSubGroup", "--patch"],
        fields: &[
            GROUP_NAME,
            CLUSTER,
            setting(
                "May consume",
                "Choose no to pause the group",
                &["consumeEnable"],
            ),
            setting("May consume as broadcast", "", &["consumeBroadcastEnable"]),
            setting(
                "Retries before a dead letter",
                "Counts only for consumers that send no limit of their own",
                &["retryMaxTimes"],
            ),
            setting("Queues of the retry topic", "", &["retryQueueNums"]),
        ],
        kind: Kind::Settings(Change::EditGroup),
    },
    Action {
        path: "/delete-group",
        title: "Delete a group",
        command: &["deleteSubGroup"],
        fields: &[GROUP_NAME, CLUSTER, OFFSETS],
        kind: Kind::Settings(Change::DeleteGroup),
    },
];

impl Change {
    pub(super) fn is_edit(self) -> bool {
        matches!(self, Self::EditTopic | Self::EditGroup)
    }
}

/// Whether the page at this path is a form.
pub(super) fn is_form(path: &str) -> bool {
    find(path).is_ok()
}

pub(super) fn find(path: &str) -> Result<&'static Action, Failure> {
    let mut all = ACTIONS.iter().chain(SETTINGS);
    let found = all.find(|action| action.path == path);
    found.ok_or_else(|| Failure::NotFound(format!("there is no page {path}")))
}

impl Action {
    /// The command line that does the same as this action.
    pub(super) fn words(&self, fields: &Fields) -> Vec<String> {
        let mut words: Vec<String> = self.command.iter().map(|word| (*word).to_owned()).collect();
        for field in self.fields {
            let value = fields.verbatim(field.name);
            let given = field.options.iter().filter(|_| !value.is_empty());
            words.extend(given.map(|option| format!("--{option}={value}")));
        }
        words
    }
}

/// The command line of each action, with a value in every field.
#[cfg(test)]
pub(crate) fn example_lines() -> impl Iterator<Item = Vec<String>> {
    ACTIONS.iter().chain(SETTINGS).map(|action| {
        let query = action.fields.iter().map(|field| {
            let is_boolean = field.name.ends_with("Enable") || field.name == OFFSETS.name;
            format!("{}={}&", field.name, if is_boolean { "true" } else { "4" })
        });
        action.words(&Fields::read(String::from_iter(query).as_bytes()))
    })
}
