//! Declares the web console's actions: the fields of each form, and the equivalent `mqadmin` command line that the
//! confirmation page shows.

use maud::{Markup, html};
use minimq_ops::failure::Failure;
use minimq_protocol::settings::limits;

use super::page::Fields;

pub(super) const MAX_QUEUES: i64 = limits::MAX_QUEUES as i64;

/// How a field's value is passed in the equivalent command line.
#[derive(Clone, Copy)]
enum CliArgument {
    Positional,
    /// As the value of this option.
    Value(&'static str),
    /// With `--set`, under the field's name.
    Setting,
    /// As this flag, if the value is true.
    Flag(&'static str),
    Unused,
}

pub(super) struct Field {
    pub(super) name: &'static str,
    pub(super) label: &'static str,
    pub(super) hint: &'static str,
    argument: CliArgument,
    pub(super) initial: &'static str,
    pub(super) is_required: bool,
}

const fn field(
    name: &'static str,
    label: &'static str,
    hint: &'static str,
    argument: CliArgument,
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

const TOPIC: Field = field("topic", "Topic", "", CliArgument::Value("topic"));
const TOPIC_NAME: Field = Field {
    argument: CliArgument::Positional,
    ..TOPIC
};
const GROUP_NAME: Field = field("group", "Consumer group", "", CliArgument::Positional);

const BROKER: Field = field("broker", "Broker", "", CliArgument::Value("broker"));
const QUEUE: Field = field("queue", "Queue", "", CliArgument::Value("queue"));
const OFFSET: Field = field(
    "offset",
    "Offset of the message",
    "",
    CliArgument::Value("offset"),
);

/// An optional field that restricts which messages an action affects. `option` is both the field's name and its
/// command-line option.
const fn filter_field(label: &'static str, option: &'static str) -> Field {
    optional(field(option, label, "Optional", CliArgument::Value(option)))
}

const DEAD_LETTER_FIELDS: &[Field] = &[
    GROUP_NAME,
    filter_field("Stored since", "begin"),
    filter_field("Stored before", "end"),
    filter_field("Tag", "tag"),
    filter_field("Key", "key"),
    filter_field("Message id", "id"),
];

pub(super) struct Action {
    pub(super) path: &'static str,
    pub(super) title: &'static str,
    /// The fixed words of the equivalent `mqadmin` command. The fields' values are appended to them.
    pub(super) command: &'static [&'static str],
    pub(super) fields: &'static [Field],
    pub(super) kind: Kind,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    CreateTopic,
    Send,
    /// Moves a group's offsets in a topic to a point in time.
    Reset,
    /// Skips all of a group's unconsumed messages in a topic.
    Skip,
    /// Delivers one dead letter again, even if it was replayed or discarded before.
    SendAgain,
    /// Delivers a selection of dead letters again.
    Replay,
    Discard,
    /// Skips a group's next message in one queue.
    SkipOne,
    /// Like `SkipOne`, but keeps the message as a dead letter.
    DeadLetterOne,
    SetOffset,
    /// Cancels a timed message.
    Recall,
    Retention,
    Settings(Change),
}

impl Kind {
    /// Whether the action deletes something, or can make a group miss messages.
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
            field(
                "topic",
                "Name",
                "Letters, digits, - and _",
                CliArgument::Positional,
            ),
            field(
                "cluster",
                "Cluster",
                "The topic is created at all its masters",
                CliArgument::Value("cluster"),
            ),
            Field {
                initial: "8",
                ..field(
                    "queues",
                    "Queues at each master",
                    "At most this many members of a group can consume a master's messages at the same time",
                    CliArgument::Value("queues"),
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
            field("body", "Body", "", CliArgument::Value("body")),
            optional(field("tag", "Tag", "Optional", CliArgument::Value("tags"))),
            optional(field("key", "Key", "Optional", CliArgument::Value("key"))),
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
                CliArgument::Value("to"),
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
            field(
                "topic",
                "Topic of the dead letters",
                "",
                CliArgument::Unused,
            ),
            field("id", "Broker's message id", "", CliArgument::Value("msgId")),
        ],
        kind: Kind::SendAgain,
    },
    Action {
        path: "/replay-dead-letters",
        title: "Send dead letters again",
        command: &["dlq", "replay"],
        fields: DEAD_LETTER_FIELDS,
        kind: Kind::Replay,
    },
    Action {
        path: "/discard-dead-letters",
        title: "Discard dead letters",
        command: &["dlq", "discard"],
        fields: DEAD_LETTER_FIELDS,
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
            field("from", "Offset now", "", CliArgument::Value("from")),
            field("to", "Continue at offset", "", CliArgument::Value("to")),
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
            CliArgument::Value("handle"),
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
            setting_field(
                "Queues to write to",
                "At each master. With another number, the messages of a key may go to another queue",
                "writeQueueNums",
            ),
            setting_field(
                "Queues to read from",
                "Lower it only when the other queues are consumed",
                "readQueueNums",
            ),
            setting_field("Permission", "", "perm"),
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
            setting_field(
                "May consume",
                "Choose no to pause the group",
                "consumeEnable",
            ),
            setting_field("May consume as broadcast", "", "consumeBroadcastEnable"),
            setting_field(
                "Retries before a dead letter",
                "Counts only for consumers that send no limit of their own. 16 does not limit ordered ones",
                "retryMaxTimes",
            ),
            setting_field("Queues of the retry topic", "", "retryQueueNums"),
        ],
        kind: Kind::Settings(Change::EditGroup),
    },
    Action {
        path: "/delete-group",
        title: "Delete a group",
        command: &["group", "delete"],
        fields: &[GROUP_NAME, CLUSTER, DELETE_OFFSETS],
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

const fn setting_field(label: &'static str, hint: &'static str, key: &'static str) -> Field {
    optional(field(key, label, hint, CliArgument::Setting))
}

pub(super) const CLUSTER: Field = field("cluster", "Cluster", "", CliArgument::Value("cluster"));
pub(super) const RETENTION: Field = field(
    "reserve.time",
    "Keep messages for",
    "Such as 36h or 30d, or \"default\" for the brokers' time. A longer time than theirs needs an archive",
    CliArgument::Setting,
);
/// The value that removes a setting.
pub(super) const UNSET: &str = "default";
pub(super) const DELETE_OFFSETS: Field = Field {
    argument: CliArgument::Flag("with-offsets"),
    ..setting_field(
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

pub(super) fn is_form(path: &str) -> bool {
    find(path).is_ok()
}

pub(super) fn find(path: &str) -> Result<&'static Action, Failure> {
    let found = ACTIONS.iter().find(|action| action.path == path);
    found.ok_or_else(|| Failure::NotFound(format!("there is no page {path}")))
}

impl Action {
    pub(super) fn command_line(&self, fields: &Fields, name_servers: Option<&str>) -> Vec<String> {
        let mut words: Vec<String> = self.command.iter().map(|word| (*word).to_owned()).collect();
        let name_server_option = name_servers.map(|servers| ["-n".to_owned(), servers.to_owned()]);
        let mut trailing = Vec::from_iter(name_server_option.into_iter().flatten());
        for field in self.fields {
            let value = fields.verbatim(field.name);
            match field.argument {
                _ if value.is_empty() => {}
                // A name that looks like an option goes last, after `--`.
                CliArgument::Positional if value.starts_with('-') => {
                    trailing.extend(["--".to_owned(), value.to_owned()])
                }
                CliArgument::Positional => words.push(value.to_owned()),
                CliArgument::Value(option) => words.push(format!("--{option}={value}")),
                CliArgument::Setting if value.trim() == UNSET => {
                    words.extend(["--unset".to_owned(), field.name.to_owned()])
                }
                CliArgument::Setting => {
                    words.extend(["--set".to_owned(), format!("{}={value}", field.name)])
                }
                CliArgument::Flag(flag) if value == "true" => words.push(format!("--{flag}")),
                CliArgument::Flag(_) | CliArgument::Unused => {}
            }
        }
        [words, trailing].concat()
    }
}

/// The command line of each action, with `true` in every boolean field and an arbitrary number in the others.
pub fn example_lines() -> impl Iterator<Item = Vec<String>> {
    ACTIONS.iter().map(|action| {
        let query = action.fields.iter().map(|field| {
            let is_boolean = field.name.ends_with("Enable") || field.name == DELETE_OFFSETS.name;
            format!("{}={}&", field.name, if is_boolean { "true" } else { "4" })
        });
        action.command_line(
            &Fields::read(String::from_iter(query).as_bytes()),
            Some("mq:9876"),
        )
    })
}
