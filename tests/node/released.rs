//! The data folders that earlier releases have left, of three nodes and of plain `minimq`, open without a loss. See
//! `tests/released/README.md`.

use std::ops::RangeInclusive;
use std::path::Path;

use super::*;
use crate::released::{each_recording, each_recording_in_turn, read_notes};

const RECORDING: &str = "-nodes.tar.gz";

fn messages(numbers: RangeInclusive<u32>) -> Vec<String> {
    Vec::from_iter(numbers.map(|number| format!("message {number}")))
}

/// `maxGroups` and `maxTopics` in the output of `getBrokerConfig`. The catalog has both, and the first broker overrides
/// the second.
fn altered_keys(config: &str) -> [&str; 2] {
    ["maxGroups", "maxTopics"].map(|key| value_of(config, key))
}

fn value_of<'c>(config: &'c str, key: &str) -> &'c str {
    let mut pairs = config.lines().filter_map(|line| line.split_once('='));
    pairs.find(|(name, _)| name.trim() == key).unwrap().1.trim()
}

fn has_altered_keys(folder: &Path) -> bool {
    folder.join("notes.json").exists() && read_notes(folder)["hasAlteredKeys"] == true
}

#[test]
fn a_plain_folder_of_a_release_opens_with_its_messages_keys_and_dropped_topic() {
    each_recording("-plain.tar.gz", async |folder| {
        let mut machines = Machines::new(1);
        std::fs::rename(folder.join("data"), machines.path("data")).unwrap();
        let port = machines.ports[0];
        let mut command = machines.minimq(&format!("--data data --port {port}"));
        command.env("MINIMQ_FILERESERVEDTIME", "1");
        machines.running.insert(0, Program::spawn(command));
        machines.node(0).wait_for_line(READY);
        let output = |line: &str| {
            let run = machines.run_bare(line);
            assert_eq!(run.status, 0, "{line}: {run:?}");
            run.out
        };

        let config = output(&format!("getBrokerConfig -b {}", machines.broker(0)));
        assert_eq!(altered_keys(&config), ["777", "999"]);
        assert_ne!(value_of(&config, "fileReservedTime"), "1", "it is ignored");
        let health = machines.run_bare("cluster health").out;
        assert!(
            health.contains("readers") && !health.contains("billing"),
            "{health}"
        );
        // The topic has several queues, so the bodies are put in the order of their numbers.
        let bodies = |line: &str| {
            let mut bodies = Vec::from_iter(output(line).lines().map(str::to_owned));
            bodies.sort_by_key(|body| (body.len(), body.clone()));
            bodies
        };
        assert_eq!(bodies("topic consume Kept --each body"), messages(1..=60));
        assert_eq!(
            bodies("topic consume Kept -g readers --max 20 --idle 60 --each body"),
            messages(41..=60)
        );
        assert_eq!(
            bodies("topic consume Old -g billing --max 1 --idle 60 --each body"),
            ["unread"]
        );
        machines.node(0).stop();
    });
}

#[test]
#[ignore = "a long scenario; .ci/run runs it"]
fn three_nodes_of_a_release_open_with_their_votes_users_messages_and_expression() {
    each_recording_in_turn(RECORDING, async |folder| {
        let mut machines = Machines::new(3);
        machines.log_size = "--set mappedFileSizeCommitLog=1048576";
        for entry in std::fs::read_dir(folder.join("data")).unwrap() {
            let entry = entry.unwrap();
            std::fs::rename(entry.path(), machines.folder.path().join(entry.file_name())).unwrap();
        }
        // These two have a majority only if the name server of the replaced machine keeps its id.
        for machine in [0, 2] {
            machines.spawn(machine, &[0, 1, 2], "--key cluster.key");
        }
        for machine in [0, 2] {
            machines.node(machine).wait_for_line(READY);
        }
        machines
            .spawn(1, &[0, 1, 2], "--key cluster.key")
            .wait_for_line(READY);

        let bodies = |line: &str| Vec::from_iter(machines.ok(line).lines().map(str::to_owned));
        assert_eq!(bodies("topic consume Kept --each body"), messages(1..=60));
        assert_eq!(
            bodies("topic consume Kept -g readers --max 20 --idle 60 --each body"),
            messages(41..=60)
        );
        let as_shop = |line: &str| {
            machines.run_bare(&format!(
                "{line} --access-key shop --secret-key secret-of-shop --tls-ca cluster.ca.pem"
            ))
        };
        let filtered = as_shop("topic consume Invoices -g billing --max 1 --idle 60 --each body");
        assert_eq!(filtered.out, "{\"total\":150}\n", "{filtered:?}");
        assert_eq!(as_shop("topic produce Invoices {}").status, 0);
        assert_eq!(
            as_shop("topic produce Kept forbidden").status,
            exit::REFUSED
        );
        if has_altered_keys(folder) {
            for (machine, expected) in [(0, ["777", "999"]), (2, ["777", "888"])] {
                let broker = machines.broker(machine);
                let config = machines.ok(&format!("getBrokerConfig -b {broker}"));
                assert_eq!(altered_keys(&config), expected);
            }
        }

        WAIT.until("the scrub finishes its interrupted pass", || {
            !machines.path("data-0/broker-a/scrub").exists()
        });
        for machine in 0..3 {
            machines.stop_and_verify(machine);
        }
    });
}

#[test]
fn the_record_checksums_of_a_release_still_show_a_changed_property() {
    each_recording(RECORDING, async |folder| {
        let store = folder.join("data/data-0/broker-a");
        let verify = || finish(tool().arg("storeVerify").arg(&store));
        let intact = verify();
        assert_eq!(intact.status, 0, "{intact:?}");

        let file = store.join("commitlog/00000000000000000000");
        let mut log = std::fs::read(&file).unwrap();
        let value = b"checksummed";
        let position = log.windows(value.len()).position(|bytes| bytes == value);
        log[position.unwrap()] ^= 1;
        std::fs::write(&file, log).unwrap();
        let changed = verify();
        assert_ne!(changed.status, 0, "{changed:?}");
    });
}
