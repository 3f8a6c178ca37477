//! What a stop, a crash or a power cut leaves of a table.

use std::fs;

use minimq_common::temporary::TemporaryFolder;
use minimq_protocol::body::{TopicConfig, TopicConfigWrapper};

use super::*;

type Topics = SavedTable<TopicConfig>;

fn open(folder: &TemporaryFolder) -> Topics {
    Topics::open(folder.path(), [TopicConfig::new("System")], 5).unwrap()
}

fn topic(name: &str, queues: i32) -> TopicConfig {
    TopicConfig {
        read_queue_nums: queues,
        ..TopicConfig::new(name)
    }
}

/// Names with queues, and how often the table was changed.
fn content(table: &Topics) -> (String, i64) {
    let (version, items) = table.to_map();
    let items = items.values();
    let names: Vec<String> = items
        .map(|topic| format!("{} {}", topic.topic_name, topic.read_queue_nums))
        .collect();
    (names.join(", "), version.counter)
}

fn config(folder: &TemporaryFolder, name: &str) -> PathBuf {
    folder.path().join("config").join(name)
}

/// The files of `config/`.
fn files(folder: &TemporaryFolder) -> Vec<String> {
    let entries = fs::read_dir(folder.path().join("config")).unwrap();
    let mut names: Vec<String> = entries
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect();
    names.sort();
    names
}

#[test]
fn a_crash_loses_no_change_and_a_change_does_not_write_the_whole_table() {
    let folder = TemporaryFolder::new().unwrap();
    let table = open(&folder);
    for number in 0..100 {
        table.put(topic(&format!("T{number:02}"), 1), 7);
    }
    table.save();
    let whole = fs::read(config(&folder, "topics.json")).unwrap();
    table.put(topic("New", 4), 8);
    table.put(topic("T00", 8), 8);
    assert!(table.remove("T01", 9));
    assert!(!table.remove("T01", 9));
    table.change(
        |topic| (topic.topic_name == "T02").then(|| TopicConfig::new("T02")),
        9,
    );
    table.save_changes().unwrap();
    assert_eq!(fs::read(config(&folder, "topics.json")).unwrap(), whole);
    let journal = fs::metadata(config(&folder, "topics.json.journal-2")).unwrap();
    assert!(journal.len() < 2000, "{}", journal.len());

    let (names, changes) = content(&open(&folder));
    assert_eq!((names.clone(), changes), content(&table));
    assert!(
        names.starts_with("New 4, System 16, T00 8, T02 16, T03 1,"),
        "{names}"
    );
    assert_eq!(changes, 104);
}

#[test]
fn a_clean_stop_leaves_only_the_file_that_every_release_reads() {
    let folder = TemporaryFolder::new().unwrap();
    let table = open(&folder);
    table.put(topic("T", 4), 7);
    table.save_changes().unwrap();
    table.save();
    assert_eq!(files(&folder), ["topics.json", "topics.json.bak"]);
    for name in files(&folder) {
        let saved = TopicConfigWrapper::from_json(&fs::read(config(&folder, &name)).unwrap());
        let saved = saved.unwrap();
        assert_eq!(saved.topic_config_table["T"].read_queue_nums, 4, "{name}");
        assert_eq!(saved.data_version, table.version());
    }
    assert_eq!(content(&open(&folder)), content(&table));
}

/// The file is written while changes continue. The crash can happen at any time.
#[test]
fn a_crash_while_the_file_is_written_loses_no_change() {
    let folder = TemporaryFolder::new().unwrap();
    let table = open(&folder);
    table.put(topic("A", 1), 7);
    table.save();
    table.put(topic("B", 1), 8);
    table.save_changes().unwrap();
    table.0.journal.lock().begin_next();
    table.put(topic("C", 1), 9);
    table.save_changes().unwrap();
    let all = content(&table);
    assert_eq!(all.0, "A 1, B 1, C 1, System 16");
    assert_eq!(content(&open(&folder)), all, "before the file is replaced");
    let (version, items) = table.to_map();
    let path = config(&folder, "topics.json");
    atomic_file::write_with_backup(&path, &TopicConfig::write(version, items, true)).unwrap();
    assert_eq!(
        content(&open(&folder)),
        all,
        "before the journals are removed"
    );
    table.put(topic("D", 1), 10);
    table.save_changes().unwrap();
    fs::write(&path, b"{damaged").unwrap();
    let read = open(&folder);
    assert_eq!(content(&read), content(&table), "by the backup");
    read.save();
    assert_eq!(files(&folder).len(), 3, "{:?}", files(&folder));
}

#[test]
fn a_torn_end_or_a_damaged_line_loses_no_other_change() {
    let folder = TemporaryFolder::new().unwrap();
    let table = open(&folder);
    for name in ["A", "B", "C"] {
        table.put(topic(name, 1), 7);
    }
    table.save_changes().unwrap();
    let path = config(&folder, "topics.json.journal-1");
    let mut bytes = fs::read(&path).unwrap();
    bytes.extend_from_within(..bytes.len() / 5);
    fs::write(&path, &bytes).unwrap();
    let read = open(&folder);
    assert_eq!(content(&read), content(&table));
    // A new change must not be written after the torn end.
    read.put(topic("D", 1), 8);
    read.save_changes().unwrap();
    assert_eq!(content(&open(&folder)), content(&read));
    let at = bytes.iter().position(|byte| *byte == b'B').unwrap();
    bytes[at] = b'X';
    fs::write(&path, &bytes).unwrap();
    assert_eq!(content(&open(&folder)).0, "A 1, C 1, D 1, System 16");
}

/// An older release without journals has continued with the file that a crash had left.
#[test]
fn changes_do_not_undo_what_an_older_release_wrote() {
    let folder = TemporaryFolder::new().unwrap();
    let table = open(&folder);
    table.put(topic("T", 1), 7);
    table.save();
    table.put(topic("T", 2), 8);
    table.save_changes().unwrap();
    let other = TopicConfigWrapper {
        data_version: DataVersion {
            counter: 2,
            timestamp: 9,
        },
        topic_config_table: BTreeMap::from([("T".into(), topic("T", 3))]),
    };
    let file = other.to_json_pretty(minimq_protocol::json::Flavour::Fastjson);
    fs::write(config(&folder, "topics.json"), file).unwrap();
    let read = open(&folder);
    assert_eq!(content(&read).0, "System 16, T 3");
    read.put(topic("U", 1), 10);
    read.save_changes().unwrap();
    assert_eq!(content(&open(&folder)).0, "System 16, T 3, U 1");
}

#[test]
fn changes_that_could_not_be_written_are_written_with_the_next() {
    let folder = TemporaryFolder::new().unwrap();
    let table = open(&folder);
    fs::write(folder.path().join("config"), b"in the way").unwrap();
    table.put(topic("A", 1), 7);
    let error = table.save_changes().unwrap_err().to_string();
    assert!(error.contains("config"), "{error}");
    assert!(!table.is_saved(["A"]));
    assert!(table.is_saved(["System", "Unknown"]));
    fs::remove_file(folder.path().join("config")).unwrap();
    table.put(topic("B", 1), 7);
    table.save_changes().unwrap();
    assert!(table.is_saved(["A", "B"]));
    assert_eq!(content(&open(&folder)), content(&table));
}

/// While the disk is slow, changes are collected. Tasks that need no change do not wait.
#[test]
fn one_write_saves_all_changes_made_while_the_disk_was_slow() {
    let folder = TemporaryFolder::new().unwrap();
    let table = open(&folder);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let slow = table.0.journal.lock();
    let mut waiting = tokio::task::JoinSet::new();
    for number in 0..50 {
        let (table, name) = (table.clone(), format!("T{number}"));
        let save = async move {
            table.put(topic(&name, 1), 7);
            table.saved().await.unwrap();
            assert!(table.is_saved([name.as_str()]));
        };
        waiting.spawn_on(save, runtime.handle());
    }
    while table.len() < 51 {
        std::thread::yield_now();
    }
    assert!(table.is_saved(["System"]) && !table.is_saved(["T7"]));
    assert!(waiting.try_join_next().is_none(), "nothing is on the disk");
    drop(slow);
    runtime.block_on(waiting.join_all());
    assert_eq!(content(&open(&folder)), content(&table));
}

#[test]
fn a_full_table_refuses_new_items_and_accepts_changes() {
    let folder = TemporaryFolder::new().unwrap();
    let table = open(&folder);
    assert!(table.add(topic("A", 1), 2, 7).unwrap().1);
    assert_eq!(table.add(topic("B", 1), 2, 7).unwrap_err(), Full);
    let (known, new) = table.add(topic("A", 5), 2, 7).unwrap();
    assert_eq!((known.read_queue_nums, new), (1, false));
}
