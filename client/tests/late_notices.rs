//! The notice of a seek moves nothing if it comes too late.

use minimq_client::{CloseReason, PullConsumer};
use minimq_protocol::Command;
use minimq_protocol::body::ResetOffsetBody;
use minimq_protocol::code::{request, response};
use minimq_protocol::header::SEEK_TIME_FIELD;

use crate::support::WAIT;
use crate::support::fake::{Fake, Reply};
use crate::support::scene::queue;

fn notice(queue_id: i32) -> Command {
    let body = ResetOffsetBody {
        offset_table: [(queue(queue_id), 40)].into(),
    };
    Command::request(request::RESET_CONSUMER_CLIENT_OFFSET)
        .with_ext("topic", "T")
        .with_ext("group", "G")
        .with_ext("timestamp", "0")
        .with_ext("isForce", "true")
        .with_body(body.to_wire())
}

async fn start(fake: &Fake) -> PullConsumer {
    let builder = fake.client().await.pull_consumer("G");
    let consumer = builder.assign([queue(0), queue(1)]).start().await.unwrap();
    WAIT.until_async("the pulls", async || fake.held() == 2)
        .await;
    consumer
}

/// A timely notice for queue 1 shows that the consumer has dealt with the earlier one for queue 0.
async fn assert_queue_0_has_not_moved(fake: &Fake, consumer: &PullConsumer) {
    fake.connection().oneway(notice(1)).unwrap();
    let has_moved = async || consumer.positions()[&queue(1)] == 40;
    WAIT.until_async("the timely notice", has_moved).await;
    assert_eq!(consumer.positions()[&queue(0)], 0);
}

#[tokio::test]
async fn a_notice_from_a_connection_that_has_ended_moves_nothing() {
    let fake = Fake::start("broker-a").await;
    let consumer = start(&fake).await;
    fake.script(request::GET_CONSUMER_LIST_BY_GROUP, |_| Reply::Wait);
    let old = fake.connection();
    old.oneway(notice(0)).unwrap();
    let is_read = async || fake.waiting() > 0 || consumer.positions()[&queue(0)] > 0;
    WAIT.until_async("the notice is read", is_read).await;
    fake.script(request::GET_CONSUMER_LIST_BY_GROUP, |_| Reply::Usual);
    old.close(CloseReason::Shutdown);
    let is_new = async || fake.connection().id() != old.id();
    WAIT.until_async("a new connection", is_new).await;
    assert_queue_0_has_not_moved(&fake, &consumer).await;
}

#[tokio::test]
async fn a_notice_that_is_older_than_the_queue_moves_nothing() {
    let fake = Fake::start("broker-a").await;
    let consumer = start(&fake).await;
    // The first message is younger than the notice, and there is none at offset 39.
    fake.script(request::SEARCH_OFFSET_BY_TIMESTAMP, |_| {
        Reply::With(Box::new(|answer| answer.with_ext("offset", "0")))
    });
    fake.script(request::PULL_MESSAGE, |pull| {
        match pull.ext.get("queueOffset") {
            Some("39") => Reply::Refusal(response::PULL_NOT_FOUND, ""),
            _ => Reply::Usual,
        }
    });
    let late = notice(0).with_ext(SEEK_TIME_FIELD, "1000");
    fake.connection().oneway(late).unwrap();
    let is_near_target = |pull: &Command| pull.ext.get("queueOffset") != Some("0");
    fake.first("the notice is read", request::PULL_MESSAGE, is_near_target)
        .await;
    assert_queue_0_has_not_moved(&fake, &consumer).await;
}
