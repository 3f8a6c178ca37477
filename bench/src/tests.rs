//! Every mode for a moment against a broker in this process, and against the yardstick, the server `append-echo`.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use clap::{Parser, ValueEnum};
use minimq_test_servers::LocalBroker;
use minimq_testkit::Keys;

use crate::access::Access;
use crate::bodies::Bodies;
use crate::echo::AppendEcho;
use crate::features::Trials;
use crate::interfaces::{Driver, Http, RustClient, Sqs};
use crate::measure::Report;
use crate::options::{Feature, Interface, Mode, Options};
use crate::{cold, e2e, pull, send};

/// Repeats a short run with a longer one if the machine was too busy for any answer.
fn run(line: &str) -> Report {
    let report = run_for(line, 0.2);
    match report.messages {
        0 => run_for(line, 10.0),
        _ => report,
    }
}

fn run_for(line: &str, seconds: f64) -> Report {
    let line = format!("minimq-bench {line} --warmup 0.05 --seconds {seconds}");
    let options = Options::try_parse_from(line.split(' ')).unwrap();
    let report = match options.mode {
        Mode::Send(load) => send::run(&load),
        Mode::Pull(load) => pull::run(&load),
        Mode::E2e(load) => e2e::run(&load),
        Mode::Cold(load) => cold::run(&load).map(|done| {
            assert_eq!(done.messages_read > 0, !load.alone);
            done.report
        }),
        _ => panic!("no load"),
    };
    report.unwrap()
}

fn assert_sound(line: &str, report: &Report) {
    assert!(report.messages > 0, "{line}: {report}");
    assert_eq!(report.failures, 0, "{line}: {report}");
    assert!(!report.latencies.is_empty(), "{line}: {report}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_with_a_window_stores_every_message_only_of_a_distinct_load() {
    use crate::dedup::{DEDUP_TOPIC, create_topic_with_window};

    let folder = minimq_common::temporary::TemporaryFolder::new().unwrap();
    let mut broker = LocalBroker::start(Keys::broker(folder.path())).await;
    create_topic_with_window(broker.addr()).unwrap();
    let sent_and_stored = async |more: &str| {
        let report = run(&format!(
            "send --addr {} --topic {DEDUP_TOPIC} --queues 1 --size 8{more}",
            broker.addr()
        ));
        broker.settle().await;
        (
            report.messages as i64,
            broker
                .state()
                .store
                .reader()
                .max_offset(DEDUP_TOPIC, 0)
                .get(),
        )
    };
    // Without `--distinct`, every message is a repeat of the first.
    assert_eq!(sent_and_stored("").await.1, 1);
    let (sent, stored) = sent_and_stored(" --distinct").await;
    assert!(stored > sent, "{stored} of {sent}");
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_mode_loads_a_broker() {
    let folder = minimq_common::temporary::TemporaryFolder::new().unwrap();
    let keys = Keys::broker(folder.path()).set("mappedFileSizeCommitLog", 32 << 20);
    let mut broker = LocalBroker::start(keys).await;
    let (addr, pid) = (broker.addr(), std::process::id());
    let store = folder.path().to_owned();
    let loading = tokio::task::spawn_blocking(move || {
        for headers in ["json", "rocketmq"] {
            for mode in [
                "send --connections 3 --in-flight 4 --size 100",
                "send --batch 8 --size 50 --topics 3 --topic Many",
                "send --rate 200",
                "send --account BenchAccount bench-secret --size 20000",
                "e2e --rate 200 --queues 2 --topic Timed --delay-ms 20",
                "e2e --rate 200 --queues 2 --topic Waiting",
            ] {
                let line = format!("{mode} --addr {addr} --pid {pid} --headers {headers}");
                let report = run(&line);
                assert_sound(&line, &report);
                assert!(report.server.unwrap().memory.rss_anon > 0);
            }
        }
        for alone in ["", " --alone"] {
            let line = format!(
                "cold --rate 500 --prefill 1000 --queues 2 --addr {addr} --topic Old --store {}{alone}",
                store.display()
            );
            assert_sound(&line, &run(&line));
        }
        let line = format!(
            "pull --prefill 500 --queues 4 --addr {addr} --topic Filled --size 200 --batch 4"
        );
        assert_sound(&line, &run(&line));
    });
    loading.await.unwrap();
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn signed_requests_load_a_broker_that_enforces_tls_and_accounts() {
    let folder = minimq_common::temporary::TemporaryFolder::new().unwrap();
    let accounts = folder.path().join("plain_acl.yml");
    let text =
        "accounts:\n  - accessKey: BenchAccount\n    secretKey: bench-secret\n    admin: true\n";
    std::fs::write(&accounts, text).unwrap();
    let pem = folder.path().join("own.pem");
    let own = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    std::fs::write(&pem, own.cert.pem() + &own.signing_key.serialize_pem()).unwrap();
    let keys = Keys::broker(&folder.path().join("store"))
        .with(["tls.server.mode=enforcing", "aclEnable=true"])
        .set("tls.server.certPath", pem.display())
        .set("tls.server.keyPath", pem.display())
        .set("aclFile", accounts.display());
    let mut broker = LocalBroker::start(keys).await;
    let addr = broker.addr();
    let loading = tokio::task::spawn_blocking(move || {
        for mode in [
            "send",
            "send --size 20000",
            "pull --prefill 0",
            "e2e --rate 200 --queues 2 --topic Waiting",
        ] {
            let line = format!(
                "{mode} --tls-ca {} --account BenchAccount bench-secret --addr {addr}",
                pem.display()
            );
            assert_sound(&line, &run(&line));
        }
    });
    loading.await.unwrap();
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_load_whose_requests_are_refused_fails() {
    let folder = tempfile::tempdir().unwrap();
    let mut broker =
        LocalBroker::start(Keys::broker(folder.path()).set("maxMessageSize", 4096)).await;
    let line = format!("send --size 5000 --rate 100 --addr {}", broker.addr());
    let loading = tokio::task::spawn_blocking(move || {
        minimq_testkit::wait::until("a refusal within the run", || {
            let error = run_for(&line, 0.2).print_and_check(true).unwrap_err();
            error.to_string().contains("of the requests failed")
        })
    });
    loading.await.unwrap();
    broker.stop().await;
}

#[test]
fn the_yardstick_takes_the_same_loads() {
    let folder = minimq_common::temporary::TemporaryFolder::new().unwrap();
    for option in ["", " --fdatasync"] {
        let line = format!(
            "minimq-bench append-echo --listen 127.0.0.1:0 --file {}{option}",
            folder.path().join("bodies").display()
        );
        let Mode::AppendEcho(options) = Options::try_parse_from(line.split(' ')).unwrap().mode
        else {
            panic!("not the yardstick");
        };
        let server = AppendEcho::bind(&options).unwrap();
        let addr = server.address();
        let stop = Arc::new(AtomicBool::new(false));
        let stopping = stop.clone();
        let serving = std::thread::spawn(move || server.run(&stopping));
        for mode in [
            "send --connections 3 --in-flight 4",
            "send --batch 8 --headers rocketmq",
            "pull --prefill 100",
            "pull --prefill 0 --headers rocketmq --connections 2",
        ] {
            let line = format!("{mode} --addr {addr}");
            assert_sound(&line, &run(&line));
        }
        stop.store(true, Ordering::Relaxed);
        serving.join().unwrap().unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_features_work_through_the_crate_and_the_proxy() {
    let folder = tempfile::tempdir().unwrap();
    let name_server = minimq_test_servers::name_server(&Keys::name_server(folder.path()));
    let named = |keys: Keys| keys.set("namesrvAddr", name_server.local_addr());
    let mut broker = LocalBroker::start(
        named(Keys::broker(&folder.path().join("store"))).set("brokerName", "broker-a"),
    )
    .await;
    let proxy = minimq_proxy::Proxy::start(&named(Keys::proxy()).config()).unwrap();
    let system = crate::proxy::System {
        proxy: proxy.local_addr(),
        broker: broker.addr(),
        pid: std::process::id(),
    };
    // No process is measured, because a trial first waits until its servers are idle, and other tests run in this one.
    let access = Access {
        name_server: name_server.local_addr(),
        proxy: proxy.local_addr(),
        login: None,
        pids: Vec::new(),
    };
    let loading = tokio::task::spawn_blocking(move || {
        system.create_topic().unwrap();
        system.cpu_of_sends(80).unwrap();
        run_features(&access);
    });
    loading.await.unwrap();
    proxy.stop().await;
    broker.stop().await;
}

/// A trial fails unless its messages arrive. Filters are left out, because only `mqadmin` attaches them.
fn run_features(access: &Access) {
    let mut trials = Trials::new(access, Path::new("unused")).unwrap();
    let [noise, text] =
        ["noise:2000", "json:2000"].map(|kind| Bodies::new(kind.parse().unwrap()).unwrap());
    let drivers: [(Interface, &mut dyn Driver, &Bodies); 3] = [
        (
            Interface::Crate,
            &mut RustClient::connect(access).unwrap(),
            &noise,
        ),
        (Interface::Http, &mut Http(access.clone()), &noise),
        (Interface::Sqs, &mut Sqs(access.clone()), &text),
    ];
    for (interface, driver, bodies) in drivers {
        for &feature in Feature::value_variants() {
            if interface.has(feature, bodies.kind) && feature != Feature::Filter {
                let outcome = trials.run(driver, feature, bodies, Duration::from_millis(5));
                outcome
                    .unwrap_or_else(|error| panic!("{feature:?} through {interface:?}: {error:#}"));
            }
        }
    }
}
