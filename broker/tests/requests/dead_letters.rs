//! Which dead letters are handled: after restarts, crashes and retention, and at the limits.

use std::collections::BTreeSet;

use minimq_journal::FirstStored;
use minimq_protocol::Command;
use minimq_protocol::body::SubscriptionGroupConfig;
use minimq_protocol::code::request;
use minimq_protocol::header::ranges_of;
use minimq_testkit::wait::until_async;

use super::replication::FILES;
use super::support::{Harness, pull_request, records, send_request};

const DEAD: &str = "%DLQ%G";
const NO_RETENTION: [&str; 3] = [
    FILES,
    "fileReservedTime=0",
    "deleteCommitLogFilesInterval=0",
];

async fn add_letters(broker: &Harness, count: usize) {
    broker.create_topic(DEAD, 1).await;
    for n in 0..count {
        broker.send(DEAD, &[], &n.to_string()).await;
    }
    broker.broker.settle().await;
}

/// Writes more than two log files.
async fn fill_log(broker: &Harness) {
    broker.create_topic("T", 1).await;
    for _ in 0..16 {
        broker.send("T", &[], &"x".repeat(9000)).await;
    }
}

async fn clean_until(broker: &Harness, is_done: impl Fn() -> bool) {
    let store = &broker.broker.store;
    until_async("the cleaner", async || {
        store.log_store().flush().unwrap();
        store.cleaner().clean_now();
        tokio::task::block_in_place(|| store.cleaner().round());
        is_done()
    })
    .await;
}

fn first_offset(broker: &Harness) -> i64 {
    broker.broker.store.reader().min_offset(DEAD, 0).get()
}

/// Lets the broker move its letters until `open` are listed, but deletes none of the originals.
async fn move_letters(broker: &Harness, open: &str) {
    fill_log(broker).await;
    let store = &broker.broker.store;
    let second_file = store.log().next_file_start(store.log().min_offset());
    clean_until(broker, || store.cleaner().wants_to_delete() > second_file).await;
    until_async("the move", async || open_letters(broker).await == open).await;
}

/// The ranges of the offsets of the letters that are not handled.
async fn open_letters(broker: &Harness) -> String {
    let request = Command::request(request::GET_DEAD_LETTERS).with_ext("group", "G");
    let answer = broker.call(request).await;
    assert_eq!(answer.code, 0, "{}", answer.remark());
    String::from_utf8(answer.body.to_vec()).unwrap()
}

/// Replays or discards letters. Returns how many were handled, or why none was.
async fn handle(broker: &Harness, offsets: &str, replay: bool) -> Result<i64, String> {
    let request = Command::request(request::HANDLE_DEAD_LETTERS)
        .with_ext("group", "G")
        .with_ext("offsets", offsets)
        .with_ext("replay", &replay.to_string());
    let answer = broker.call(request).await;
    match answer.code {
        0 => Ok(answer.ext.get("count").unwrap().parse().unwrap()),
        _ => Err(answer.remark().to_owned()),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_letter_is_handled_once_and_stays_so_after_a_restart() {
    let broker = Harness::start(&[]).await;
    assert_eq!(open_letters(&broker).await, "");
    add_letters(&broker, 10).await;
    assert_eq!(handle(&broker, "2..4,7..8", false).await, Ok(3));
    assert_eq!(handle(&broker, "3..5", true).await, Ok(1));
    assert_eq!(handle(&broker, "9..99", false).await, Ok(1));
    let broker = broker.restart().await;
    add_letters(&broker, 1).await;
    assert_eq!(open_letters(&broker).await, "0..2,5..7,8..9,10..11");
    assert!(broker.broker.offsets.groups_of(DEAD).is_empty());

    let delete = Command::request(request::DELETE_TOPIC_IN_BROKER).with_ext("topic", DEAD);
    assert_eq!(broker.call(delete).await.code, 0);
    add_letters(&broker, 10).await;
    assert_eq!(open_letters(&broker).await, "0..10");
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replayed_letter_has_all_its_attempts_again() {
    let broker = Harness::start(&["messageDelayLevel=1s"]).await;
    broker.create_topic(DEAD, 1).await;
    let mut letter = send_request(DEAD, &[], "x");
    letter.ext.set("reconsumeTimes", "17");
    broker.call(letter).await;
    broker.broker.settle().await;
    assert_eq!(handle(&broker, "0..1", true).await, Ok(1));
    broker.until_readable("%RETRY%G", 0, 1).await;
    assert_eq!(broker.messages("%RETRY%G", 0).await[0].reconsume_times(), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn letters_may_be_handled_in_any_order() {
    let broker = Harness::start(&[]).await;
    add_letters(&broker, 101).await;
    let mut left = BTreeSet::from_iter(0..101);
    // 101 is prime, so this visits each offset once, in a scattered order.
    for start in (1..=101).map(|n| n * 37 % 101) {
        let range = start..start + 1 + start % 3;
        let count = range.clone().filter(|one| left.remove(one)).count() as i64;
        assert_eq!(
            handle(&broker, &format!("{range:?}"), false).await,
            Ok(count)
        );
        let open = ranges_of(&open_letters(&broker).await).unwrap();
        assert_eq!(BTreeSet::from_iter(open.into_iter().flatten()), left);
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_crash_that_loses_the_copies_leaves_their_letters_open() {
    let broker = Harness::start(&[FILES]).await;
    add_letters(&broker, 4).await;
    assert_eq!(handle(&broker, "0..1", true).await, Ok(1));
    let end = broker.broker.store.log().max_offset().get();
    assert_eq!(handle(&broker, "1..4", true).await, Ok(3));
    let broker = broker.cut_at(end, &[FILES]).await;
    assert_eq!(open_letters(&broker).await, "1..4");
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expired_letters_do_not_count_and_do_not_hide_new_ones() {
    let broker = Harness::start(&NO_RETENTION).await;
    add_letters(&broker, 3).await;
    assert_eq!(handle(&broker, "0..3", false).await, Ok(3));
    fill_log(&broker).await;
    clean_until(&broker, || first_offset(&broker) == 3).await;
    assert_eq!(open_letters(&broker).await, "");
    let broker = broker.restart_as(&["fileReservedTime=72"]).await;
    let clean = Command::request(request::CLEAN_EXPIRED_CONSUMEQUEUE);
    assert_eq!(broker.call(clean).await.code, 0);
    add_letters(&broker, 4).await;
    assert_eq!(open_letters(&broker).await, "3..7");
    assert_eq!(handle(&broker, "6..7", false).await, Ok(1));
    assert_eq!(open_letters(&broker).await, "3..6");
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unhandled_letters_outlive_their_log_file_and_reach_each_reader_once() {
    let broker = Harness::start(&NO_RETENTION).await;
    add_letters(&broker, 3).await;
    assert_eq!(handle(&broker, "1..2", false).await, Ok(1));
    let originals = broker.messages(DEAD, 0).await;
    let offsets = &broker.broker.offsets;
    offsets.commit("Finished", DEAD, 0, 3);
    broker
        .register_consumer("Finished", DEAD, ("TAG", "*"), 1)
        .await;
    offsets.commit("Behind", DEAD, 0, 2);
    move_letters(&broker, "3..5").await;
    assert_eq!(offsets.get("Finished", DEAD, 0), Some(5));
    assert_eq!(offsets.get("Behind", DEAD, 0), Some(2));
    assert_eq!(handle(&broker, "0..3", true).await, Ok(0));
    let read = async |group, offset| {
        records(
            &broker
                .call(pull_request(group, DEAD, offset, ("TAG", "*")))
                .await,
        )
    };
    assert_eq!(read("Reader", 0).await.len(), 3);
    assert_eq!(read("TOOLS_CONSUMER", 3).await.len(), 2);

    clean_until(&broker, || first_offset(&broker) == 3).await;
    move_letters(&broker, "5..7").await;
    clean_until(&broker, || first_offset(&broker) == 5).await;
    let copies = read("Late", 5).await;
    assert_eq!(copies.len(), 2);
    for (copy, original) in copies.iter().zip([&originals[0], &originals[2]]) {
        assert_eq!(copy.body(), original.body());
        assert_eq!(FirstStored::of(copy), FirstStored::of(original));
    }
    assert_eq!(handle(&broker, "5..7", true).await, Ok(2));
    assert_eq!(offsets.groups_of(DEAD).len(), 2);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_crash_within_a_move_neither_loses_nor_doubles_a_letter() {
    let broker = Harness::start(&NO_RETENTION).await;
    add_letters(&broker, 3).await;
    move_letters(&broker, "3..6").await;
    let pull = pull_request("TOOLS_CONSUMER", DEAD, 4, ("TAG", "*"));
    let second_copy = records(&broker.call(pull).await)[0].physical_offset();
    let broker = broker.cut_at(second_copy, &[FILES]).await;
    assert_eq!(open_letters(&broker).await, "1..4");
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn runs_of_handled_letters_are_limited_and_free_their_room() {
    let broker = Harness::start(&["maxOffsets=240"]).await;
    add_letters(&broker, 300).await;
    let every_other = |count| {
        let ranges = (0..count).map(|n| format!("{}..{}", 2 * n + 1, 2 * n + 2));
        ranges.collect::<Vec<_>>().join(",")
    };
    let refused = handle(&broker, &every_other(150), false).await.unwrap_err();
    assert!(refused.contains("maxOffsets=240"), "{refused}");
    let refused = handle(&broker, "0..300", true).await.unwrap_err();
    assert!(refused.contains("at most 256"), "{refused}");
    let before = broker.broker.offsets.len();
    assert_eq!(handle(&broker, &every_other(100), false).await, Ok(100));
    assert_eq!(handle(&broker, "0..300", false).await, Ok(200));
    assert_eq!(broker.broker.offsets.len(), before + 2);
    assert_eq!(open_letters(&broker).await, "");
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_cannot_be_sent_again_stays_open() {
    let broker = Harness::start(&[]).await;
    add_letters(&broker, 2).await;
    for offsets in ["1", "1..1", "-1..1", "1..2,0..1", "0..2,1..2", "a..b"] {
        let refused = handle(&broker, offsets, true).await.unwrap_err();
        assert!(refused.contains("ascending ranges"), "{offsets}: {refused}");
    }
    let group = SubscriptionGroupConfig {
        retry_queue_nums: 0,
        ..SubscriptionGroupConfig::new("G")
    };
    let set = Command::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP);
    assert_eq!(broker.call(set.with_body(group.to_wire())).await.code, 0);
    let refused = handle(&broker, "0..2", true).await.unwrap_err();
    assert!(refused.contains("no retry queues"), "{refused}");
    assert_eq!(open_letters(&broker).await, "0..2");
    broker.stop().await;
}
