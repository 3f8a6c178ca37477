//! The two wordings of output. RocketMQ's commands keep the headings, codes and phrases of its tool, because scripts
//! parse those. All other commands, and the console, use plain words.
//!
//! A table that a verb shares with a stock command is declared with the stock headings, which begin with `#`.

use std::cell::Cell;

thread_local! {
    /// A command runs on one thread, and all its output has one wording.
    static IS_STOCK: Cell<bool> = const { Cell::new(false) };
}

/// Each plain heading, with the declared headings that it replaces. A heading that is not listed only loses its `#`.
const HEADINGS: &[(&str, &[&str])] = &[
    (
        "Lag",
        &[
            "#Diff",
            "#Diff Total",
            "#Behind",
            "#Accumulation",
            "#Not Copied",
        ],
    ),
    ("Cluster", &["#Cluster Name", "#ClusterName"]),
    ("Broker", &["#Broker Name", "#BrokerName", "#brokerName"]),
    ("Address", &["#Addr"]),
    ("Queue", &["#QID", "#queueId"]),
    (
        "Group",
        &["#Consumer Group", "#ConsumerGroup", "#ProducerGroup"],
    ),
    (
        "Offset",
        &["#Consumer Offset", "#consumerOffset", "#offset"],
    ),
    ("End", &["#Broker Offset", "#brokerOffset"]),
    ("Offset At Time", &["#timestampOffset"]),
    ("New Offset", &["#rollbackOffset"]),
    ("Last Consumed", &["#LastTime"]),
    ("In/s", &["#InTPS"]),
    ("Out/s", &["#OutTPS", "#TPS"]),
    ("In Yesterday", &["#InTotalYest"]),
    ("Out Yesterday", &["#OutTotalYest"]),
    ("In Today", &["#InTotalToday"]),
    ("Out Today", &["#OutTotalToday"]),
    ("User", &["#UserName"]),
    ("Type", &["#UserType", "#PolicyType"]),
    ("Status", &["#UserStatus"]),
    ("Client", &["#ClientHost", "#SourceIp"]),
    ("Time", &["#SendTime", "#ConsumerTime"]),
    ("Duration", &["#CostTimes"]),
    ("Broker's ID", &["#OffsetID"]),
];

/// Columns that a table may drop if it is too wide, the least useful first.
pub const OPTIONAL_COLUMNS: &[&str] = &["Broker's ID", "Hash", "#PolicyType"];

/// The names of the values of a topic's `perm`.
pub const PERMISSIONS: &[(&str, i32)] = &[("read-write", 6), ("read-only", 4), ("write-only", 2)];

/// Called before a stock command runs.
pub fn use_stock_wording() {
    IS_STOCK.set(true);
}

pub fn is_plain() -> bool {
    !IS_STOCK.get()
}

pub fn heading(declared: &str) -> &str {
    let found = HEADINGS
        .iter()
        .find(|(_, replaced)| replaced.contains(&declared));
    found.map_or(declared.trim_start_matches('#'), |(plain, _)| plain)
}

/// Translates a cell that holds a code word, such as `enable`. Columns with user-supplied text are never translated.
pub fn cell(declared_heading: &str, text: &str) -> String {
    match (declared_heading, text) {
        ("#UserStatus", "enable") => "enabled",
        ("#UserStatus", "disable") => "disabled",
        ("#Language" | "#Model", _) => return text.to_lowercase(),
        ("#Version", _) => return version(text),
        _ => text,
    }
    .to_owned()
}

/// Rewords a version: `V4_9_4/minimq-0.1.5` becomes `mini-MQ 0.1.5`, and `V4_9_4` becomes `protocol 4.9.4`.
pub fn version(text: &str) -> String {
    Vec::from_iter(text.split(' ').map(version_word)).join(" ")
}

fn version_word(word: &str) -> String {
    match (word.split_once("/minimq-"), word.strip_prefix('V')) {
        (Some((_, release)), _) => format!("mini-MQ {release}"),
        (None, Some(number)) => format!("protocol {}", number.replace('_', ".")),
        (None, None) => word.to_lowercase(),
    }
}

/// The name of a topic's `perm` bits; `closed` if the topic is neither readable nor writable.
pub fn permission(bits: i32) -> &'static str {
    let found = PERMISSIONS
        .iter()
        .find(|(_, needed)| bits & needed == *needed);
    found.map_or("closed", |(word, _)| word)
}

/// Formats a setting's value, with its unit or the name of its permission.
pub fn setting(key: &str, value: &str) -> String {
    match (key, value.parse::<i32>()) {
        ("perm", Ok(bits)) => permission(bits).to_owned(),
        ("reserve.time" | "fileReservedTime", Ok(hours @ 1..)) if hours % 24 == 0 => {
            format!("{}d", hours / 24)
        }
        ("reserve.time" | "fileReservedTime", Ok(hours @ 1..)) => format!("{hours}h"),
        ("dedup.window", Ok(seconds)) => format!("{seconds}s"),
        _ => value.to_owned(),
    }
}

pub fn success_message(change: &str, addr: &str) -> String {
    if is_plain() {
        format!("{change}: done at {addr}")
    } else {
        format!("{change} to {addr} success.")
    }
}
