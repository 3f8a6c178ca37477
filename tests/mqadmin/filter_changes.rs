//! Deployed filters through change: modules that new filter servers must compile, and messages that meet a newer
//! filter.

use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use minimq_client::{Delivery, Filter, Outcome, StartFrom};
use minimq_protocol::Command;
use minimq_protocol::code::{request, response};
use minimq_protocol::filter::verdicts::STILL_COMPILING;
use minimq_protocol::header::JUDGES;
use minimq_remoting::{Answers, Client, ClientConfig, ServerRequests};
use parking_lot::Mutex;

use super::deployed_filters::DIVISIBLE;
use super::failing_consumer::dead_letters;
use super::filter_scene::{A, Scene};
use super::filters::modulo;
use super::support::WAIT;

/// A filter server that compiles for as long as the test wants.
#[derive(Default)]
struct FakeCompiler {
    is_busy: AtomicBool,
    modules: Mutex<Vec<Bytes>>,
}

impl ServerRequests for FakeCompiler {
    fn request(&self, request: Command, answers: &mut Answers<'_>) {
        self.modules.lock().push(request.body.clone());
        let code = if self.is_busy.load(Ordering::SeqCst) {
            STILL_COMPILING
        } else {
            response::SUCCESS
        };
        answers.answer(request.id(), Command::response_to(&request, code));
    }
}

impl FakeCompiler {
    fn register(self: &Arc<Self>, scene: &Scene, broker: &str) -> Client {
        scene.runtime.block_on(async {
            let client = Client::with_requests(ClientConfig::default(), self.clone()).unwrap();
            let register = Command::request(request::REGISTER_FILTER_SERVER)
                .with_ext("filterServerAddr", "127.0.0.1:1")
                .with_ext(JUDGES, "true");
            let answer = client.call(broker, register, WAIT.0).await.unwrap();
            assert_eq!(answer.code, response::SUCCESS);
            client
        })
    }

    fn has(&self, module: &str) -> bool {
        self.modules
            .lock()
            .iter()
            .any(|known| known == module.as_bytes())
    }
}

#[test]
fn the_filter_servers_of_a_slave_compile_the_attached_and_the_newest_module_ahead() {
    let scene = Scene::start(crate::cluster_builder().replicas(2));
    let slave = &scene.lab.cluster.slaves()[0];
    let [running, restarted] = [(); 2].map(|()| Arc::new(FakeCompiler::default()));
    let _running = running.register(&scene, slave);
    let [attached, unused, newest] = [2, 3, 4].map(|divisor| modulo(divisor, 0));
    for module in [&attached, &unused, &newest] {
        scene.deploy("f", module);
    }
    scene.lab.ok("filter attach f@1 -g G -t T");
    WAIT.until("the modules", || {
        running.has(&attached) && running.has(&newest)
    });
    let _restarted = restarted.register(&scene, slave);
    WAIT.until("the modules after a restart", || {
        restarted.has(&attached) && restarted.has(&newest)
    });
    assert!(!restarted.has(&unused));
}

#[test]
fn describing_a_group_says_that_its_module_is_being_compiled() {
    let scene = Scene::start(crate::cluster_builder());
    let lab = &scene.lab;
    let says_so = || lab.ok("group describe G").contains("still compiling f@1");
    lab.ok("group create G");
    scene.deploy("f", &modulo(2, 0));
    lab.ok("filter attach f -g G -t T");
    assert!(!says_so());
    let server = Arc::new(FakeCompiler {
        is_busy: true.into(),
        ..FakeCompiler::default()
    });
    let _client = server.register(&scene, lab.broker(0));
    assert!(says_so());
    WAIT.until("the module", || server.has(&modulo(2, 0)));
    assert_eq!(lab.json("filterAttachments")[0]["compiling"], true);
    server.is_busy.store(false, Ordering::SeqCst);
    WAIT.until("the end of the compilation", || !says_so());
}

/// The numbers of the messages that a handler has had.
#[derive(Clone, Default)]
struct Handled(Arc<Mutex<Vec<i64>>>);

impl Handled {
    fn record(&self, message: &Delivery) {
        self.0
            .lock()
            .push(message.property("SequenceId").unwrap().parse().unwrap());
    }

    fn count(&self, number: i64) -> usize {
        self.0.lock().iter().filter(|had| **had == number).count()
    }
}

#[test]
fn a_newer_filter_drops_no_retry_and_no_replayed_dead_letter() {
    let scene = Scene::start(crate::cluster_builder());
    let lab = &scene.lab;
    scene.deploy("even", &modulo(2, 0));
    scene.send(A, [1]);
    let consume = |group: &str, newer_filter: &str| {
        let handled = Handled::default();
        let (release, released) = tokio::sync::watch::channel(false);
        let recorder = handled.clone();
        let fail = move |message: Delivery| {
            recorder.record(&message);
            let mut released = released.clone();
            async move {
                released.wait_for(|is_released| *is_released).await.unwrap();
                Err::<(), _>(std::io::Error::other("busy"))
            }
        };
        let uploads = group == "uploading";
        let subscription = if uploads {
            Filter::wasm(modulo(2, 1))
        } else {
            Filter::all()
        };
        let builder = scene
            .client
            .push_consumer(group)
            .subscribe("T", subscription)
            .start_from(StartFrom::Beginning)
            .receiving(group.starts_with("receiving"))
            .max_retries(1);
        let consumer = if group.ends_with("ordered") {
            scene
                .runtime
                .block_on(builder.try_run_ordered(fail))
                .unwrap()
        } else {
            scene.runtime.block_on(builder.try_run(fail)).unwrap()
        };
        WAIT.until(&format!("an attempt of {group}"), || handled.count(1) == 1);
        lab.ok(&format!("filter attach {newer_filter} -g {group} -t T"));
        if uploads {
            let upload = consumer.subscribe("T", Filter::wasm(modulo(2, 0)));
            scene.runtime.block_on(upload).unwrap();
        }
        release.send_replace(true);
        dead_letters(lab, group, 1);
        assert_eq!(handled.count(1), 2, "{group}");
        lab.ok(&format!("dlq replay {group} --all"));
        WAIT.until(&format!("the replay for {group}"), || handled.count(1) > 2);
        scene.runtime.block_on(consumer.stop()).unwrap();
    };
    std::thread::scope(|scope| {
        for (group, newer_filter) in [
            ("pulling", "--where SequenceId>1"),
            ("pulling-ordered", "even"),
            ("receiving", "even"),
            ("receiving-ordered", "--where SequenceId>1"),
            ("uploading", "even"),
        ] {
            scope.spawn(move || consume(group, newer_filter));
        }
    });
}

#[test]
fn a_dead_letter_of_the_filter_is_filtered_again_until_a_handler_has_had_it() {
    let scene = Scene::start(crate::cluster_builder());
    let lab = &scene.lab;
    scene.send(A, [-1, -2]);
    scene.deploy("f", DIVISIBLE);
    lab.ok("filter attach f -g G -t T --param by=2 --param say=oh --on-error dead-letter");
    let handled = Handled::default();
    let recorder = handled.clone();
    let consumer = scene.client.push_consumer("G").subscribe("T", "*");
    let consumer = consumer
        .start_from(StartFrom::Beginning)
        .run(move |message| {
            recorder.record(&message);
            ready(Outcome::Reject)
        });
    let consumer = scene.runtime.block_on(consumer).unwrap();
    dead_letters(lab, "G", 2);
    // The first filter drops -1 and lets -2 reach the handler. The second would drop -2, but no longer applies to it.
    for (expression, attempts) in [("SequenceId=-2", 1), ("SequenceId=0", 2)] {
        lab.ok(&format!("filter attach --where {expression} -g G -t T"));
        lab.ok("dlq replay G --all");
        WAIT.until("the replay", || handled.count(-2) == attempts);
        dead_letters(lab, "G", 1);
    }
    assert_eq!(handled.count(-1), 0);
    scene.runtime.block_on(consumer.stop()).unwrap();
}
