//! How far back a topic reaches, and where its messages are.

use super::scene::{Console, HOSTILE, text_of};
use crate::mqadmin::retention::{leave_the_disk, with_archive};
use crate::mqadmin::support::runtime;

#[test]
fn a_topics_page_shows_its_archive_and_leads_to_the_messages_there() {
    let data = tempfile::tempdir().unwrap();
    let lab = with_archive(data.path());
    lab.topic("Plain", 1);
    let console = Console::start(lab.name_server(), &[]);
    let text = |target: &str| text_of(&runtime().block_on(console.page(target)));
    let plain = text("/topic?name=Plain");
    assert!(
        plain.contains("broker-a 3 days") && plain.contains("not archived"),
        "{plain}"
    );

    leave_the_disk(&lab);
    let status = lab.ok("archive describe T");
    let day = status
        .lines()
        .last()
        .unwrap()
        .split_whitespace()
        .nth(4)
        .unwrap();
    let page = text("/topic?name=T");
    assert!(page.contains(&format!("broker-a 30 days {day}")), "{page}");
    assert!(
        page.contains("1 message (") && page.contains("archive/DefaultCluster/broker-a"),
        "{page}"
    );
    assert!(text("/messages?topic=T").contains(" old"));
}

#[test]
fn the_retention_is_changed_after_a_warning() {
    let data = tempfile::tempdir().unwrap();
    let (lab, runtime) = (with_archive(data.path()), runtime());
    let console = Console::start(lab.name_server(), &[]);
    let fields = |time| {
        [
            ("topic", "T"),
            ("cluster", "DefaultCluster"),
            ("reserve.time", time),
        ]
    };
    let keeps =
        |time: &str| runtime.block_on(console.says("/topic?name=T", &format!("broker-a {time}")));
    for wrong in ["-1", "0", "90m", "1,+message.type=FIFO", HOSTILE] {
        let refused = runtime.block_on(console.post("/edit-retention", &fields(wrong)));
        assert!(
            refused.status == 400 && !refused.body.contains("<script"),
            "{refused:?}"
        );
    }
    let asked = runtime
        .block_on(console.post("/edit-retention", &fields("5d")))
        .body;
    for text in [
        "This removes 0 messages",
        "5 days instead of 30 days",
        "--set reserve.time=5d",
    ] {
        assert!(asked.contains(text), "{asked}");
    }
    keeps("30 days");
    let (asked, done) = runtime.block_on(console.act("/edit-retention", &fields("60d")));
    assert!(!asked.contains("removes"), "{asked}");
    done.says("Topic T now keeps its messages for 60 days.");
    keeps("60 days");
    let (asked, _) = runtime.block_on(console.act("/edit-retention", &fields("default")));
    assert!(
        asked.contains("instead of 60 days") && asked.contains("--unset reserve.time"),
        "{asked}"
    );
    keeps("3 days");
}
