//! The archive, purges, quotas and users of a release stay in force. `tests/released/record` shows how they were made.

use std::ops::Range;
use std::path::Path;

use bytes::Bytes;
use minimq_broker::restore_archive;
use minimq_common::clock::Clock;
use minimq_protocol::body::{ArchiveCheck, ArchiveOrphans, ArchiveStatus, QuotaList};
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{
    PullMessageRequest, PullMessageResponse, QueryMessageRequest, SendMessageRequest,
    SendMessageResponse,
};
use minimq_protocol::message::batch::BatchRecord;
use minimq_protocol::message::{split_records, sys_flag};
use minimq_protocol::name::JOURNAL_TOPIC;
use minimq_protocol::{Command, MessageView};
use minimq_remoting::{Credentials, RequestSigner};
use minimq_test_servers::LocalBroker;
use minimq_testkit::Keys;

use crate::broker_process::Wire;
use crate::released::{each_recording, has_archive_notes, read_notes};

const RECORDING: &str = "-managed.tar.gz";
/// The endings of names: the journal's snapshot has the early ones, and the changes after it have the late ones.
const PHASES: [&str; 2] = ["early", "late"];
/// The offsets that the purges have left in the topics `Archived` and `Purged`.
const LEFT: Range<i64> = 2..6;
/// A Super user.
const OPERATOR: &str = "operator";

/// Opens each release's store at the time of its recording, so that nothing has expired.
fn each_broker(check: impl Fn(&LocalBroker) + Sync) {
    each_broker_after(|_, _| {}, check);
}

/// `prepare` gets the broker and its store before the start.
fn each_broker_after(
    prepare: impl Fn(&LocalBroker, &Path) + Sync,
    check: impl Fn(&LocalBroker) + Sync,
) {
    each_recording(RECORDING, async |folder| {
        // No key creates a user, so all of them come from the recorded file.
        let keys = Keys::broker(&folder.join("data/broker-a"))
            .set("brokerName", "broker-a")
            .set("archiveLocation", folder.join("data/archive").display())
            .set("mappedFileSizeCommitLog", 131_072)
            .set("maxHashSlotNum", 100)
            .set("maxIndexNum", 10_000)
            .set("authenticationEnabled", true)
            .set("authorizationEnabled", true);
        let (clock, _time) = Clock::manual(read_notes(folder)["time"].as_i64().unwrap());
        let mut broker = LocalBroker::new(keys);
        broker.environment.clock = clock;
        prepare(&broker, &folder.join("data/broker-a"));
        broker.open().await;
        broker.settle().await;
        check(&broker);
        broker.stop().await;
    });
}

/// A connection whose requests one user signs.
struct User {
    wire: Wire,
    credentials: Credentials,
}

impl User {
    fn connect(broker: &LocalBroker, name: &str) -> Self {
        Self {
            wire: Wire::connect(&broker.addr().to_string()).unwrap(),
            credentials: Credentials::new(name, &format!("secret-of-{name}")),
        }
    }

    fn call(&mut self, mut request: Command) -> Command {
        self.credentials.sign(&mut request);
        self.wire.call(&request)
    }

    /// The body of the answer to a request without fields.
    fn get(&mut self, code: i32) -> Bytes {
        let answer = self.call(Command::request(code));
        assert_eq!(answer.code, response::SUCCESS, "{}", answer.remark());
        answer.body
    }

    /// Sends a batch of `count` messages, with two bytes each.
    fn send(&mut self, topic: &str, count: usize) -> Command {
        let header = SendMessageRequest {
            producer_group: "writers",
            topic,
            batch: true,
            ..SendMessageRequest::default()
        };
        let record = BatchRecord {
            flag: 0,
            body: b"hi",
            properties: b"",
        };
        let mut encoded = Vec::new();
        record.encode(&mut encoded).unwrap();
        let request = Command::request_with(request::SEND_MESSAGE, &header);
        self.call(request.with_body(encoded.repeat(count)))
    }

    fn pull(&mut self, consumer_group: &str, topic: &str, queue_offset: i64) -> Command {
        let header = PullMessageRequest {
            consumer_group,
            topic,
            queue_offset,
            max_msg_nums: 32,
            sys_flag: sys_flag::pull::SUBSCRIPTION,
            subscription: Some("*"),
            ..PullMessageRequest::default()
        };
        self.call(Command::request_with(request::PULL_MESSAGE, &header))
    }

    fn query(&mut self, topic: &str, key: &str) -> Command {
        let header = QueryMessageRequest {
            topic,
            key,
            max_num: 32,
            end_timestamp: i64::MAX,
            ..QueryMessageRequest::default()
        };
        self.call(Command::request_with(request::QUERY_MESSAGE, &header))
    }
}

/// The offsets and bodies in an answer.
fn messages(answer: Command) -> Vec<(i64, String)> {
    let records = split_records(answer.body).map(Result::unwrap);
    records
        .map(|record| (record.queue_offset(), text(&record)))
        .collect()
}

fn text(record: &MessageView) -> String {
    String::from_utf8_lossy(record.body()).into_owned()
}

/// Checks that pulls and queries find exactly these offsets of a topic, and that a new message continues the numbering.
fn assert_offsets(user: &mut User, topic: &str, offsets: Range<i64>) {
    for offset in 0..offsets.end {
        let pulled = user.pull("readers", topic, offset);
        let header: PullMessageResponse = pulled.header().unwrap();
        assert_eq!(header.min_offset..header.max_offset, offsets, "{topic}");
        let expected = offsets
            .contains(&offset)
            .then(|| (offset, format!("message {offset}")));
        assert_eq!(messages(pulled).first(), expected.as_ref(), "{topic}");
        let found = user.query(topic, &format!("key-{offset}"));
        assert_eq!(messages(found), expected.as_slice(), "{topic}");
    }
    let sent = user.send(topic, 1);
    let header: SendMessageResponse<'_> = sent.header().unwrap();
    assert_eq!(header.queue_offset, offsets.end, "{topic}");
}

fn log_records(store: &Path) -> Vec<MessageView> {
    let files = std::fs::read_dir(store.join("commitlog")).unwrap();
    let contents = files.map(|file| std::fs::read(file.unwrap().path()).unwrap());
    contents
        .flat_map(|bytes| split_records(bytes.into()).map_while(Result::ok))
        .collect()
}

/// The other tests rely on what a recording has in its snapshot, in later changes and only in the archive. The recorded
/// broker chose when to write its snapshot, and after another choice they would pass and prove less.
#[test]
fn a_recording_needs_its_snapshot_its_later_changes_and_its_archive() {
    each_recording(RECORDING, async |folder| {
        let records = log_records(&folder.join("data/broker-a"));
        let of_topic = |topic| records.iter().filter(move |record| record.topic() == topic);
        assert_eq!(of_topic("Archived-early").count(), 0);
        assert_eq!(of_topic("Purged-early").count(), 6);
        // The second byte of a journal record is 0 for ordinary changes: `broker/store/README.md`.
        let parts = of_topic(JOURNAL_TOPIC).filter(|record| record.body()[1] != 0);
        let snapshots: String = parts.map(text).collect();
        assert!(snapshots.contains("paced-early"));
        assert!(!snapshots.contains("-late"));
    });
}

#[test]
fn archived_messages_are_read_at_their_offsets() {
    each_broker(|broker| {
        let operator = &mut User::connect(broker, OPERATOR);
        let check = ArchiveCheck::from_json(&operator.get(request::VERIFY_ARCHIVE)).unwrap();
        assert!(check.faults.is_empty() && check.segments >= 4, "{check:?}");
        // A segment that the journal had lost would be an orphan, and its messages would wait again.
        let orphans =
            ArchiveOrphans::from_json(&operator.get(request::FIND_ARCHIVE_ORPHANS)).unwrap();
        assert_eq!(orphans.objects, []);
        let status = ArchiveStatus::from_json(&operator.get(request::GET_ARCHIVE_STATUS)).unwrap();
        assert!(
            !status.is_read_only && status.trouble.is_none(),
            "{status:?}"
        );
        assert_eq!(status.topics.len(), PHASES.len());
        for topic in status.topics {
            assert_eq!((topic.hours, topic.waiting_messages), (365 * 24, 0));
            assert_offsets(operator, &topic.topic, LEFT);
        }
    });
}

#[test]
fn the_segments_alone_restore_a_lost_store() {
    let restore = |broker: &LocalBroker, store: &Path| {
        // Only the users stay.
        let entries = store
            .read_dir()
            .unwrap()
            .chain(store.join("config").read_dir().unwrap());
        for path in entries.map(|entry| entry.unwrap().path()) {
            let name = path.file_name().unwrap().to_string_lossy();
            if name != "config" && !name.contains("users") {
                std::fs::remove_file(&path)
                    .or_else(|_| std::fs::remove_dir_all(&path))
                    .unwrap();
            }
        }
        let expected = if has_archive_notes(store.parent().unwrap()) {
            ["Archived-early: 4 messages", "kept for 8760 hours"]
        } else {
            ["may be back", "its time is unknown"]
        };
        let mut report = String::new();
        tokio::task::block_in_place(|| {
            restore_archive(broker.keys.config(), &broker.environment, &mut |line| {
                report += &line
            })
        })
        .unwrap();
        assert!(
            expected.iter().all(|words| report.contains(words)),
            "{report}"
        );
    };
    each_broker_after(restore, |broker| {
        let operator = &mut User::connect(broker, OPERATOR);
        for phase in PHASES {
            let topic = format!("Archived-{phase}");
            let header: PullMessageResponse = operator.pull("readers", &topic, 0).header().unwrap();
            assert_offsets(
                operator,
                &topic,
                header.min_offset.min(LEFT.start)..LEFT.end,
            );
        }
    });
}

#[test]
fn purged_messages_stay_gone() {
    each_broker(|broker| {
        let operator = &mut User::connect(broker, OPERATOR);
        for phase in PHASES {
            assert_offsets(operator, &format!("Purged-{phase}"), LEFT);
            assert_offsets(operator, &format!("Emptied-{phase}"), 2..2);
        }
    });
}

/// The first batch leaves a debt of more than five minutes at each recorded quota, so the machine's speed does not
/// matter.
fn send_after_large_batch(broker: &LocalBroker, user: &str, topic: &str) -> Command {
    let mut user = User::connect(broker, user);
    let batch = user.send(topic, 1000);
    assert_eq!(batch.code, response::SUCCESS, "{}", batch.remark());
    user.send(topic, 1)
}

#[test]
fn quotas_of_topics_groups_and_accounts_apply() {
    each_broker(|broker| {
        let list = User::connect(broker, OPERATOR).get(request::GET_QUOTAS);
        assert_eq!(
            QuotaList::from_json(&list).unwrap().quotas.len(),
            6 * PHASES.len()
        );
        for phase in PHASES {
            let named = |name| format!("{name}-{phase}");
            let (free_user, free_topic) = (&named("freed"), &named("Purged"));
            for (user, topic, quota) in [
                (free_user, &named("Counted"), "send.rate=1 "),
                (free_user, &named("Weighed"), "send.bytes=2 "),
                (&named("counted"), free_topic, "send.rate=3 "),
                (&named("weighed"), free_topic, "send.bytes=4 "),
            ] {
                let refusal = send_after_large_batch(broker, user, topic);
                assert_eq!(refusal.code, response::FLOW_CONTROL, "{user}, {topic}");
                assert!(refusal.remark().contains(quota), "{}", refusal.remark());
            }
            let sent = send_after_large_batch(broker, free_user, free_topic);
            assert_eq!(sent.code, response::SUCCESS, "{}", sent.remark());

            // One answer has at most a tenth of a second's quota. The rates are 20 for `slow` and 30 for `paced`.
            let pulled = |user: &str, group: &str| {
                messages(User::connect(broker, user).pull(group, free_topic, LEFT.start)).len()
            };
            assert_eq!(pulled(free_user, &named("slow")), 2);
            assert_eq!(pulled(&named("paced"), "readers"), 3);
            assert!(pulled(free_user, "readers") > 3);
        }
    });
}

#[test]
fn users_sign_in_and_their_policies_decide() {
    use response::{NO_PERMISSION, PULL_NOT_FOUND, SUCCESS};

    each_broker(|broker| {
        let mut shop = User::connect(broker, "shop");
        for (group, topic, code) in [
            ("shop", "News", PULL_NOT_FOUND),
            ("shop", "Shop-secrets", NO_PERMISSION),
            ("readers", "News", NO_PERMISSION),
        ] {
            assert_eq!(shop.pull(group, topic, 0).code, code, "{group}, {topic}");
        }
        for (user, topic, code) in [
            ("shop", "Shop-orders", SUCCESS),
            ("shop", "Shop-secrets", NO_PERMISSION),
            ("shop", "News", NO_PERMISSION),
            // The policies for these two topics differ only in the client addresses that they allow.
            ("shop", "Near", SUCCESS),
            ("shop", "Far", NO_PERMISSION),
            ("disabled", "Shop-orders", NO_PERMISSION),
            ("deleted", "Shop-orders", NO_PERMISSION),
            (OPERATOR, "Shop-secrets", SUCCESS),
        ] {
            let answer = User::connect(broker, user).send(topic, 1);
            assert_eq!(answer.code, code, "{user}, {topic}: {}", answer.remark());
        }
        shop.credentials = Credentials::new("shop", "a-wrong-secret");
        assert_eq!(shop.send("Shop-orders", 1).code, NO_PERMISSION);
    });
}
