//! A key is rotated, or lost.

use super::*;

#[test]
#[ignore = "long; .ci/run full runs it"]
fn a_key_is_rotated_while_the_cluster_serves() {
    let mut machines = Machines::three();
    for file in ["cluster.key", "cluster.ca.pem"] {
        std::fs::copy(
            machines.path(file),
            machines.path(&file.replace("cluster", "old")),
        )
        .unwrap();
    }
    let mut bodies = Vec::new();
    for step in ["accept", "use", "drop"] {
        machines.key(&format!("cluster.key --rotate {step}"));
        for machine in 0..3 {
            machines.node(machine).stop();
            // It is ready only if it votes and copies with the nodes of the step before.
            machines.start_again(machine);
            bodies.push(format!("{step}-{machine}"));
            machines.eventually(&format!("topic produce T {step}-{machine}"));
        }
    }
    machines.assert_has("T", &Vec::from_iter(bodies.iter().map(String::as_str)));

    assert_says(
        &machines.run_bare("topic list --tls-ca old.ca.pem").err,
        &["certificate"],
    );
    let old = std::fs::read_to_string(machines.path("old.key")).unwrap();
    let value = |name| {
        old.lines()
            .find_map(|line| line.strip_prefix(name))
            .unwrap()
    };
    let as_old_server = format!(
        "--access-key node-{} --secret-key {} --tls-ca cluster.ca.pem",
        value("used.id="),
        value("used.secret=")
    );
    for line in ["user list", "updateKvConfig -s a -k b -v c"] {
        assert_ne!(
            machines.run_bare(&format!("{line} {as_old_server}")).status,
            0,
            "{line}"
        );
    }
}

#[test]
fn a_new_key_replaces_a_lost_one_and_the_users_stay() {
    let mut machines = Machines::new(1);
    machines.start_all(&[0], "--key cluster.key");
    machines.ok("topic create T --queues 1");
    machines.ok("topic produce T kept");
    machines.node(0).stop();
    machines.key("new.key");
    std::fs::copy(machines.path("new.ca.pem"), machines.path("cluster.ca.pem")).unwrap();
    machines.start_all(&[0], "--key new.key");
    machines.assert_has("T", &["kept"]);
    assert_eq!(
        machines
            .run_bare("user list --credentials new.admin.yml --tls-ca cluster.ca.pem")
            .status,
        exit::REFUSED
    );
}

#[test]
fn the_administrator_changes_its_own_password_without_a_warning() {
    let run = Machines::one().run("user alter admin -p the-second-password");
    assert_eq!((run.status, run.err.as_str()), (0, ""));
}

#[test]
fn a_new_key_leaves_the_administrator_s_file_alone_and_takes_its_password() {
    let mut machines = Machines::new(1);
    let (key, admin) = (
        machines.path("cluster.key"),
        machines.path("cluster.admin.yml"),
    );
    std::fs::remove_file(&key).unwrap();
    std::fs::write(&admin, "accessKey: other\nsecretKey: secret\n").unwrap();
    let refused = finish(&mut machines.minimq("node key cluster.key"));
    assert_says(&refused.err, &["cluster.admin.yml", "move it away"]);
    assert!(!key.exists());

    let account = "\u{feff}accessKey: admin\r\nsecretKey: 'a later: pässword'\r\n";
    std::fs::write(&admin, account).unwrap();
    machines.key("cluster.key");
    assert_eq!(std::fs::read_to_string(&admin).unwrap(), account);
    machines.start_all(&[0], "--key cluster.key");
    machines.ok("user list");
}
