//! Registrations that contain one topic, as brokers of 4.9.8 send them when a topic is created or changed.

use super::*;

/// apache/rocketmq#4522: a topic is created after the name server was restarted, before the broker registers again.
#[test]
fn one_topic_of_an_unknown_broker_is_refused_and_does_not_hide_its_other_topics() {
    let mut registry = Registry::default();
    let process = Process::new("b", "a", 0).topic("Old", 4, 4);
    let whole = process.clone().topic("New", 4, 4).version(2, 2);
    let part = process.part("New", 4, 2);
    let refused = registry.register(&part.registration(), 0).unwrap_err();
    assert_eq!(
        refused.to_string(),
        "the registration contains one topic only, but b at a has not registered all of its topics yet"
    );
    assert_eq!((route(&registry, "New"), registry.live_count()), (None, 0));
    whole.registers(&mut registry);
    for topic in ["Old", "New"] {
        assert_eq!(queues(&registry, topic), [row("b", 4, 4, READ_WRITE)]);
    }
    // The same process at another address is not known either.
    let mut moved = process.part("New", 8, 3);
    moved.addr = "a2";
    assert!(registry.register(&moved.registration(), 0).is_err());
    assert_eq!(addrs(&registry, "b"), [at(0, "a")]);
}

#[test]
fn one_topic_of_a_known_broker_does_not_remove_its_other_topics() {
    let mut registry = Registry::new(Rules {
        mirror_deletions: true,
        ..Rules::default()
    });
    let process = Process::new("b", "a", 0).topic("Old", 4, 4);
    process.registers(&mut registry);
    process.part("New", 8, 2).registers(&mut registry);
    assert_eq!(queues(&registry, "Old"), [row("b", 4, 4, READ_WRITE)]);
    assert_eq!(queues(&registry, "New"), [row("b", 8, 8, READ_WRITE)]);
    assert_eq!(
        registry.query_data_version("a", version(2, 2), 0),
        (false, Some(version(2, 2)))
    );
}

/// Two topics are created at once: both registrations have the version of the second one, or one of them is lost.
#[test]
fn topics_whose_registration_was_lost_arrive_with_the_next_complete_one() {
    let mut registry = Registry::default();
    let process = Process::new("b", "a", 0).topic("Old", 4, 4);
    process.registers(&mut registry);
    process.part("Two", 4, 3).registers(&mut registry);
    process.part("One", 4, 3).registers(&mut registry);
    assert_eq!(queues(&registry, "One"), [row("b", 4, 4, READ_WRITE)]);
    // A change between them may be missing: the broker has to send a complete registration.
    assert!(registry.query_data_version("a", version(3, 3), 0).0);
    let whole = process.topic("Old", 8, 8).topic("Lost", 4, 4).version(3, 3);
    whole.registers(&mut registry);
    assert_eq!(queues(&registry, "Old"), [row("b", 8, 8, READ_WRITE)]);
    assert_eq!(queues(&registry, "Lost"), [row("b", 4, 4, READ_WRITE)]);
    assert!(!registry.query_data_version("a", version(3, 3), 0).0);
    registry.delete_topic("Lost", None);
    whole.registers(&mut registry);
    assert_eq!(queues(&registry, "Lost"), [row("b", 4, 4, READ_WRITE)]);
}
