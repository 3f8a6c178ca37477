//! The list of actions, with the fields of their forms.

use maud::{Markup, html};
use minimq_protocol::internal::limits;

use super::page::Fields;
use crate::failure::Failure;

pub(super) const MAX_QUEUES: i64 = limits::MAX_QUEUES as i64;

/// How the command in a shell takes the value of a field.
#[derive(Clone, Copy)]
enum Argument {
    /// As the name after the verb.
    Name,
    /// As the value of this option.
    Value(&'static str),
    /// With `--set`, under the field's name.
    Setting,
    /// As this flag, if the value is true.
    Flag(&'static str),
    Unused,
}

/// A field of a form.
pub(super) struct Field {
    pub(super) name: &'static str,
    pub(super) label: &'static str,
    pub(super) hint: &'static str,
    argument: Argument,
    /// Initial value.
    pub(super) initial: &'static str,
    pub(super) is_required: bool,
}

const fn field(
    name: &'static str,
    label: &'static str,
    hint: &'static str,
    argument: Argument,
) -> Field {
    Field {
        name,
        label,
        hint,
        argument,
        initial: "",
        is_required: true,
    }
}

const fn optional(field: Field) -> Field {
    Field {
        is_required: false,
        ..field
    }
}

const TOPIC: Field = field("topic", "Topic", "", Argument::Value("topic"));
const TOPIC_NAME: Field = Field {
    argument: Argument::Name,
    ..TOPIC
};
const GROUP_NAME: Field = field("group", "Consumer group", "", Argument::Name);

const BROKER: Field = field("broker", "Broker", "", Argument::Value("broker"));
const QUEUE: Field = field("queue", "Queue", "", Argument::Value("queue"));
const OFFSET: Field = field(
    "offset",
    "Offset of the message",
    "",
    Argument::Value("offset"),
);

/// A field that narrows a selection.
const fn only(label: &'static str, option: &'static str) -> Field {
    optional(field(option, label, "Optional", Argument::Value(option)))
}

const DEAD_LETTERS: &[Field] = &[
    GROUP_NAME,
    only("Stored since", "begin"),
    only("Stored before", "end"),
    only("Tag", "tag"),
    only("Key", "key"),
    only("Message id", "id"),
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
    Retention,
    Settings(Change),
}

impl Kind {
    /// Whether it deletes something, or can make a group miss messages.
    pub(super) fn is_destructive(self) -> bool {
        match self {
            Self::CreateTopic | Self::Send | Self::SendAgain | Self::Replay | Self::Retention => {
                false
            }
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
        command: &["topic", "create"],
        fields: &[
            field("topic", "Name", "Letters, digits, - and _", Argument::Name),
            field(
                "cluster",
                "Cluster",
                "The topic is created at all its masters",
                Argument::Value("cluster"),
            ),
            Field {
                initial: "8",
                ..field(
                    "queues",
                    "Queues at each master",
                    "At most this many members of a group can consume a master's messages at the same time",
                    Argument::Value("queues"),
                )
            },
        ],
        kind: Kind::CreateTopic,
    },
    Action {
        path: "/send-message",
        title: "Send a test message",
        command: &["topic", "produce"],
        fields: &[
            TOPIC_NAME,
            field("body", "Body", "", Argument::Value("body")),
            optional(field("tag", "Tag", "Optional", Argument::Value("tags"))),
            optional(field("key", "Key", "Optional", Argument::Value("key"))),
        ],
        kind: Kind::Send,
    },
    Action {
        path: "/reset-group",
        title: "Reset a group",
        command: &["group", "seek"],
        fields: &[
            GROUP_NAME,
            TOPIC,
            field(
                "time",
                "Continue with messages stored since",
                "start, yesterday, -2h, 2026-12-23 13:00, or end",
                Argument::Value("to"),
            ),
        ],
        kind: Kind::Reset,
    },
    Action {
        path: "/skip-messages",
        title: "Skip unconsumed messages",
        command: &["group", "seek", "--to=end"],
        fields: &[GROUP_NAME, TOPIC],
        kind: Kind::Skip,
    },
    Action {
        path: "/send-again",
        title: "Send a dead letter again",
        command: &["queryMsgById", "--sendMessage=true"],
        fields: &[
            field("topic", "Topic of the dead letters", "", Argument::Unused),
            field("id", "Broker's message id", "", Argument::Value("msgId")),
        ],
        kind: Kind::SendAgain,
    },
    Action {
        path: "/replay-dead-letters",
        title: "Send dead letters again",
        command: &["dlq", "replay"],
        fields: DEAD_LETTERS,
        kind: Kind::Replay,
    },
    Action {
        path: "/discard-dead-letters",
        title: "Discard dead letters",
        command: &["dlq", "discard"],
        fields: DEAD_LETTERS,
        kind: Kind::Discard,
    },
    Action {
        path: "/skip-message",
        title: "Skip one message",
        command: &["group", "skip"],
        fields: &[GROUP_NAME, TOPIC, BROKER, QUEUE, OFFSET],
        kind: Kind::SkipOne,
    },
    Action {
        path: "/dead-letter-message",
        title: "Move a message to the dead letters",
        command: &["group", "skip", "--dead-letter"],
        fields: &[GROUP_NAME, TOPIC, BROKER, QUEUE, OFFSET],
        kind: Kind::DeadLetterOne,
    },
    Action {
        path: "/set-offset",
        title: "Set the offset of a queue",
        command: &["group", "move"],
        fields: &[
            GROUP_NAME,
            TOPIC,
            BROKER,
            QUEUE,
            field("from", "Offset now", "", Argument::Value("from")),
            field("to", "Continue at offset", "", Argument::Value("to")),
        ],
        kind: Kind::SetOffset,
    },
    Action {
        path: "/recall",
        title: "Recall a timed message",
        command: &["timer", "recall"],
        fields: &[field(
            "handle",
            "Recall handle",
            "",
            Argument::Value("handle"),
        )],
        kind: Kind::Recall,
    },
    Action {
        path: "/edit-topic",
        title: "Edit a topic",
        command: &["topic", "alter"],
        fields: &[
            TOPIC_NAME,
            CLUSTER,
            setting(
                "Queues to write to",
                "At each master. With another number, the messages of a key may go to another queue",
                "writeQueueNums",
            ),
            setting(
                "Queues to read from",
                "Lower it only when the other queues are consumed",
                "readQueueNums",
            ),
            setting("Permission", "", "perm"),
        ],
        kind: Kind::Settings(Change::EditTopic),
    },
    Action {
        path: "/edit-retention",
        title: "Change the retention",
        command: &["topic", "alter"],
        fields: &[TOPIC_NAME, RETENTION, CLUSTER],
        kind: Kind::Retention,
    },
    Action {
        path: "/delete-topic",
        title: "Delete a topic",
        command: &["topic", "delete"],
        fields: &[TOPIC_NAME, CLUSTER],
        kind: Kind::Settings(Change::DeleteTopic),
    },
    Action {
        path: "/edit-group",
        title: "Edit a group",
        command: &["group", "alter"],
        fields: &[
            GROUP_NAME,
            CLUSTER,
            setting(
                "May consume",
                "Choose no to pause the group",
                "consumeEnable",
            ),
            setting("May consume as broadcast", "", "consumeBroadcastEnable"),
            setting(
                "Retries before a dead letter",
                "Counts only for consumers that send no limit of their own",
                "retryMaxTimes",
            ),
            setting("Queues of the retry topic", "", "retryQueueNums"),
        ],
        kind: Kind::Settings(Change::EditGroup),
    },
    Action {
        path: "/delete-group",
        title: "Delete a group",
        command: &["group", "delete"],
        fields: &[GROUP_NAME, CLUSTER, OFFSETS],
        kind: Kind::Settings(Change::DeleteGroup),
    },
];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Change {
    EditTopic,
    DeleteTopic,
    EditGroup,
    DeleteGroup,
}

const fn setting(label: &'static str, hint: &'static str, key: &'static str) -> Field {
    optional(field(key, label, hint, Argument::Setting))
}

pub(super) const CLUSTER: Field = field("cluster", "Cluster", "", Argument::Value("cluster"));
pub(super) const RETENTION: Field = field(
    "reserve.time",
    "Keep messages for",
    "Such as 36h or 30d, or \"default\" for the brokers' time. A longer time than theirs needs an archive",
    Argument::Setting,
);
/// The value that removes a setting.
pub(super) const UNSET: &str = "default";
pub(super) const OFFSETS: Field = Field {
    argument: Argument::Flag("with-offsets"),
    ..setting(
        "Delete its offsets too",
        "Without them, a group of this name does not continue where this one has stopped",
        "removeOffset",
    )
};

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
    let found = ACTIONS.iter().find(|action| action.path == path);
    found.ok_or_else(|| Failure::NotFound(format!("there is no page {path}")))
}

impl Action {
    /// The command line that does the same as this action.
    pub(super) fn words(&self, fields: &Fields, name_servers: &str) -> Vec<String> {
        let mut words: Vec<String> = self.command.iter().map(|word| (*word).to_owned()).collect();
        let mut last = vec!["-n".to_owned(), name_servers.to_owned()];
        for field in self.fields {
            let value = fields.verbatim(field.name);
            match field.argument {
                _ if value.is_empty() => {}
                Argument::Name if value.starts_with('-') => {
                    last.extend(["--".to_owned(), value.to_owned()])
                }
                Argument::Name => words.push(value.to_owned()),
                Argument::Value(option) => words.push(format!("--{option}={value}")),
                Argument::Setting if value.trim() == UNSET => {
                    words.extend(["--unset".to_owned(), field.name.to_owned()])
                }
                Argument::Setting => {
                    words.extend(["--set".to_owned(), format!("{}={value}", field.name)])
                }
                Argument::Flag(flag) if value == "true" => words.push(format!("--{flag}")),
                Argument::Flag(_) | Argument::Unused => {}
            }
        }
        [words, last].concat()
    }
}

/// The command line of each action, with a value in every field.
#[cfg(test)]
pub(crate) fn example_lines() -> impl Iterator<Item = Vec<String>> {
    ACTIONS.iter().map(|action| {
        let query = action.fields.iter().map(|field| {
            let is_boolean = field.name.ends_with("Enable") || field.name == OFFSETS.name;
            format!("{}={}&", field.name, if is_boolean { "true" } else { "4" })
        });
        action.words(
            &Fields::read(String::from_iter(query).as_bytes()),
            "mq:9876",
        )
    })
}
