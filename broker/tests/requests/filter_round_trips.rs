//! What the broker sends to a filter server for a deployed filter, and how many round trips it needs.

use std::sync::{Arc, Mutex};

use minimq_protocol::code::request;
use minimq_protocol::filter::verdicts::IGNORES_BODIES;
use minimq_protocol::{Command, MessageView};
use minimq_remoting::{Answers, Client, ServerRequests};

use super::receiving::pop;
use super::silent_peers::attach_filter;
use super::support::{Harness, pull_request, records};

/// Keeps the offsets 9, 19 and so on. Like a filter server of an older release, it does not stop when enough are kept.
struct EveryTenth {
    ignores_bodies: bool,
    batches: Mutex<Vec<Vec<MessageView>>>,
}

impl ServerRequests for EveryTenth {
    fn request(&self, request: Command, answers: &mut Answers<'_>) {
        let mut answer = Command::response_to(&request, 0);
        if request.code == request::JUDGE_MESSAGES {
            let batch = records(&request);
            let verdict = |one: &MessageView| {
                if one.queue_offset() % 10 == 9 {
                    '1'
                } else {
                    '0'
                }
            };
            answer
                .ext
                .push("verdicts", &batch.iter().map(verdict).collect::<String>());
            if self.ignores_bodies {
                answer.ext.push(IGNORES_BODIES, "true");
            }
            self.batches.lock().unwrap().push(batch);
        }
        answers.answer(request.id(), answer);
    }
}

/// A broker with 400 messages, which has seen the filter's verdicts on the first 32.
async fn start(ignores_bodies: bool) -> (Harness, Arc<EveryTenth>, Client) {
    let broker = Harness::start(&["brokerName=broker-a"]).await;
    broker.create_topic("T", 1).await;
    for _ in 0..400 {
        broker.send("T", &[("colour", "red")], "body").await;
    }
    let server = Arc::new(EveryTenth {
        ignores_bodies,
        batches: Mutex::default(),
    });
    let client = attach_filter(&broker, server.clone()).await;
    assert_eq!(offsets(&broker.call(pull(0)).await), [9, 19, 29]);
    server.batches.lock().unwrap().clear();
    (broker, server, client)
}

fn pull(offset: i64) -> Command {
    pull_request("G", "T", offset, ("TAG", "*"))
}

fn offsets(answer: &Command) -> Vec<i64> {
    records(answer)
        .iter()
        .map(MessageView::queue_offset)
        .collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_round_trip_fills_a_pull_and_has_bodies_only_if_the_filter_may_read_them() {
    for (ignores_bodies, sent_body) in [(true, ""), (false, "body")] {
        let (broker, server, _client) = start(ignores_bodies).await;
        let answer = broker.call(pull(32)).await;
        assert_eq!(offsets(&answer), Vec::from_iter((39..350).step_by(10)));
        assert_eq!(answer.ext.get("nextBeginOffset"), Some("350"));
        assert!(records(&answer).iter().all(|one| one.body() == b"body"));
        let batches = server.batches.lock().unwrap().clone();
        assert_eq!(batches.len(), 1);
        for sent in &batches[0] {
            assert_eq!(sent.body(), sent_body.as_bytes());
            assert_eq!(sent.properties().get("colour"), Some("red"));
        }
        broker.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reading_ahead_keeps_to_the_bytes_that_a_pull_allows() {
    let (broker, server, _client) = start(false).await;
    let allowed = 40 * broker.messages("T", 0).await[0].size();
    server.batches.lock().unwrap().clear();
    let answer = broker
        .call(pull(0).with_ext("maxMsgBytes", &allowed.to_string()))
        .await;
    assert_eq!(offsets(&answer), [9, 19, 29, 39]);
    assert_eq!(server.batches.lock().unwrap()[0].len(), 40);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_round_trip_fills_a_receive() {
    let (broker, server, _client) = start(true).await;
    let receive = || {
        broker.call(pop(
            "G",
            "T",
            &[
                ("maxMsgNums", "3"),
                ("invisibleTime", "600000"),
                ("pollTime", "15000"),
            ],
        ))
    };
    assert_eq!(offsets(&receive().await), [9, 19, 29]);
    assert_eq!(offsets(&receive().await), [39, 49, 59]);
    assert_eq!(server.batches.lock().unwrap().len(), 2);
    broker.stop().await;
}
