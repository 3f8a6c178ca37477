//! No program panics because nobody reads what it prints, as after `2>&1 | head -1`.

use std::process::Command;

#[test]
fn a_program_without_a_reader_ends_with_its_usual_status() {
    for (program, arguments, status) in [
        (env!("CARGO_BIN_EXE_mqadmin"), "topic list -n no-port", 1),
        (env!("CARGO_BIN_EXE_minimq"), "--set no-value", 1),
        (env!("CARGO_BIN_EXE_mqnamesrv"), "-c missing.conf", 1),
        (env!("CARGO_BIN_EXE_mqnamesrv"), "-t", 0),
        (env!("CARGO_BIN_EXE_mqbroker"), "--help-keys", 0),
    ] {
        let home = tempfile::tempdir().unwrap();
        let (_, without_reader) = std::io::pipe().unwrap();
        let ended = Command::new(program)
            .args(arguments.split(' '))
            .env_clear()
            .env("HOME", home.path())
            .current_dir(home.path())
            .stdout(without_reader.try_clone().unwrap())
            .stderr(without_reader)
            .status();
        assert_eq!(ended.unwrap().code(), Some(status), "{program} {arguments}");
    }
}

#[cfg(target_os = "linux")]
#[test]
fn a_result_that_cannot_be_written_is_an_error() {
    for (program, argument) in [
        (env!("CARGO_BIN_EXE_mqnamesrv"), "-p"),
        (env!("CARGO_BIN_EXE_mqbroker"), "--help-keys"),
    ] {
        let full_disk = std::fs::File::options()
            .write(true)
            .open("/dev/full")
            .unwrap();
        let ended = Command::new(program)
            .arg(argument)
            .stdout(full_disk)
            .output()
            .unwrap();
        let said = String::from_utf8_lossy(&ended.stderr);
        assert!(
            !ended.status.success() && said.contains("cannot write the output"),
            "{program}: {said}"
        );
    }
}
