//! Runs the commands of `docs/operate/troubleshoot.md` unchanged, and checks their effect.

use std::path::Path;
use std::process::{Command, Stdio};

use super::failing_consumer::{Fault, Service, dead_letters, fill};
use super::support::{Lab, WAIT, finish};
use crate::readme::{blocks, page};

/// The output of a block, unless a command fails.
fn run(lab: &Lab, block: &str) -> Result<String, String> {
    let programs = Path::new(env!("CARGO_BIN_EXE_mqadmin")).parent().unwrap();
    let path = format!("{}:{}", programs.display(), std::env::var("PATH").unwrap());
    let mut shell = Command::new("bash");
    shell.args(["-euo", "pipefail", "-c", block]).env_clear();
    shell
        .env("PATH", path)
        .env("NAMESRV_ADDR", lab.name_server());
    let run = finish(shell.stdin(Stdio::null()));
    match run.status {
        0 => Ok(run.out),
        _ => Err(format!("{block}: {run:?}")),
    }
}

/// Repeats a block that changes nothing until it prints all these texts.
fn wait_for_output(lab: &Lab, block: &str, texts: &[&str]) {
    let mut last = Err(String::new());
    let found = WAIT.attempt(|| {
        last = run(lab, block);
        let has_all = |out: &String| texts.iter().all(|text| out.contains(text));
        last.as_ref().is_ok_and(has_all)
    });
    assert!(found.is_some(), "{texts:?}: {last:?}");
}

#[test]
fn the_commands_of_the_page_have_the_effect_that_it_describes() {
    let page = page("docs/operate/troubleshoot.md");
    let blocks_of_shell = <[String; 7]>::try_from(blocks(&page, "sh")).unwrap();
    let [diagnose, skip, set, search, follow, list, replay] = &blocks_of_shell;
    let lab = Lab::start(&[("traceTopicEnable", "true")], 1);
    lab.topic("Orders", 2);
    let first = ("Orders", "broker-a", 0);
    fill(&lab, first, "Paid", &["order-15", "order-16"]);
    let id = lab.send(
        "Orders",
        "bad-price",
        "-k order-17 -m true -b broker-a -i 0",
    );
    fill(&lab, first, "Paid", &["order-18"]);
    fill(
        &lab,
        ("Orders", "broker-a", 1),
        "Paid",
        &["order-1", "order-2"],
    );
    lab.ok("topic produce Orders remind -k order-17 -c Reminder --after 2h");
    let service = Service::start(&lab, "billing", "Orders", Fault::FailsInOrder);

    let finding = blocks(&page, "text").concat().replace("7F000001…", &id);
    let finding = finding.replace("10.0.0.7@4711", service.client.client_id());
    wait_for_output(&lab, diagnose, &["Its lag is", &finding]);
    let skipped = run(&lab, skip).unwrap();
    assert!(skipped.contains("bad-price"), "{skipped}");
    service.gets("order-18", 1);
    service.gets("order-2", 1);
    run(&lab, set).unwrap();
    service.gets("order-2", 2);

    wait_for_output(&lab, search, &[&id, "bad-price"]);
    let texts = [
        "bad-price",
        "billing: failed: it is a dead letter",
        "Pub",
        "Reminder",
    ];
    wait_for_output(&lab, &format!("id={id}\n{follow}"), &texts);

    fill(&lab, first, "Test", &["bad-test"]);
    fill(&lab, first, "Paid", &["bad-address"]);
    for offset in [4, 5] {
        let line = format!(
            "group skip billing -t Orders -b broker-a -i 0 --offset {offset} --dead-letter"
        );
        WAIT.until("another dead letter", || lab.line(&line).status == 0);
    }
    dead_letters(&lab, "billing", 3);
    wait_for_output(&lab, list, &["billing  3", &id, "blocked its queue"]);
    service.mend();
    let replayed = run(&lab, replay).unwrap();
    assert!(replayed.ends_with("0 of 0 dead letters.\n"), "{replayed}");
    service.gets("bad-address", 1);
    let mut consumed = service.consumed();
    consumed.retain(|body| body.starts_with("bad"));
    assert_eq!(consumed, ["bad-price", "bad-address"]);
}
