//! A program as a child process, which a test stops, kills and starts again.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use crate::wait::Within;

/// Recovery and elections take their time on a busy machine.
const WAIT: Within = Within::seconds(40);
const END: Within = Within::seconds(30);
/// How many lines of its log a program shows when its test fails.
const SHOWN_LINES: usize = 60;

/// A running program. Its output goes to files, so it never blocks on a pipe. It is killed when this is dropped.
pub struct Program {
    /// The address in the start message of a role; empty until [`ready`](Self::ready) has seen one.
    pub address: String,
    command: Command,
    child: Child,
    stdout: PathBuf,
    stderr: PathBuf,
    /// The length of the output before the last start.
    earlier: usize,
    _folder: Option<TempDir>,
}

impl Program {
    /// Starts a role, and returns when it serves.
    pub fn start(command: Command) -> Self {
        let mut program = Self::spawn(command);
        program.ready();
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
            earlier: 0,
            _folder: None,
        }
    }

    /// Waits for the start message of a role, and returns the address in it.
    pub fn ready(&mut self) -> &str {
        let line = self.line("boot success");
        let mut words = line.split([' ', ']']);
        let address = words.find(|word| {
            let port = word.rsplit_once(':').map(|(_, port)| port.parse::<u16>());
            matches!(port, Some(Ok(_)))
        });
        self.address = address.expect("an address in the start message").to_owned();
        &self.address
    }

    /// Waits for a line with these words in the output of the last start, and returns it. Fails at once if the program has ended.
    pub fn line(&mut self, words: &str) -> String {
        WAIT.until(words, || {
            let was_running = self.is_running();
            let output = self.output();
            let mut lines = output[self.earlier..].split_inclusive('\n');
            let line = lines.find(|line| line.ends_with('\n') && line.contains(words));
            assert!(line.is_some() || was_running, "it ended before \"{words}\"");
            line.map(|line| line.trim_end().to_owned())
        })
    }

    /// Waits until the output or the log has these words.
    #[track_caller]
    pub fn says(&self, words: &str) {
        WAIT.until(words, || {
            self.log().contains(words) || self.output().contains(words)
        });
    }

    /// Its standard output so far, over all starts.
    pub fn output(&self) -> String {
        text(&self.stdout)
    }

    /// Its standard error so far, over all starts.
    pub fn log(&self) -> String {
        text(&self.stderr)
    }

    /// Its process id.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Whether its process has not ended.
    pub fn is_running(&mut self) -> bool {
        self.child.try_wait().unwrap().is_none()
    }

    /// Sends a signal and returns at once.
    pub fn signal(&mut self, signal: Signal) {
        // The id of a process that has ended may be another one's.
        assert!(self.is_running(), "it ended before the signal");
        kill_process(Pid::from_child(&self.child), signal).unwrap();
    }

    /// Waits until its process has ended.
    pub fn wait(&mut self) -> ExitStatus {
        END.until("the program ends", || self.child.try_wait().unwrap())
    }

    /// Sends a signal, and waits until the process has ended.
    pub fn end(&mut self, signal: Signal) -> ExitStatus {
        self.signal(signal);
        self.wait()
    }

    /// Ends it with SIGTERM, after which it must exit with status 0.
    pub fn stop(&mut self) {
        let status = self.end(Signal::TERM);
        assert!(status.success(), "it did not stop cleanly: {status}");
    }

    /// Ends it with SIGKILL.
    pub fn kill(&mut self) {
        self.end(Signal::KILL);
    }

    /// Runs the same command again when the last process has ended. Returns without waiting for the start message.
    pub fn spawn_again(&mut self) {
        self.wait();
        self.earlier = self.output().len();
        self.child = spawn(&mut self.command);
    }

    /// As [`spawn_again`](Self::spawn_again), and returns when the role serves.
    pub fn start_again(&mut self) {
        self.spawn_again();
        self.ready();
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

fn text(file: &Path) -> String {
    String::from_utf8_lossy(&std::fs::read(file).unwrap_or_default()).into_owned()
}
