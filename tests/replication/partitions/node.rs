//! A name server or a broker on its host, as a process that is ended and started again.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use rustix::process::{Pid, Signal, kill_process};

use super::network::{Network, address};
use crate::until;

pub(super) struct Node {
    command: Command,
    process: Option<Child>,
    /// Its files.
    pub(super) folder: PathBuf,
}

impl Node {
    /// A program on a host, with these settings.
    pub(super) fn start(
        network: &Network,
        host: usize,
        program: &str,
        folder: PathBuf,
        settings: &[String],
    ) -> Self {
        std::fs::create_dir_all(&folder).unwrap();
        let log = File::create(folder.join("output")).unwrap();
        let mut command = network.command(host, program);
        command
            .env_remove("MINIMQ_NAMESRV_ADDR")
            .args(["--set", &format!("bindAddress={}", address(host))])
            .args(settings.iter().flat_map(|setting| ["--set", setting]))
            .stdout(log.try_clone().unwrap())
            .stderr(log);
        let mut node = Self {
            command,
            process: None,
            folder,
        };
        node.start_again();
        node
    }

    pub(super) fn signal(&self, signal: Signal) {
        let process = self.process.as_ref().unwrap();
        kill_process(Pid::from_child(process), signal).unwrap();
    }

    /// Starts it when its last process has ended.
    pub(super) fn start_again(&mut self) {
        let name = self.folder.display();
        if let Some(mut last) = self.process.take() {
            until(&format!("the end of {name}"), || {
                last.try_wait().unwrap().is_some()
            });
        }
        self.process = Some(self.command.spawn().unwrap());
    }

    /// Fails if it has ended by itself, or a part of it has.
    pub(super) fn check(&mut self) {
        let name = self.folder.display();
        let ended = self.process.as_mut().unwrap().try_wait().unwrap();
        assert_eq!(ended, None, "{name} has ended by itself");
        let output = text(&self.folder.join("output"));
        assert!(!output.contains("panicked at"), "{name} panicked");
    }
}

fn text(file: &Path) -> String {
    String::from_utf8_lossy(&std::fs::read(file).unwrap()).into_owned()
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some(process) = &mut self.process {
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}
