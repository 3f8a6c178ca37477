//! Deliveries that an application makes for its own tests.

use minimq_client::{Delivery, Message, MessageQueue};

fn order() -> Message {
    Message::new("orders", "17")
}

#[test]
fn a_delivery_has_the_content_of_its_message() {
    let message = order()
        .tag("paid")
        .key("a")
        .key("b")
        .property("price", "12");
    let delivery = Delivery::builder(message.flag(7).priority(2))
        .build()
        .unwrap();
    assert_eq!(delivery.topic(), "orders");
    assert_eq!(delivery.body(), "17");
    assert_eq!(delivery.tag(), Some("paid"));
    assert!(delivery.keys().eq(["a", "b"]));
    assert_eq!(delivery.property("price"), Some("12"));
    assert_eq!(delivery.flag(), 7);
    assert_eq!(delivery.priority(), Some(2));
    assert!(delivery.record().body_crc_holds());
}

#[test]
fn by_default_it_is_the_first_delivery_of_a_new_message() {
    let [first, second] = [(); 2].map(|()| Delivery::builder(order()).build().unwrap());
    assert_ne!(first.id(), second.id());
    assert_eq!(first.attempts(), 0);
    assert_eq!(first.last_error(), None);
    assert_eq!(*first.queue(), MessageQueue::new("orders", "broker-a", 0));
    assert_eq!(first.queue_offset(), 0);
    assert_eq!(first.queue_max_offset(), 1);
}

#[test]
fn each_setting_shows_in_the_delivery() {
    let queue = MessageQueue::new("%RETRY%billing", "broker-b", 3);
    let host = "[::1]:4711".parse().unwrap();
    let delivery = Delivery::builder(order())
        .id("ID")
        .attempts(2)
        .last_error("no\ndatabase")
        .message_group("customer-1")
        .queue(queue.clone())
        .queue_offset(40)
        .queue_min_offset(30)
        .queue_max_offset(50)
        .born_ms(1000)
        .born_host(host)
        .stored_ms(2000)
        .build()
        .unwrap();
    assert_eq!(delivery.topic(), "orders");
    assert_eq!(delivery.id(), "ID");
    assert_eq!(delivery.attempts(), 2);
    assert_eq!(delivery.last_error(), Some("no database"));
    assert_eq!(delivery.message_group(), Some("customer-1"));
    assert_eq!(*delivery.queue(), queue);
    assert_eq!(delivery.queue_offset(), 40);
    assert_eq!(delivery.queue_min_offset(), 30);
    assert_eq!(delivery.queue_max_offset(), 50);
    assert_eq!(delivery.born_ms(), 1000);
    assert_eq!(delivery.born_host(), host);
    assert_eq!(delivery.stored_ms(), 2000);
}

#[test]
fn what_no_broker_could_deliver_is_refused() {
    for builder in [
        Delivery::builder(Message::new("orders", "")),
        Delivery::builder(Message::new("t".repeat(200), "17")),
        Delivery::builder(order().property("TAGS", "paid")),
        Delivery::builder(order()).message_group("a\u{1}b"),
        Delivery::builder(order()).id("a\u{2}b"),
        Delivery::builder(order()).id(""),
    ] {
        assert!(builder.clone().build().is_err(), "{builder:?}");
    }
}
