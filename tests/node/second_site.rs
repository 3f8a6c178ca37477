//! A standby of three nodes, and backups of a master that is cut off. `bench/failover/sites.py` has stock clients.
#![cfg(feature = "proxy")]

use minimq_client::Message;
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
#[ignore = "a long scenario; .ci/run runs it"]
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
    // A Service and a balancer keep leading to the nodes, so that the fence can be lifted through them.
    for one in 0..3 {
        let gateway = format!("127.0.0.1:{}", machines.ports[one] + PROXY_OFFSET);
        WAIT.until("the node knows the fence, and is ready", || {
            let keys = machines
                .run(&format!("brokerStatus -b {}", machines.broker(one)))
                .out;
            keys.contains("this site is fenced") && machines.is_ready(one)
        });
        assert_eq!(super::advertised::serving_status(&gateway), "200");
    }
    machines.node(master).kill();
    machines.node(master).spawn_again();
    machines
        .node(master)
        .wait_for_line("warning: this site is fenced");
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
#[ignore = "long; .ci/run full runs it"]
fn a_promoted_store_beside_old_folders_keeps_its_messages_and_the_manual_leads_out() {
    let mut machines = Machines::three();
    machines.ok("topic produce T before");
    machines.ok("user create shop -p secret-of-shop");
    for machine in 0..3 {
        machines.node(machine).stop();
    }
    let mut copy = Command::new("sh");
    copy.args(["-c", "cp -a data-1 old-1 && cp -a data-2 old-2"]);
    assert!(
        copy.current_dir(machines.folder.path())
            .status()
            .unwrap()
            .success()
    );
    machines.start_all(&[0, 1, 2], "--key cluster.key");
    machines.eventually("topic produce T newer");
    machines.eventually("standby follow promoted --once");
    machines.ok("standby promote promoted --yes");
    for machine in 0..3 {
        machines.lose(machine);
    }
    std::fs::create_dir(machines.path("data-0")).unwrap();
    for (from, to) in [
        ("promoted", "data-0/broker-a"),
        ("old-1", "data-1"),
        ("old-2", "data-2"),
    ] {
        std::fs::rename(machines.path(from), machines.path(to)).unwrap();
    }
    for machine in 0..3 {
        machines.node(machine).spawn_again();
    }
    let refusal = "data-0/broker-a was restored or promoted";
    WAIT.until("health names the store", || {
        machines.run("cluster health").out.contains(refusal)
    });
    assert!(!machines.is_ready(0));

    // "If old folders have stayed" in docs/operate/back-up.md.
    machines.lose(1);
    machines.lose(2);
    machines.node(0).kill();
    std::fs::remove_dir_all(machines.path("data-0/namesrv")).unwrap();
    std::fs::remove_file(machines.path("data-0/node.properties")).unwrap();
    machines.start_all(&[0, 1, 2], "--key cluster.key");
    machines.assert_has("T", &["before", "newer"]);
    assert_says(&machines.ok("user list"), &["shop"]);
}

#[test]
#[ignore = "a long scenario; .ci/run runs it"]
fn neither_a_backup_nor_a_standby_goes_on_with_what_a_failover_can_remove() {
    let mut machines = Machines::three();
    let master = machines.master();
    let at_master = format!(
        "-b {} -n {}",
        machines.broker(master),
        machines.address(master)
    );
    let copies = [
        format!("backup regular --without-users {at_master}"),
        format!("standby follow {COPY} --once {at_master}"),
    ];
    for line in &copies {
        machines.ok(line);
    }
    machines.ok("user create shop -p secret-of-shop -t Super");
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let client = runtime.block_on(machines.client("shop", "secret-of-shop"));
    let producer = runtime.block_on(client.producer("P").build()).unwrap();
    let send = || runtime.block_on(producer.send(Message::new("T", "x")));
    WAIT.until("a confirmed send", || send().is_ok());
    for slave in [(master + 1) % 3, (master + 2) % 3] {
        machines.node(slave).signal(Signal::STOP);
    }
    // The master takes sends only for the rest of its lease, so the client is connected already.
    let unconfirmed = WAIT.until("an unconfirmed send", || send().err());
    assert!(unconfirmed.may_be_stored(), "{unconfirmed}");
    for line in &copies {
        assert_says(&machines.run(line).err, &["have not confirmed"]);
    }
    let rescue = machines.run(&format!("backup rescue --without-users {at_master}"));
    assert!(
        rescue.status == 0 && rescue.err.contains("have not confirmed"),
        "{rescue:?}"
    );
}

#[test]
#[ignore = "time is its subject, so it runs alone; .ci/run runs it"]
fn an_idle_master_that_is_cut_off_does_not_call_its_standby_current() {
    minimq_testkit::turn::take_alone();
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
