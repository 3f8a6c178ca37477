//! What `cluster health` says of nodes: one sentence, one row for each, and one finding for each cause.

use serde_json::Value;

use super::*;
use crate::mqadmin::health_findings::{commands_of, findings_in};
use crate::mqadmin::terminal::on_terminal;

impl Machines {
    /// Waits for this summary, and for exactly one finding about each of these machines. Returns the rows.
    #[track_caller]
    pub(super) fn assert_health(&self, summary: &str, unwell: &[usize]) -> Vec<Value> {
        let mut report = Value::Null;
        let rows = WAIT.attempt(|| {
            report = serde_json::from_str(&self.run("cluster health --json").out).ok()?;
            let mut findings = report["findings"].as_array()?.clone();
            // Some tests give one node keys of its own.
            findings.retain(|finding| finding["kind"] != "member keys differ");
            let is_named = |machine: &usize| {
                let name = format!("node {} ", self.address(*machine));
                findings
                    .iter()
                    .any(|finding| finding["what"].to_string().contains(&name))
            };
            let is_right = report["summary"] == summary
                && findings.len() == unwell.len()
                && unwell.iter().all(is_named);
            report["nodes"].as_array().filter(|_| is_right).cloned()
        });
        rows.unwrap_or_else(|| panic!("{summary} {unwell:?}: {report:#}"))
    }
}

#[test]
fn each_lost_node_keeps_its_row_and_is_one_finding() {
    let mut machines = Machines::three();
    machines.ok("topic produce T hello");
    let rows = machines.assert_health(
        "3 of 3 nodes run. Sends work, and would survive the loss of 1 node.",
        &[],
    );
    for row in &rows {
        assert!(
            row["syncMicros"].is_u64() && row["diskRatio"].is_number(),
            "{row}"
        );
        assert_eq!(row["lagBytes"].is_u64(), row["role"] == "slave", "{row}");
    }

    let first = machines.master();
    machines.node(first).kill();
    let summary = "2 of 3 nodes run. Sends work, but would not survive another loss.";
    machines.assert_health(summary, &[first]);
    let [account, ca] = ["cluster.admin.yml", "cluster.ca.pem"].map(|file| machines.path(file));
    for command in ["cluster health --check", "cluster describe", "broker list"] {
        let line = format!(
            "{command} --credentials {} --tls-ca {}",
            account.display(),
            ca.display()
        );
        let (status, text) = on_terminal(&machines.name_servers(), &line, "", true);
        assert_eq!(status, exit::INCOMPLETE, "{text}");
        assert_says(&text, &[summary, "Sync Time"]);
        let row = text
            .lines()
            .find(|row| row.starts_with(&machines.address(first)));
        assert_says(row.expect(&text), &[&machines.broker(first), "AWAY"]);
    }

    let (second, last) = ((first + 1) % 3, (first + 2) % 3);
    machines.node(second).kill();
    let summary = "1 of 3 nodes runs. Sends are refused: they need 2 nodes.";
    machines.assert_health(summary, &[first, second]);
    // Now neither routes nor elections know any member.
    machines.node(last).kill();
    machines.node(last).spawn_again();
    assert_eq!(machines.assert_health(summary, &[first, second]).len(), 3);
    let text = machines.run("cluster health").out;
    assert_eq!(
        text.matches("remedy: start `minimq node`").count(),
        2,
        "{text}"
    );
}

#[test]
#[ignore = "a long scenario; .ci/run runs it"]
fn a_set_that_waits_for_a_lost_node_gets_the_command_that_ends_the_wait() {
    let mut machines = Machines::three();
    let master = machines.master();
    let (behind, emptied) = ((master + 1) % 3, (master + 2) % 3);
    machines.ok("topic produce T everywhere");
    machines.assert_health(
        "3 of 3 nodes run. Sends work, and would survive the loss of 1 node.",
        &[],
    );
    machines.node(behind).stop();
    machines.eventually("topic produce T on-two-nodes");
    // The stopped name server misses this change, so the one beside the broker without users will lead.
    machines.eventually("topic create U");
    for machine in [master, emptied] {
        machines.node(machine).kill();
    }
    std::fs::remove_dir_all(machines.path(&format!("data-{emptied}/broker-a"))).unwrap();
    for machine in [behind, emptied] {
        machines.node(machine).spawn_again();
    }
    let mut health = None;
    let command = WAIT.attempt(|| {
        let findings = findings_in(health.insert(machines.run("cluster health --json")));
        findings
            .iter()
            .flat_map(commands_of)
            .find(|command| command.ends_with("--force"))
    });
    let command = command.unwrap_or_else(|| panic!("{health:?}"));
    assert_eq!(
        command,
        format!("broker elect {} --force", machines.broker(behind))
    );
    machines.ok(&command);
    machines.eventually("topic produce T after");
    machines.assert_has("T", &["everywhere", "after"]);
}

#[test]
fn a_node_is_addressed_by_its_name_and_tells_its_own_time_before_an_unset() {
    let machines = Machines::one();
    let name = machines.address(0);
    machines.ok(&format!("broker alter {name} --set fileReservedTime=1"));
    assert_says(
        &machines.ok(&format!("broker describe {name}")),
        &[&machines.broker(0)],
    );
    let masked = machines.run("cluster alter --set fileReservedTime=168");
    assert_eq!(masked.status, 4, "{masked:?}");
    assert_says(&masked.err, &["keeps its own fileReservedTime"]);
    assert_eq!(machines.broker_key(0, "fileReservedTime"), "1");
    machines.ok(&format!("broker alter {name} --unset fileReservedTime"));
    let preview = machines.run("cluster alter --unset fileReservedTime --dry-run");
    assert_says(
        &preview.err,
        &[
            "its own fileReservedTime is 3 days, instead of 7 days",
            "0 messages",
        ],
    );
    assert_eq!(machines.broker_key(0, "fileReservedTime"), "168");
}
