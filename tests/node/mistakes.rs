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
fn an_insecure_node_refuses_a_security_variable_with_a_remedy_that_it_accepts() {
    let machines = Machines::new(1);
    for (key, value, remedy) in [
        ("aclEnable", "true", "use --key instead of --insecure"),
        ("tls.server.mode", "enforcing", "add --set tls.server.mode"),
    ] {
        let variable = minimq_common::config::environment_name(key);
        let mut command = machines.command(0, &[0], "--insecure");
        let refusal = finish(command.env(&variable, value));
        assert_says(&refusal.err, &[&variable, remedy]);
    }
}

#[test]
#[ignore = "a long scenario; .ci/run runs it"]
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
            .wait_for_line(&format!("{first} {words}"));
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
        Program::spawn(command).wait_for_line(&format!("the clock of {first} {words}"));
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
    node.wait_for_line(READY);
    assert_says(&machines.run("topic list").err, &["expired"]);
    std::fs::write(&clock, "+0d").unwrap();
    machines.eventually("topic create T");
}

#[test]
#[ignore = "a long scenario; .ci/run runs it"]
fn a_node_that_is_killed_before_it_has_its_first_user_gets_ready_at_the_next_start() {
    let mut machines = Machines::new(3);
    // The name servers form a group, and the set gets a master. But it cannot have enough members in sync for a
    // catalog.
    for machine in 0..3 {
        machines.spawn(
            machine,
            &[0, 1, 2],
            "--key cluster.key --set minInSyncReplicas=4",
        );
    }
    machines
        .node(0)
        .wait_for_line("3 of the 4 nodes that broker-a needs are in sync");
    for machine in 0..3 {
        machines.node(machine).kill();
    }
    machines.start_all(&[0, 1, 2], "--key cluster.key");
    machines.ok("user list");
}

#[test]
fn a_list_may_have_blanks_and_a_store_in_the_wrong_place_is_named() {
    let machines = Machines::new(3);
    std::fs::create_dir_all(machines.path("restored/commitlog")).unwrap();
    let line = format!(
        "node --peers {} --port {} --insecure --data restored",
        machines.list(&[0, 1, 2]).replace(',', ", "),
        machines.ports[2]
    );
    assert_says(
        &finish(&mut machines.minimq(&line)).err,
        &["move its content to restored/broker-a"],
    );
}

#[test]
fn a_change_of_the_name_servers_keys_is_refused() {
    let run = Machines::one().run("updateNamesrvConfig -k standardJsonForAll -v true");
    assert_eq!(run.status, exit::REFUSED, "{run:?}");
    assert_says(&run.err, &["a node refuses updateNamesrvConfig"]);
}

#[test]
fn mqadmin_names_the_usual_port_when_it_is_given_another() {
    let machines = Machines::one();
    for (role, step) in [
        ("none", 2),
        ("broker", BROKER_OFFSET),
        ("filter server", 19),
    ] {
        let port = machines.ports[0] + step;
        let run = machines.run(&format!("topic list -n 127.0.0.1:{port}"));
        let advice = run.err.split_once("try: ");
        assert!(
            advice.is_some_and(|(_, advice)| advice.contains("9876")),
            "{role}: {run:?}"
        );
    }
}
