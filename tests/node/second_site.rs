//! A standby of three nodes, and backups of a master that is cut off. `bench/failover/sites.py` has stock clients.
#![cfg(feature = "proxy")]

use minimq_testkit::Signal;

use super::*;

const COPY: &str = "data-3/broker-a";

impl Machines {
    fn follow(&self, machine: usize) -> Program {
        let gateway = format!("127.0.0.1:{}", self.ports[machine] + PROXY_OFFSET);
        let mut command = tool();
        command.args(["standby", "follow", COPY, "-n", &gateway]);
        command.args([
            "--credentials",
            "cluster.admin.yml",
            "--tls-ca",
            "cluster.ca.pem",
        ]);
        command.current_dir(self.folder.path());
        Program::spawn(command)
    }
}

#[test]
fn a_standby_outlives_a_failover_is_missed_when_it_stops_and_takes_over_with_its_users() {
    let mut machines = Machines::new(4);
    machines.start_all(&[0, 1, 2], "--key cluster.key");
    machines.ok("topic create T --queues 1");
    machines.ok("topic produce T before");
    let master = machines.master();
    let mut follower = machines.follow((master + 1) % 3);
    WAIT.until("the master knows its standby", || {
        machines
            .ok("cluster status")
            .contains("the standby of broker-a is")
    });

    machines.node(master).kill();
    machines.eventually("topic produce T after");
    machines.eventually("user create shop -p secret-of-shop");
    machines.eventually("user grant shop Pub,Sub Topic:T");
    let users = machines.path(&format!("{COPY}/config/users.json"));
    WAIT.until("the standby has the user", || {
        std::fs::read_to_string(&users).unwrap().contains("Topic:T")
    });
    let as_shop = "--access-key shop --secret-key secret-of-shop --tls-ca cluster.ca.pem";
    for line in ["standby follow other", "cluster fence --yes"] {
        assert_eq!(
            machines.run_bare(&format!("{line} {as_shop}")).status,
            exit::REFUSED,
            "{line}"
        );
    }

    follower.kill();
    let forced = machines.run_bare(&format!("standby promote {COPY} --force --yes {as_shop}"));
    assert_eq!(
        forced.status,
        exit::REFUSED,
        "a site that answers is not lost: {forced:?}"
    );
    machines.start_again(master);
    WAIT.until("health misses the standby", || {
        machines
            .run("cluster health")
            .out
            .contains("standby forget")
    });
    machines.ok("standby forget -b broker-a");
    WAIT.until("health no longer does", || {
        !machines.run("cluster health").out.contains("standby")
    });

    machines.ok(&format!("standby promote {COPY} --yes"));
    WAIT.until("no node is ready", || {
        (0..3).all(|one| !machines.is_ready(one))
    });
    machines.node(master).kill();
    machines.node(master).spawn_again();
    machines
        .node(master)
        .wait_for_line("not ready: this site is fenced");
    machines.start_all(&[3], "--key cluster.key");
    let second = format!("-n {} {as_shop}", machines.address(3));
    assert_eq!(
        machines
            .run_bare(&format!("topic produce T there {second}"))
            .status,
        0
    );
    let found = machines.ok(&format!(
        "topic consume T --each body -n {}",
        machines.address(3)
    ));
    let mut found = Vec::from_iter(found.lines());
    found.dedup();
    assert_eq!(found, ["before", "after", "there"]);
}

#[test]
fn neither_a_backup_nor_a_standby_goes_on_with_what_a_failover_can_remove() {
    let mut machines = Machines::three();
    let master = machines.master();
    let at_master = format!(
        "-b {} -n {}",
        machines.broker(master),
        machines.address(master)
    );
    let copies = [
        format!("backup regular {at_master}"),
        format!("standby follow {COPY} --once {at_master}"),
    ];
    for line in &copies {
        machines.ok(line);
    }
    let mut producer = tool();
    producer.args([
        "topic",
        "produce",
        "T",
        "x",
        "--count",
        "1000000",
        "-n",
        &machines.name_servers(),
    ]);
    producer.args([
        "--credentials",
        "cluster.admin.yml",
        "--tls-ca",
        "cluster.ca.pem",
    ]);
    producer.current_dir(machines.folder.path());
    let _producer = Program::spawn(producer);
    WAIT.until("sends", || {
        machines
            .ok("topic consume T --max 1 --each body")
            .contains('x')
    });
    for slave in [(master + 1) % 3, (master + 2) % 3] {
        machines.node(slave).signal(Signal::STOP);
    }
    for line in &copies {
        assert_says(&machines.run(line).err, &["have not confirmed"]);
    }
    let rescue = machines.run(&format!("backup rescue {at_master}"));
    assert!(
        rescue.status == 0 && rescue.err.contains("have not confirmed"),
        "{rescue:?}"
    );
}

#[test]
fn an_idle_master_that_is_cut_off_does_not_call_its_standby_current() {
    let mut machines = Machines::three();
    let master = machines.master();
    let follow = format!(
        "standby follow {COPY} --once -n {}",
        machines.address(master)
    );
    machines.ok(&follow);
    for slave in [(master + 1) % 3, (master + 2) % 3] {
        machines.node(slave).signal(Signal::STOP);
    }
    WAIT.until("a refusal", || {
        machines.run(&follow).err.contains("have not confirmed")
    });
}
