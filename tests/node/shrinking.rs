//! The steps of "Change the machines" in docs/reference/nodes.md.

use super::*;

const KEY: &str = "--key cluster.key";
const THREE: &[usize] = &[0, 1, 2];
const FIVE: &[usize] = &[0, 1, 2, 3, 4];

fn wait_for_copies(machines: &Machines, copies: &str) {
    WAIT.until(&format!("{copies} copies are required"), || {
        (0..3).all(|machine| machines.broker_key(machine, "minInSyncReplicas") == copies)
    });
}

fn restart_three(machines: &mut Machines, peers: &[usize]) {
    for machine in 0..3 {
        machines.node(machine).stop();
        machines.spawn(machine, peers, KEY).wait_for_line(READY);
    }
}

#[test]
#[ignore = "long; .ci/run full runs it"]
fn three_nodes_become_five_and_three_again_and_then_survive_a_loss() {
    let mut machines = Machines::new(5);
    machines.start_all(THREE, KEY);
    machines.ok("topic create T --queues 1");
    for machine in [3, 4] {
        machines.spawn(machine, FIVE, KEY);
    }
    restart_three(&mut machines, FIVE);
    for machine in [3, 4] {
        machines.node(machine).wait_for_line(READY);
    }
    wait_for_copies(&machines, "3");
    machines.eventually("topic produce T five");
    machines.assert_health(
        "5 of 5 nodes run. Sends work, and would survive the loss of 2 nodes.",
        &[],
    );

    for machine in [4, 3] {
        machines.node(machine).stop();
    }
    machines.assert_health(
        "3 of 5 nodes run. Sends work, but would not survive another loss.",
        &[3, 4],
    );
    restart_three(&mut machines, THREE);
    for id in [3, 4] {
        let removal = format!("cleanBrokerMetadata --brokerName broker-a -b {id}");
        WAIT.until("health names the next step", || {
            machines.run("cluster health").out.contains(&removal)
        });
        // A stopped member still counts until it is removed.
        wait_for_copies(&machines, "3");
        machines.eventually(&removal);
    }
    wait_for_copies(&machines, "2");
    machines.lose(machines.master());
    machines.eventually("topic produce T three");
    machines.assert_has("T", &["five", "three"]);
}

#[test]
#[ignore = "long; .ci/run full runs it"]
fn three_nodes_get_other_addresses_and_then_become_one() {
    let mut machines = Machines::three();
    machines.ok("topic produce T three");
    for machine in 0..3 {
        machines.node(machine).stop();
        machines.ports[machine] = ports::free(PORTS_PER_NODE);
    }
    machines.start_all(THREE, KEY);
    machines.eventually("topic produce T renamed");

    for machine in [2, 1, 0] {
        machines.node(machine).stop();
    }
    assert_says(&machines.refusal(0, &[0], KEY), &["To shrink the set"]);
    std::fs::remove_file(machines.path("data-0/node.properties")).unwrap();
    std::fs::remove_dir_all(machines.path("data-0/namesrv")).unwrap();
    machines.start_all(&[0], KEY);
    machines.eventually("topic produce T one");
    machines.assert_has("T", &["three", "renamed", "one"]);
}
