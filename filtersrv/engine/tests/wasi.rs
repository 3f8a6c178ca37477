//! What modules of the Go compiler need: WASI that reveals nothing, and thousands of data segments.

use std::sync::Arc;

use minimq_filter_engine::{FilterContext, Observer, check_upload};

use crate::filters::message;
use crate::support::engine;

/// `$print` writes the bytes at an address to a file, and returns the error number.
fn module(parts: &str, code: &str) -> String {
    let imports = String::from_iter(
        [
            ("fd_write", "i32 i32 i32 i32"),
            ("poll_oneoff", "i32 i32 i32 i32"),
            ("clock_time_get", "i32 i64 i32"),
            ("random_get", "i32 i32"),
            ("environ_sizes_get", "i32 i32"),
            ("fd_prestat_get", "i32 i32"),
            ("sock_accept", "i32 i32 i32"),
        ]
        .map(|(name, types)| {
            format!(r#"(import "wasi_snapshot_preview1" "{name}" (func ${name} (param {types}) (result i32)))"#)
        }),
    );
    format!(
        r#"(module {imports} (import "wasi_snapshot_preview1" "proc_exit" (func $exit (param i32)))
          (memory (export "memory") 1) (func (export "minimq_filter_abi_1")) {parts}
          (func $print (param $file i32) (param $at i32) (param $length i32) (result i32)
            (i32.store (i32.const 60000) (local.get $at)) (i32.store (i32.const 60004) (local.get $length))
            (call $fd_write (local.get $file) (i32.const 60000) (i32.const 1) (i32.const 60008)))
          (func (export "filter") (result i32) {code}))"#
    )
}

fn call(function: &str, arguments: &[i32]) -> String {
    let arguments = String::from_iter(
        arguments
            .iter()
            .map(|value| format!(" (i32.const {value})")),
    );
    format!("(call ${function}{arguments})")
}

/// The result for one message, and the log lines.
fn run(parts: &str, code: &str) -> (Result<bool, String>, Vec<String>) {
    let filter = engine().compile(module(parts, code).as_bytes()).unwrap();
    let observer = Arc::new(Observer::default());
    let deployment = minimq_filter_engine::Deployment::new([].into()).observed_by(observer.clone());
    let mut instance = filter
        .instantiate(FilterContext::default(), Some(deployment.into()))
        .unwrap();
    let result = instance.batch().run(&message(&[], b"", 0));
    let lines = observer
        .take_lines()
        .into_iter()
        .map(|line| format!("{} {}", line.level, line.text));
    (
        result.map_err(|failure| failure.to_string()),
        lines.collect(),
    )
}

#[test]
fn a_filter_learns_nothing_about_its_machine() {
    const BAD_FILE: i32 = 8;
    const BAD_ADDRESS: i32 = 21;
    const UNTOUCHED: i64 = -1;
    let clock = "(call $clock_time_get (i32.const 0) (i64.const 0) (i32.const 0))";
    // `stored` is what the eight bytes at address 0 hold after the call. `poll_oneoff` clears only four of them.
    for (call, errno, stored) in [
        (clock.to_owned(), 0, 1_000_000_000),
        (call("random_get", &[0, 8]), 0, 0),
        (call("environ_sizes_get", &[0, 4]), 0, 0),
        (call("poll_oneoff", &[64, 128, 1, 0]), 0, UNTOUCHED << 32),
        (call("fd_prestat_get", &[3, 0]), BAD_FILE, UNTOUCHED),
        (call("sock_accept", &[3, 0, 0]), BAD_FILE, UNTOUCHED),
        (call("print", &[3, 0, 1]), BAD_FILE, UNTOUCHED),
        (call("print", &[1, 65_535, 2]), BAD_ADDRESS, UNTOUCHED),
        (
            call("fd_write", &[1, 0, i32::MIN, 0]),
            BAD_ADDRESS,
            UNTOUCHED,
        ),
        (call("random_get", &[0, -1]), BAD_ADDRESS, UNTOUCHED),
    ] {
        let code = format!(
            "(i64.store (i32.const 0) (i64.const {UNTOUCHED}))
             (i32.and (i32.eq {call} (i32.const {errno})) (i64.eq (i64.load (i32.const 0)) (i64.const {stored})))"
        );
        assert_eq!(run("", &code), (Ok(true), vec![]), "{call}");
    }
}

#[test]
fn printed_pieces_become_bounded_log_lines() {
    // File, address and length. Standard output is logged as INFO, and standard error as WARN. A line has 1024 bytes.
    let prints = [[1, 0, 2], [2, 8, 50_000], [1, 2, 5]].map(|piece| call("print", &piece));
    let (_, lines) = run(
        r#"(data (i32.const 0) "one\ntwo long")"#,
        &prints.join(" drop "),
    );
    assert_eq!(
        lines,
        ["INFO one", "INFO two", &format!("WARN {:1021}…", "long")]
    );
}

#[test]
fn an_exit_is_a_failure_with_the_text_of_the_panic() {
    for (printed, why) in [(0, "it exited with status 2"), (16, "panic: oh")] {
        let code = call("print", &[2, 0, printed]) + &call("exit", &[2]);
        let (result, _) = run(r#"(data (i32.const 0) "panic: oh\ntrace\n")"#, &code);
        assert_eq!(result, Err(format!("the filter aborted: {why}")));
    }
}

#[test]
fn a_program_is_refused_with_the_option_that_makes_a_library() {
    let program = module(r#"(func (export "_start"))"#, "i32.const 1");
    let refusal = check_upload(program.as_bytes()).unwrap_err();
    assert!(refusal.to_string().contains("-buildmode=c-shared"));
}

#[test]
fn many_data_segments_overwrite_each_other_in_their_order() {
    let segments =
        String::from_iter((1..=300).map(|at| format!(r#"(data (i32.const {at}) "ab")"#)));
    for last in [
        "",
        r#"(data "passive")"#,
        r#"(data (i32.const 65000) "far")"#,
    ] {
        let (_, lines) = run(&format!("{segments} {last}"), &call("print", &[1, 0, 302]));
        assert_eq!(lines, [format!("INFO  {}b", "a".repeat(300))]);
    }
}
