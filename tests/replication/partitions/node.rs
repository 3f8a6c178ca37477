//! A name server or a broker on its host.

use std::path::PathBuf;

use minimq_testkit::{Keys, Program};

use super::network::{Network, address};

pub(super) struct Node {
    pub(super) program: Program,
    /// Its files and its output.
    pub(super) folder: PathBuf,
}

impl Node {
    pub(super) fn start(
        network: &Network,
        host: usize,
        program: &str,
        folder: PathBuf,
        keys: Keys,
    ) -> Self {
        std::fs::create_dir_all(&folder).unwrap();
        let keys = keys.set("bindAddress", address(host));
        let program = Program::spawn_in(keys.pass_to(network.command(host, program)), &folder);
        Self { program, folder }
    }

    /// Asserts that the process still runs, and that none of its threads has panicked.
    pub(super) fn check(&mut self) {
        let name = self.folder.display();
        assert!(self.program.is_running(), "{name} has ended by itself");
        assert!(
            !self.program.log().contains("panicked at"),
            "{name} panicked"
        );
    }
}
