//! Requests are answered in time whatever their filters cost, and the next request goes on where they have stopped.

use std::sync::{Arc, Mutex};

use minimq_broker::Environment;
use minimq_common::temporary::TemporaryFolder;
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{BEGIN_ONLY, POLLING_TIMEOUT, SDK_CLIENT, SDK_PEER};
use minimq_protocol::refusal::RefusalKind;
use minimq_protocol::{Command, MessageView};
use minimq_remoting::{Answers, Client, Responder, ServerRequests};
use minimq_store::io::SimulatedDisk;
use minimq_testkit::wait::until_async;

use super::journal::done;
use super::receiving::pop;
use super::silent_peers::attach_filter;
use super::support::{Harness, TIMEOUT, records, send_request};
use super::timers::Time;

const LONG_POLL: (&str, &str) = ("pollTime", "600000");

/// The broker's request to a filter server for verdicts on messages of one queue.
struct Question {
    queue_id: i32,
    responder: Responder,
}

impl Question {
    /// `verdicts` has a digit for each message, from the first on: 1 keeps it, and 0 drops it.
    fn answer(self, verdicts: &str) {
        let answer = Command::response(self.responder.request(), 0).with_ext("verdicts", verdicts);
        self.responder.respond(answer);
    }
}

/// A filter server that leaves the verdicts to the test.
#[derive(Default)]
struct Questions(Mutex<Vec<Question>>);

impl ServerRequests for Questions {
    fn request(&self, request: Command, answers: &mut Answers<'_>) {
        if request.code != request::JUDGE_MESSAGES {
            return answers.answer(request.id(), Command::response_to(&request, 0));
        }
        self.0.lock().unwrap().push(Question {
            queue_id: records(&request)[0].queue_id(),
            responder: answers.later(request.id()),
        });
    }
}

struct Scene {
    broker: Harness,
    questions: Arc<Questions>,
    filter_server: Client,
}

impl Scene {
    /// Each queue has three messages, with the tags a, b and c.
    async fn with_queues(count: i32) -> Self {
        let broker = Harness::start(&[]).await;
        broker.create_topic("T", count).await;
        for queue in 0..count {
            for tag in ["a", "b", "c"] {
                let mut send = send_request("T", &[("TAGS", tag)], "body");
                send.ext.set("queueId", &queue.to_string());
                done(&broker, send).await;
            }
        }
        let questions = Arc::new(Questions::default());
        let filter_server = attach_filter(&broker, questions.clone()).await;
        Self {
            broker,
            questions,
            filter_server,
        }
    }

    async fn next_question(&self) -> Question {
        let questions = &self.questions.0;
        until_async("a question", async || !questions.lock().unwrap().is_empty()).await;
        questions.lock().unwrap().remove(0)
    }

    async fn receive(&self, fields: &[(&str, &str)]) -> Command {
        self.broker.call(pop("G", "T", fields)).await
    }

    /// Gives the verdicts for a request after it has timed out.
    async fn answer_late(&self, verdicts: &str) {
        assert_eq!(self.receive(&[]).await.code, POLLING_TIMEOUT);
        self.next_question().await.answer(verdicts);
    }

    /// Receives, and answers only the first question.
    async fn receive_with(&self, verdicts: &str) -> Command {
        let answer = async { self.next_question().await.answer(verdicts) };
        tokio::join!(self.receive(&[LONG_POLL]), answer).0
    }

    async fn stop(self) {
        self.filter_server.close_all();
        self.broker.stop().await;
    }
}

fn offsets(answer: &Command) -> Vec<i64> {
    records(answer)
        .iter()
        .map(MessageView::queue_offset)
        .collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_match_does_not_wait_for_the_verdicts_of_other_queues() {
    let scene = Scene::with_queues(3).await;
    assert_eq!(offsets(&scene.receive_with("010").await), [1]);
    assert_eq!(offsets(&scene.receive_with("001").await), [2]);
    scene.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn late_verdicts_serve_the_next_request_as_far_as_it_reads_the_same_messages() {
    for field in [("maxMsgNums", "1"), ("exp", "a || c")] {
        let scene = Scene::with_queues(1).await;
        scene.answer_late("110").await;
        assert_eq!(offsets(&scene.receive(&[LONG_POLL, field]).await), [0]);
        scene.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn late_verdicts_of_a_replaced_attachment_do_not_count() {
    let scene = Scene::with_queues(1).await;
    scene.answer_late("110").await;
    let other = r#"{"group":"G","topic":"T","name":"f","version":1,"onError":"drop"}"#;
    done(
        &scene.broker,
        Command::request(request::ATTACH_FILTER).with_body(other),
    )
    .await;
    assert_eq!(offsets(&scene.receive_with("001").await), [2]);
    scene.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_search_resumes_at_the_next_queue_although_the_first_has_a_backlog() {
    let scene = Scene::with_queues(2).await;
    let filter = async {
        let first = scene.next_question().await;
        let slow_queue = first.queue_id;
        first.answer("0");
        let mut unanswered = Vec::new();
        loop {
            let question = scene.next_question().await;
            if question.queue_id != slow_queue {
                question.answer("001");
                return unanswered;
            }
            unanswered.push(question);
        }
    };
    let (answer, _unanswered) = tokio::join!(scene.receive(&[LONG_POLL]), filter);
    assert_eq!(offsets(&answer), [2]);
    scene.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_behind_a_search_are_answered_while_it_waits() {
    let scene = Scene::with_queues(1).await;
    let (first, ()) = tokio::join!(scene.receive(&[LONG_POLL]), async {
        let question = scene.next_question().await;
        let (short, begin) =
            tokio::join!(scene.receive(&[]), scene.receive(&[(BEGIN_ONLY, "true")]));
        assert_eq!([short.code, begin.code], [POLLING_TIMEOUT, 0]);
        question.answer("010");
    });
    assert_eq!(offsets(&first), [1]);
    scene.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_for_one_queue_passes_the_slow_search_of_another() {
    let scene = Scene::with_queues(2).await;
    let connection = scene
        .broker
        .client
        .connect(&scene.broker.addr)
        .await
        .unwrap();
    let ask = |queue| {
        connection
            .start_call(pop("G", "T", &[LONG_POLL, ("queueId", queue)]), TIMEOUT)
            .unwrap()
    };
    let slow = ask("0");
    let slow_question = scene.next_question().await;
    let quick = ask("1");
    scene.next_question().await.answer("100");
    assert_eq!(offsets(&quick.await.unwrap()), [0]);
    slow_question.answer("010");
    assert_eq!(offsets(&slow.await.unwrap()), [1]);
    scene.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_short_poll_learns_that_no_filter_server_runs() {
    let broker = Scene::with_queues(1).await.broker.restart().await;
    let answer = broker.call(pop("G", "T", &[])).await;
    assert!(answer.remark().contains("no filter server"), "{answer:?}");
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pull_tells_how_far_it_is_and_the_next_one_gets_the_late_verdicts() {
    let scene = Scene::with_queues(1).await;
    let pull = async |offset, verdicts| {
        let answer = async { scene.next_question().await.answer(verdicts) };
        tokio::join!(scene.broker.pull("T", offset, ("TAG", "*")), answer).0
    };
    let first = pull(0, "0").await;
    assert_eq!(first.code, response::PULL_RETRY_IMMEDIATELY);
    assert_eq!(first.ext.get("nextBeginOffset"), Some("1"));
    assert_eq!(offsets(&pull(1, "01").await), [2]);
    scene.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_costly_selector_ends_a_read_at_the_first_message_that_it_has_not_seen() {
    const COUNT: i64 = 400;
    let broker = Harness::start(&["enablePropertyFilter=true"]).await;
    broker.create_topic("T", 1).await;
    let text = "1".repeat(30_000);
    for _ in 0..COUNT {
        broker.send("T", &[("n", &text)], "body").await;
    }
    broker.broker.settle().await;
    // The selector grows until a pull runs out of time within the first eighth of the messages.
    let mut selector = "n CONTAINS '1211111'".to_owned();
    loop {
        let pulled = broker.pull("T", 0, ("SQL92", &selector)).await;
        assert_eq!(pulled.code, response::PULL_RETRY_IMMEDIATELY);
        let next: i64 = pulled.ext.get("nextBeginOffset").unwrap().parse().unwrap();
        if (1..COUNT / 8).contains(&next) {
            break;
        }
        selector = [&*selector; 4].join(" OR ");
    }
    let received = broker
        .call(pop("G", "T", &[("expType", "SQL92"), ("exp", &selector)]))
        .await;
    assert_eq!(received.code, POLLING_TIMEOUT);
    assert_eq!(RefusalKind::of(&received), Some(RefusalKind::Searching));
    assert!(broker.broker.offsets.get("G", "T", 0) > Some(0));
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_ordered_delivery_that_is_not_confirmed_in_time_is_refused_and_taken_back() {
    let disk = SimulatedDisk::new();
    let mut environment = Environment::default();
    environment.disk = Arc::new(disk.clone());
    let settings = ["flushDiskType=SYNC_FLUSH", "syncFlushTimeout=3600000"];
    let broker = Harness::start_as(environment, TemporaryFolder::new().unwrap(), &settings).await;
    broker.send("T", &[], "x").await;
    broker.register_consumer("G", "T", ("TAG", "*"), 1).await;
    broker.broker.settle().await;
    let receive = |poll| {
        pop(
            "G",
            "T",
            &[poll, ("order", "true"), ("invisibleTime", "3600000")],
        )
        .with_ext(SDK_PEER, "127.0.0.1:9")
        .with_ext(SDK_CLIENT, "sdk")
    };
    disk.hold_syncs(true);
    let answer = broker
        .client
        .call(&broker.addr, receive(("pollTime", "0")), TIMEOUT)
        .await;
    disk.hold_syncs(false);
    assert_eq!(
        RefusalKind::of(&answer.unwrap()),
        Some(RefusalKind::Unconfirmed)
    );
    let again = records(&broker.call(receive(LONG_POLL)).await);
    assert_eq!(again[0].reconsume_times(), 0);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_ordered_message_does_not_come_again_while_its_delivery_is_unconfirmed() {
    let (disk, mut time) = (SimulatedDisk::new(), Time::new());
    time.environment.disk = Arc::new(disk.clone());
    let settings = ["flushDiskType=SYNC_FLUSH", "syncFlushTimeout=3600000"];
    let broker = time.broker(&settings).await;
    broker.send("T", &[], "x").await;
    broker.register_consumer("G", "T", ("TAG", "*"), 1).await;
    broker.broker.settle().await;
    let receive = || pop("G", "T", &[("order", "true"), ("invisibleTime", "1000")]);
    disk.hold_syncs(true);
    let (first, others) = tokio::join!(broker.call(receive()), async {
        let has_begun = async || broker.broker.offsets.get("G", "T", 0).is_some();
        until_async("the first request is served", has_begun).await;
        let mut codes = Vec::new();
        for ms in [0, 2000] {
            time.manual.set_ms(time.start + ms);
            // A proxy's request is answered even while the disk hangs.
            let other = receive()
                .with_ext(SDK_PEER, "127.0.0.1:9")
                .with_ext(SDK_CLIENT, "sdk");
            codes.push(broker.call(other).await.code);
        }
        disk.hold_syncs(false);
        codes
    });
    assert_eq!(others, [POLLING_TIMEOUT; 2]);
    assert_eq!(records(&first)[0].reconsume_times(), 0);
    let again = records(&broker.call(receive()).await);
    assert_eq!(again[0].reconsume_times(), 1);
    broker.stop().await;
}
