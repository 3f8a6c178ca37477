//! A cluster that all running tests share, and functions that run the tool with it.

use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex, Weak};

use minimq::Cluster;
use minimq_testkit::turn;
use minimq_testkit::wait::Within;
use serde_json::Value;

use super::json_shapes::{Seen, Shapes, command_name};

pub(crate) const WAIT: Within = Within::seconds(60);

/// The exit statuses of the tool.
pub(crate) mod exit {
    pub(crate) const USAGE: i32 = 1;
    pub(crate) const UNREACHED: i32 = 2;
    pub(crate) const REFUSED: i32 = 3;
    pub(crate) const INCOMPLETE: i32 = 4;
    pub(crate) const NOT_FOUND: i32 = 5;
}

#[derive(Debug)]
pub(crate) struct Run {
    pub(crate) status: i32,
    pub(crate) out: String,
    pub(crate) err: String,
}

/// A cluster to run the tool with. The shared one has two brokers and two filter servers.
pub(crate) struct Lab {
    pub(crate) cluster: Cluster,
}

static SHARED: Mutex<Weak<Lab>> = Mutex::new(Weak::new());

/// The tool, without the environment variables that it would read.
pub(crate) fn tool() -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_mqadmin"));
    for name in [
        "NAMESRV_ADDR",
        "ROCKETMQ_HOME",
        "MINIMQ_ACCESS_KEY",
        "MINIMQ_SECRET_KEY",
        "MINIMQ_SECURITY_TOKEN",
        "CARGO_TARGET_DIR",
    ] {
        command.env_remove(name);
    }
    // Hides the contexts of whoever runs the tests.
    command.env("XDG_CONFIG_HOME", "/dev/null");
    // Each run lists the time zones in `TZDIR`, and the whole folder would take a tenth of its time. The tool has its
    // own copy of the other zones.
    command.env("TZDIR", "/usr/share/zoneinfo/Arctic");
    command.env("TZ", "UTC0").stdin(Stdio::null());
    command
}

pub(crate) fn finish(command: &mut Command) -> Run {
    let output = command.output().unwrap();
    Run {
        status: output.status.code().unwrap_or(-1),
        out: String::from_utf8(output.stdout).unwrap(),
        err: String::from_utf8(output.stderr).unwrap(),
    }
}

/// Runs the tool with only these arguments.
pub(crate) fn bare(line: &str) -> Run {
    finish(tool().args(line.split_whitespace()))
}

pub(crate) fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .unwrap()
}

impl Lab {
    /// The shared cluster, or a new one if no test uses it.
    pub(crate) fn shared() -> Arc<Self> {
        // A test holds the cluster before it waits for its turn, so the cluster keeps running between tests.
        let lab = Self::running_or_new();
        turn::take();
        lab
    }

    /// Must not wait for a turn while it holds the lock, because the tests that have one may be waiting for the lock.
    fn running_or_new() -> Arc<Self> {
        let mut shared = SHARED
            .lock()
            .unwrap_or_else(|poisoned| poisoned.into_inner());
        if let Some(lab) = shared.upgrade() {
            return lab;
        }
        let builder = minimq::Cluster::builder()
            .brokers(2)
            .set("enablePropertyFilter", "true");
        let cluster = runtime().block_on(builder.start()).unwrap();
        let lab = Arc::new(Self { cluster });
        *shared = Arc::downgrade(&lab);
        lab
    }

    /// Starts a separate cluster with these broker keys.
    pub(crate) fn start(settings: &[(&str, &str)], brokers: usize) -> Self {
        let mut builder = crate::cluster_builder().brokers(brokers);
        for (key, value) in settings {
            builder = builder.set(key, value);
        }
        let cluster = runtime().block_on(builder.start()).unwrap();
        Self { cluster }
    }

    pub(crate) fn name_server(&self) -> &str {
        self.cluster.name_server()
    }

    pub(crate) fn broker(&self, index: usize) -> &str {
        self.cluster.brokers().get(index).unwrap()
    }

    /// Runs the tool with these arguments and this cluster's name server, in the test's process. The snapshots run
    /// each command as a program.
    pub(crate) fn run(&self, words: &[&str]) -> Run {
        let name_server = ["-n", self.name_server()];
        let words = words.iter().chain(&name_server);
        let (status, captured) =
            minimq_mqadmin::run_captured(&Vec::from_iter(words.map(|word| (*word).to_owned())));
        Run {
            status: status.into(),
            out: String::from_utf8(captured.output).unwrap(),
            err: captured.error,
        }
    }

    /// The same for a command line, which is split at spaces.
    pub(crate) fn line(&self, line: &str) -> Run {
        self.run(&line.split_whitespace().collect::<Vec<_>>())
    }

    /// Runs a command line as a program of its own.
    pub(crate) fn program(&self, line: &str) -> Run {
        finish(
            tool()
                .args(line.split_whitespace())
                .args(["-n", self.name_server()]),
        )
    }

    /// Runs a command that must succeed, and returns its text output.
    pub(crate) fn ok(&self, line: &str) -> String {
        let run = self.line(line);
        assert_eq!((run.status, run.err.as_str()), (0, ""), "{line}: {run:?}");
        assert!(
            run.out.is_empty() || run.out.ends_with('\n'),
            "{line}: {run:?}"
        );
        run.out
    }

    /// Runs a command that must succeed, and returns its JSON.
    pub(crate) fn json(&self, line: &str) -> Value {
        let words: Vec<&str> = line
            .split_whitespace()
            .chain(["--output", "json"])
            .collect();
        let run = self.run(&words);
        assert_eq!((run.status, run.err.as_str()), (0, ""), "{line}: {run:?}");
        Shapes::documented().check(&command_name(&words), &run.out, &mut Seen::new());
        serde_json::from_str(&run.out).unwrap_or_else(|error| panic!("{line}: {error}: {run:?}"))
    }

    /// The same for a noun and a verb, without checking the shape.
    pub(crate) fn verb_json(&self, line: &str) -> Value {
        serde_json::from_str(&self.ok(&format!("{line} --json"))).unwrap()
    }

    /// Runs a command that must fail with this status, and returns its error message. Standard output must be empty.
    pub(crate) fn fails(&self, line: &str, status: i32) -> String {
        let run = self.line(line);
        assert_eq!(run.status, status, "{line}: {run:?}");
        assert_eq!(run.out, "", "{line}: {run:?}");
        for trace in ["panicked", "RUST_BACKTRACE", "\tat "] {
            assert!(!run.err.contains(trace), "{line}: {run:?}");
        }
        run.err
    }

    /// Creates a topic at all brokers, and waits until the name server knows it.
    pub(crate) fn topic(&self, name: &str, queues: u32) {
        self.ok(&format!(
            "updateTopic -c DefaultCluster -t {name} -r {queues} -w {queues}"
        ));
        WAIT.until("the route of a new topic", || {
            let run = self.line(&format!("topicRoute -t {name} --output json"));
            let route: Value = serde_json::from_str(&run.out).ok()?;
            (route["queueDatas"].as_array()?.len() == self.cluster.brokers().len()).then_some(())
        });
    }

    /// Sends one message, with the further options in `rest`. Returns its unique id.
    pub(crate) fn send(&self, topic: &str, body: &str, rest: &str) -> String {
        let sent = self.json(&format!("sendMessage -t {topic} -p {body} {rest}"));
        assert_eq!(sent["status"], "SEND_OK");
        sent["id"].as_str().unwrap().to_owned()
    }
}

impl Lab {
    /// Waits until the topic has this many messages.
    pub(crate) fn stored(&self, topic: &str, count: i64) {
        WAIT.until("the messages in their queues", || {
            let run = self.line(&format!("topicStatus -t {topic} --output json"));
            let queues: Value = serde_json::from_str(&run.out).ok()?;
            let ends = queues
                .as_array()?
                .iter()
                .map(|queue| queue["maxOffset"].as_i64());
            (ends.sum::<Option<i64>>()? == count).then_some(())
        });
    }
}

/// The rows of a table, split into words, without the headings.
pub(crate) fn rows(text: &str) -> Vec<Vec<&str>> {
    text.lines()
        .filter(|line| !line.starts_with('#') && !line.is_empty())
        .map(|line| line.split_whitespace().collect())
        .collect()
}

/// Registers a broker that does not run.
pub(crate) fn register_ghost(lab: &Lab, name: &str, addr: &str) {
    register_ghost_in(lab, "DefaultCluster", name, addr);
}

pub(crate) fn register_ghost_in(lab: &Lab, cluster: &str, name: &str, addr: &str) {
    use minimq_protocol::body::RegisterBrokerBody;
    use minimq_protocol::code::{request, response};
    use minimq_protocol::header::RegisterBrokerRequest;
    let header = RegisterBrokerRequest {
        broker_name: name,
        broker_addr: addr,
        cluster_name: cluster,
        ..RegisterBrokerRequest::default()
    };
    let request = minimq_protocol::Command::request_with(request::REGISTER_BROKER, &header)
        .with_body(RegisterBrokerBody::default().to_wire());
    let runtime = runtime();
    let answer = runtime.block_on(async {
        let client =
            minimq_remoting::Client::new(minimq_remoting::ClientConfig::default()).unwrap();
        let answer = client
            .call(lab.name_server(), request, WAIT.0)
            .await
            .unwrap();
        // The registration lasts as long as its connection, which stays open until the process ends.
        std::mem::forget(client);
        answer
    });
    std::mem::forget(runtime);
    assert_eq!(answer.code, response::SUCCESS, "{}", answer.remark());
}

/// Stores an offset of a group in queue 0 of `broker-a`.
pub(crate) fn commit(lab: &Lab, group: &str, topic: &str, offset: i64) {
    runtime().block_on(async {
        let client = minimq_client::Client::connect(lab.name_server())
            .await
            .unwrap();
        let queue = minimq_client::MessageQueue::new(topic, "broker-a", 0);
        client
            .admin()
            .set_consumer_offset(lab.broker(0), group, &queue, offset)
            .await
            .unwrap();
        client.shutdown().await;
    });
}
