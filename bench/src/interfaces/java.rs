//! Drives RocketMQ's Java clients. One JVM performs all tasks of a client, so that its code stays compiled.
//! `compare/Features.java` is the other side, and describes the lines that the two exchange.

use std::fs::File;
use std::io::{BufRead, BufReader, Lines, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::sync::Arc;

use anyhow::{Context, bail};

use super::task::{Driver, TIMER_DELAY, Task};
use crate::access::{Access, run_to_end};
use crate::measure::Report;
use crate::options::{Feature, FeaturesOptions, name_of};

#[derive(Clone, Copy)]
pub(crate) enum JavaClient {
    Classic,
    Grpc,
}

impl JavaClient {
    fn main_class(self) -> &'static str {
        match self {
            Self::Classic => "ClassicFeatures",
            Self::Grpc => "GrpcFeatures",
        }
    }

    /// Downloads the jars, unless `compare/replicas.py` or an earlier run has. Returns their class path.
    fn install(self, options: &FeaturesOptions) -> anyhow::Result<String> {
        let name = match self {
            Self::Classic => "rocketmq",
            Self::Grpc => "grpc-sdk",
        };
        let jars = options
            .launch
            .programs
            .canonicalize()?
            .with_file_name("compare")
            .join(name);
        if !jars.exists() {
            let mut maven = Command::new("mvn");
            maven.args(["-q", "-B", "dependency:copy-dependencies", "-f"]);
            maven.arg(options.java_sources.join(name).with_extension("xml"));
            run_to_end(maven.arg(format!("-DoutputDirectory={}", jars.display())))?;
        }
        Ok(format!("{}/*", jars.display()))
    }
}

pub(crate) struct Java {
    client: JavaClient,
    jvm: Child,
    input: ChildStdin,
    answers: Answers,
    folder: PathBuf,
    programs: PathBuf,
    access: Access,
}

impl Java {
    /// `folder` gets the classes, the bodies and the client's logs.
    pub(crate) fn start(
        client: JavaClient,
        options: &FeaturesOptions,
        access: &Access,
        folder: &Path,
    ) -> anyhow::Result<Self> {
        let (jars, folder) = (client.install(options)?, folder.join(client.main_class()));
        let mut javac = Command::new("javac");
        javac.args(["-proc:none", "-cp", &jars, "-d"]).arg(&folder);
        javac.arg("-sourcepath").arg(&options.java_sources);
        run_to_end(
            javac.arg(
                options
                    .java_sources
                    .join(client.main_class())
                    .with_extension("java"),
            ),
        )?;

        let mut java = Command::new("java");
        java.args(["-Xmx2g", "-cp", &format!("{}:{jars}", folder.display())]);
        java.arg(format!("-Duser.home={}", folder.display()));
        if let Some(login) = &access.login {
            java.args([
                format!("-Duser={}", login.user),
                format!("-Dpassword={}", login.password),
            ]);
        }
        let address = match client {
            JavaClient::Classic => access.name_server,
            JavaClient::Grpc => access.proxy,
        };
        java.args([client.main_class(), &address.to_string()]);
        let log = folder.join("errors.log");
        java.stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(File::create(&log)?);
        let mut jvm = java.spawn().context("cannot start java")?;
        let lines = BufReader::new(jvm.stdout.take().context("no output")?).lines();
        Ok(Self {
            client,
            input: jvm.stdin.take().context("no input")?,
            jvm,
            answers: Answers { lines, log },
            folder,
            programs: options.launch.programs.clone(),
            access: access.clone(),
        })
    }

    /// These clients cannot ask for some features themselves.
    fn configure_group(&self, task: &Task) -> anyhow::Result<()> {
        let run = |words: &[&str]| run_to_end(&mut self.access.mqadmin(&self.programs, words));
        let group = &*task.group;
        match (self.client, task.feature) {
            (JavaClient::Classic, Feature::Receive) => {
                run(&["group", "create", group])?;
                run(&["group", "mode", group, "-t", &task.topic, "--mode", "pop"])
            }
            (JavaClient::Grpc, Feature::OrderedConsume) => run(&[
                "topic",
                "alter",
                &task.topic,
                "--set",
                "message.type=FIFO",
                "--yes",
            ]),
            (JavaClient::Grpc, Feature::DeadLetter) => {
                run(&["group", "create", group, "--retries", "0"])
            }
            _ => Ok(()),
        }
    }

    /// Returns when the client has started.
    fn begin(&mut self, task: &Task) -> anyhow::Result<()> {
        let Task {
            topic,
            group,
            senders,
            limit,
            bodies,
            ..
        } = task;
        let file = self.folder.join("bodies");
        std::fs::write(&file, &bodies.all)?;
        let (feature, bytes, file) = (name_of(&task.feature), bodies.kind.bytes, file.display());
        let (messages, millis, delay) = (
            limit.messages,
            limit.time.as_millis(),
            TIMER_DELAY.as_millis(),
        );
        writeln!(
            self.input,
            "{feature} {topic} {group} {senders} {messages} {millis} {delay} {bytes} {file}"
        )?;
        self.answers.count_until("ready", task)
    }
}

impl Driver for Java {
    fn send(&mut self, task: &Arc<Task>) -> anyhow::Result<Report> {
        self.begin(task)?;
        task.measure_sends(self.jvm.id(), || self.answers.count_until("done", task))
    }

    fn consume(&mut self, task: &Arc<Task>) -> anyhow::Result<Report> {
        self.configure_group(task)?;
        self.begin(task)?;
        std::thread::scope(|scope| {
            scope.spawn(|| {
                self.answers
                    .count_until("done", task)
                    .map_err(|error| task.fail(error))
            });
            let report = task.measure_consumer(self.jvm.id());
            let stopped = writeln!(self.input, "stop");
            report.and_then(|report| Ok(stopped.map(|()| report)?))
        })
    }

    fn pid(&self) -> Option<u32> {
        Some(self.jvm.id())
    }
}

impl Drop for Java {
    fn drop(&mut self) {
        let _ = self.jvm.kill();
        let _ = self.jvm.wait();
    }
}

struct Answers {
    lines: Lines<BufReader<ChildStdout>>,
    log: PathBuf,
}

impl Answers {
    fn count_until(&mut self, last_line: &str, task: &Task) -> anyhow::Result<()> {
        for line in &mut self.lines {
            match line?.as_str() {
                line if line == last_line => return Ok(()),
                // Other lines come from the client's logger.
                line => task.add(line.parse().unwrap_or(0)),
            }
        }
        bail!("Java has ended: {}", std::fs::read_to_string(&self.log)?)
    }
}
