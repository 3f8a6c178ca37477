//! The folders and the key of a release's three nodes open whole: `tests/released/README.md`.

use std::ops::RangeInclusive;

use super::*;
use crate::released::each_recording;

const RECORDING: &str = "-nodes.tar.gz";

fn messages(numbers: RangeInclusive<u32>) -> Vec<String> {
    Vec::from_iter(numbers.map(|number| format!("message {number}")))
}

#[test]
fn three_nodes_of_a_release_open_with_their_votes_users_messages_and_expression() {
    each_recording(RECORDING, async |folder| {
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
            bodies("topic consume Kept -g readers --max 20 --each body"),
            messages(41..=60)
        );
        let as_shop = |line: &str| {
            machines.run_bare(&format!(
                "{line} --access-key shop --secret-key secret-of-shop --tls-ca cluster.ca.pem"
            ))
        };
        let filtered = as_shop("topic consume Invoices -g billing --max 1 --each body");
        assert_eq!(filtered.out, "{\"total\":150}\n", "{filtered:?}");
        assert_eq!(as_shop("topic produce Invoices {}").status, 0);
        assert_eq!(as_shop("topic produce Kept forbidden").status, 3);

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
