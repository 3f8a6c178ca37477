//! Libraries for `LD_PRELOAD`, with which tests give a program a faulty machine.

use std::path::{Path, PathBuf};
use std::process::Command;

pub(crate) fn compile(folder: &Path, source: &str) -> PathBuf {
    std::fs::write(folder.join("faults.c"), source).unwrap();
    let mut cc = Command::new("cc");
    cc.args("-w -shared -fPIC -o faults.so faults.c -ldl".split(' '));
    assert!(cc.current_dir(folder).status().unwrap().success());
    folder.join("faults.so")
}
