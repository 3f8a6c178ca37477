//! How far back a topic reaches, and where its messages are.

use super::scene::{Console, text_of};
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
    let status = lab.ok("archiveStatus -t T");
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
