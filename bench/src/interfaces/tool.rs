//! Drives `mqadmin` through pipes, as a shell does. The tool chooses how many sends it has in flight, and puts all
//! ordered ones into one message group.

use std::io::{BufReader, BufWriter, Read, Write};
use std::path::PathBuf;
use std::process::{Child, Stdio};
use std::sync::Arc;

use anyhow::{Context, ensure};
use rustix::process::{Pid, WaitId, WaitIdOptions, waitid};

use super::task::{Driver, TIMEOUT, TIMER_DELAY, Task};
use crate::access::Access;
use crate::measure::Report;
use crate::options::Feature;

const PIPE_BYTES: usize = 1 << 16;

pub(crate) struct Tool {
    pub(crate) programs: PathBuf,
    pub(crate) access: Access,
}

impl Tool {
    fn spawn(&self, words: &[&str]) -> anyhow::Result<Child> {
        let mut command = self.access.mqadmin(&self.programs, words);
        command.args(["--timeout", &format!("{}s", TIMEOUT.as_secs())]);
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        command
            .spawn()
            .context("cannot start mqadmin: check --programs")
    }
}

impl Driver for Tool {
    fn send(&mut self, task: &Arc<Task>) -> anyhow::Result<Report> {
        let delay = format!("{}ms", TIMER_DELAY.as_millis());
        let option: &[&str] = match task.feature {
            Feature::OrderedSend => &["--message-group", "customer-0"],
            Feature::Timer => &["--after", &delay],
            _ => &[],
        };
        let mut tool = self.spawn(&[&["topic", "produce", &task.topic], option].concat())?;
        let mut input =
            BufWriter::with_capacity(PIPE_BYTES, tool.stdin.take().context("no input")?);
        let mut output = tool.stdout.take().context("no output")?;
        std::thread::spawn(move || std::io::copy(&mut output, &mut std::io::sink()));
        let pid = Pid::from_child(&tool);
        let report = task.measure_sends(tool.id(), move || {
            while let Some(number) = task.claim(1) {
                input.write_all(&task.bodies.get(number))?;
                input.write_all(b"\n")?;
            }
            drop(input.into_inner()?);
            // Leaves the process in the system's table, where its CPU time is read.
            waitid(
                WaitId::Pid(pid),
                WaitIdOptions::EXITED | WaitIdOptions::NOWAIT,
            )?;
            Ok(())
        });
        let ended = tool.wait_with_output()?;
        ensure!(
            ended.status.success(),
            "{}",
            String::from_utf8_lossy(&ended.stderr)
        );
        report
    }

    fn consume(&mut self, task: &Arc<Task>) -> anyhow::Result<Report> {
        let words = [
            "topic",
            "topic",
            "consume",
            &task.topic,
            "-g",
            &task.group,
            "--each",
            "body",
            "--idle",
            "0",
        ];
        let mut tool = self.spawn(&words)?;
        let mut output =
            BufReader::with_capacity(PIPE_BYTES, tool.stdout.take().context("no output")?);
        let (mut errors, task_of_reader) = (tool.stderr.take().context("no output")?, task.clone());
        std::thread::spawn(move || {
            let bytes = task_of_reader.bodies.kind.bytes;
            let mut line = vec![0; bytes + 1];
            while output.read_exact(&mut line).is_ok() {
                task_of_reader.record(&line[..bytes]);
            }
            let reason = std::io::read_to_string(&mut errors).unwrap_or_default();
            task_of_reader.fail(format_args!("mqadmin has ended: {reason}"));
        });
        let report = task.measure_consumer(tool.id());
        tool.kill()?;
        tool.wait()?;
        report
    }
}
