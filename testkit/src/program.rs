//! Runs a program as a child process that a test can stop, kill and restart.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use crate::wait::Within;

/// Generous, because recovery and elections are slow on a busy machine.
const OUTPUT_TIMEOUT: Within = Within::seconds(40);
const EXIT_TIMEOUT: Within = Within::seconds(30);
const SHORT_LEASE_VARIABLE: &str = "MINIMQ_TEST_SHORT_LEASE_MS";
/// Beside other tests, a master would sometimes miss its lease of 1 s, and be replaced without cause.
const SHARED_SHORT_LEASE_MS: &str = "3000";
/// How many of the last log lines are printed when the test fails.
const SHOWN_LINES: usize = 60;

/// A child process, killed on drop. Its output goes to files, so it never blocks on a pipe.
pub struct Program {
    /// The address in the server's startup message. Empty until `wait_until_ready` has returned.
    pub address: String,
    command: Command,
    child: Child,
    stdout: PathBuf,
    stderr: PathBuf,
    /// The offset in the standard output at which the latest start's output begins.
    output_start: usize,
    _folder: Option<TempDir>,
}

impl Program {
    /// Starts a mini-MQ server, and waits until it is ready.
    pub fn start(command: Command) -> Self {
        let mut program = Self::spawn(command);
        program.wait_until_ready();
        program
    }

    /// Starts any program, and returns at once.
    pub fn spawn(command: Command) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let mut program = Self::spawn_in(command, folder.path());
        program._folder = Some(folder);
        program
    }

    /// As [`spawn`](Self::spawn), with the files `stdout.log` and `stderr.log` in this folder.
    pub fn spawn_in(mut command: Command, folder: &Path) -> Self {
        crate::turn::take();
        if !crate::turn::is_alone() {
            command.env(SHORT_LEASE_VARIABLE, SHARED_SHORT_LEASE_MS);
        }
        let (stdout, stderr) = (folder.join("stdout.log"), folder.join("stderr.log"));
        command
            .stdin(Stdio::null())
            .stdout(File::create(&stdout).unwrap())
            .stderr(File::create(&stderr).unwrap());
        Self {
            address: String::new(),
            child: spawn(&mut command),
            command,
            stdout,
            stderr,
            output_start: 0,
            _folder: None,
        }
    }

    /// Waits for the server's startup message, and returns the address in it.
    pub fn wait_until_ready(&mut self) -> &str {
        let line = self.wait_for_line("boot success");
        let mut tokens = line.split([' ', ']']);
        let address = tokens.find(|word| {
            let port = word.rsplit_once(':').map(|(_, port)| port.parse::<u16>());
            matches!(port, Some(Ok(_)))
        });
        self.address = address.expect("an address in the start message").to_owned();
        &self.address
    }

    /// Waits for a line that contains `text` in the standard output since the latest start, and returns it. Panics at
    /// once if the process exits without printing one.
    pub fn wait_for_line(&mut self, text: &str) -> String {
        OUTPUT_TIMEOUT.until(text, || {
            // Check this before reading, so that a line printed just before the exit is not missed.
            let was_running = self.is_running();
            let output = self.output();
            let mut lines = output[self.output_start..].split_inclusive('\n');
            let line = lines.find(|line| line.ends_with('\n') && line.contains(text));
            assert!(line.is_some() || was_running, "it ended before \"{text}\"");
            line.map(|line| line.trim_end().to_owned())
        })
    }

    /// Waits until the standard output or standard error contains `text`.
    #[track_caller]
    pub fn wait_for_output(&self, text: &str) {
        OUTPUT_TIMEOUT.until(text, || {
            self.log().contains(text) || self.output().contains(text)
        });
    }

    /// The standard output so far, across restarts.
    pub fn output(&self) -> String {
        read_text(&self.stdout)
    }

    /// The standard error so far, across restarts.
    pub fn log(&self) -> String {
        read_text(&self.stderr)
    }

    /// The process id.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Whether the process is still running.
    pub fn is_running(&mut self) -> bool {
        self.child.try_wait().unwrap().is_none()
    }

    /// Sends a signal and returns at once.
    pub fn signal(&mut self, signal: Signal) {
        // The id of an exited process may have been reused.
        assert!(self.is_running(), "it ended before the signal");
        kill_process(Pid::from_child(&self.child), signal).unwrap();
    }

    /// Waits until the process exits.
    pub fn wait(&mut self) -> ExitStatus {
        EXIT_TIMEOUT.until("the program ends", || self.child.try_wait().unwrap())
    }

    /// Sends a signal, and waits until the process has ended.
    pub fn end(&mut self, signal: Signal) -> ExitStatus {
        self.signal(signal);
        self.wait()
    }

    /// Stops the process with SIGTERM, and asserts that it exits with status 0.
    pub fn stop(&mut self) {
        let status = self.end(Signal::TERM);
        assert!(status.success(), "it did not stop cleanly: {status}");
    }

    /// Kills the process with SIGKILL, and waits until it has exited.
    pub fn kill(&mut self) {
        self.end(Signal::KILL);
    }

    /// Waits until the process has exited, and runs the same command again. Does not wait for the startup message.
    pub fn spawn_again(&mut self) {
        self.wait();
        self.output_start = self.output().len();
        self.child = spawn(&mut self.command);
    }

    /// Like [`spawn_again`](Self::spawn_again), but waits until the server is ready.
    pub fn start_again(&mut self) {
        self.spawn_again();
        self.wait_until_ready();
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            let log = self.log();
            let lines: Vec<&str> = log.lines().collect();
            let last = lines[lines.len().saturating_sub(SHOWN_LINES)..].join("\n");
            println!("{:?}\n{}{last}", self.command, self.output());
        }
    }
}

fn spawn(command: &mut Command) -> Child {
    let child = command.spawn();
    child.unwrap_or_else(|error| panic!("{command:?}: {error}"))
}

fn read_text(file: &Path) -> String {
    String::from_utf8_lossy(&std::fs::read(file).unwrap_or_default()).into_owned()
}
