//! Each mistake in a node's options or surroundings is named with its remedy.

use super::*;
use crate::replication::mistakes::faketime;

#[test]
fn wrong_options_are_refused_before_anything_is_written() {
    let machines = Machines::new(3);
    std::fs::write(
        machines.path("cut.key"),
        &std::fs::read(machines.path("cluster.key")).unwrap()[..400],
    )
    .unwrap();
    for (options, words) in [
        ("", ["minimq node key cluster.key", "--insecure"]),
        (
            "--key missing.key",
            ["cannot read the key missing.key", "Copy it"],
        ),
        (
            "--key cut.key",
            ["cut.key is no key", "Copy the whole file"],
        ),
        (
            "--key cluster.ca.pem",
            ["cluster.ca.pem is no key", "Copy the whole file"],
        ),
        (
            "--insecure --set flushDiskTyp=SYNC_FLUSH",
            ["no such key", "--help-keys"],
        ),
        (
            "--insecure --set namesrvAddr=a:1",
            ["derives this key", "--peers"],
        ),
        (
            "--key cluster.key --set tls.server.certPath=own.pem",
            ["derives this key", "--proxy-cert"],
        ),
        ("--insecure --apply missing.yml", ["--apply", "missing.yml"]),
        (
            "--insecure --host 127.0.0.2",
            ["does not name this machine", "Add it"],
        ),
    ] {
        assert_says(&machines.refusal(0, &[0, 1, 2], options), &words);
    }
    assert_says(
        &machines.refusal(0, &[0, 1, 1], "--insecure"),
        &["listed twice"],
    );
    let ambiguous = finish(&mut machines.minimq(&format!(
        "node --insecure --data data-0 --peers {}",
        machines.list(&[0, 1])
    )));
    assert_says(&ambiguous.err, &["all on this machine", "--port"]);
    let _taken = std::net::TcpListener::bind(machines.broker(0)).unwrap();
    assert_says(
        &machines.refusal(0, &[0], "--insecure"),
        &["cannot listen", "for the broker", "--port"],
    );
    assert!(!machines.path("data-0").exists());
}

#[test]
fn another_key_list_or_clock_is_named() {
    let mut machines = Machines::new(3);
    machines.key("other.key");
    machines.spawn(0, &[0, 1, 2], "--key cluster.key");
    let first = machines.address(0);
    for (peers, options, words) in [
        ([0, 1, 2].as_slice(), "--key other.key", "has another key"),
        (&[0, 1, 2], "--insecure", "closes plain connections"),
        (&[0, 1], "--key cluster.key", "has another list"),
        (
            &[1, 0, 2],
            "--key cluster.key",
            "refuses this node: give all nodes the same --key, and the same --peers in the same order",
        ),
    ] {
        machines
            .spawn(1, peers, options)
            .line(&format!("{first} {words}"));
        machines.lose(1);
    }
    let Some(faketime) = faketime() else { return };
    for (shift, words) in [
        ("+1h", "is more than 5 s behind this one"),
        ("-3d", "is more than a day apart"),
    ] {
        let mut command = machines.command(1, &[0, 1, 2], "--key cluster.key");
        command
            .env("LD_PRELOAD", &faketime)
            .env("FAKETIME", shift)
            .env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
        Program::spawn(command).line(&format!("the clock of {first} {words}"));
    }
}

#[test]
fn a_node_renews_its_certificate() {
    let machines = Machines::new(1);
    let Some(faketime) = faketime() else { return };
    let clock = machines.path("clock");
    std::fs::write(&clock, "-200d").unwrap();
    let mut command = machines.command(0, &[0], "--key cluster.key");
    command
        .env("LD_PRELOAD", faketime)
        .env("FAKETIME_TIMESTAMP_FILE", &clock);
    command
        .env("FAKETIME_CACHE_DURATION", "1")
        .env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
    let mut node = Program::spawn(command);
    node.line(READY);
    assert_says(&machines.run("topic list").err, &["expired"]);
    std::fs::write(&clock, "+0d").unwrap();
    machines.eventually("topic create T");
}
