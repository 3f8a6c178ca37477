//! What DNS and `/etc/hosts` say of a node's own name. "Debian's line" maps a machine's name to 127.0.1.1 there.

use minimq_testkit::skip;

use super::*;

const SETUP: &str = r#"
    ip link set lo up
    ip link add eth0 type bridge
    ip addr add 10.0.0.1/24 dev eth0
    ip link set eth0 up
    echo 'hosts: files' > nsswitch.conf
    mount --bind nsswitch.conf /etc/nsswitch.conf
    mount --bind hosts /etc/hosts
    echo booted
    exec sleep infinity"#;

/// A machine with the address 10.0.0.1, no way out, and its own `/etc/hosts`.
struct Host {
    namespaces: Program,
    machines: Machines,
}

impl Host {
    fn boot(hosts: &str) -> Option<Self> {
        let machines = Machines::new(0);
        std::fs::write(machines.path("hosts"), hosts).unwrap();
        let unshared = |script: &str| {
            let mut command = Command::new("unshare");
            command
                .args(["-rnm", "sh", "-ec", script])
                .current_dir(machines.folder.path());
            command
        };
        let trial = unshared(&SETUP.replace("sleep infinity", "true")).output();
        if !trial.is_ok_and(|output| output.status.success()) {
            skip("no right to make namespaces");
            return None;
        }
        let mut namespaces = Program::spawn(unshared(SETUP));
        namespaces.wait_for_line("booted");
        Some(Self {
            namespaces,
            machines,
        })
    }

    fn set_hosts(&self, hosts: &str) {
        std::fs::write(self.machines.path("hosts"), hosts).unwrap();
    }

    fn command(&self, program: &str, line: &str) -> Command {
        let mut command = Command::new("nsenter");
        command
            .args(["-U", "-n", "-m", "-w", "--preserve-credentials", "-t"])
            .arg(self.namespaces.pid().to_string())
            .arg(program)
            .args(line.split_whitespace())
            .env("HOME", self.machines.folder.path());
        command
    }

    fn node(&self, options: &str) -> Program {
        let line = format!("node --insecure {SMALL} {SMALL_LOG} {options}");
        Program::spawn(self.command(self.machines.program.to_str().unwrap(), &line))
    }

    #[track_caller]
    fn ok(&self, program: &str, line: &str) -> String {
        let run = finish(&mut self.command(program, line));
        assert_eq!(run.status, 0, "{line}: {run:?}");
        run.out
    }

    #[track_caller]
    fn mqadmin(&self, line: &str) -> String {
        self.ok(
            env!("CARGO_BIN_EXE_mqadmin"),
            &format!("{line} -n mq1:9876"),
        )
    }
}

#[test]
fn a_node_waits_while_dns_has_stale_addresses() {
    let Some(host) = Host::boot("10.0.0.9 mq1\n10.0.0.2 mq2\n") else {
        return;
    };
    let mut node = host.node("--peers mq1,mq2");
    assert_says(
        &node.wait_for_line("waiting for an address"),
        &["mq1 is 10.0.0.9"],
    );
    host.set_hosts("10.0.0.1 mq1 mq2\n");
    node.wait_for_line("waiting until only one name");
    host.set_hosts("10.0.0.1 mq1\n10.0.0.2 mq2\n");
    node.wait_for_line("mq1 is node 1 of 2");
}

#[test]
fn debian_s_loopback_address_is_in_no_message_id_and_no_list_of_proxies() {
    let Some(host) = Host::boot("127.0.1.1 mq1\n") else {
        return;
    };
    host.ok("ip", "route add default dev eth0");
    let mut node = host.node("--peers mq1");
    node.wait_for_line(READY);
    host.mqadmin("topic create T --queues 1");
    host.mqadmin("topic produce T hello");
    let message = host.mqadmin("queryMsgByOffset -t T -b broker-a -i 0 -o 0");
    assert_says(&message, &["10.0.0.1:10911"]);
    let cluster = WAIT.until("the proxy reports", || {
        Some(host.mqadmin("cluster describe")).filter(|text| text.contains(":8081"))
    });
    assert_says(&cluster, &["10.0.0.1:8081"]);
}

#[test]
fn debian_s_line_is_named_if_it_contradicts_the_address_to_listen_on() {
    let Some(host) = Host::boot("127.0.1.1 mq1\n") else {
        return;
    };
    let mut node = host.node("--peers mq1 --host 10.0.0.1");
    assert_eq!(node.wait().code(), Some(1));
    assert_says(&node.log(), &["127.0.1.1", "10.0.0.1 in /etc/hosts"]);
}

#[test]
fn a_node_with_debian_s_line_listens_on_ipv6_if_its_peers_do() {
    let Some(host) = Host::boot("127.0.1.1 mq1\nfd00::2 mq2\n") else {
        return;
    };
    if finish(&mut host.command("ip", "addr add fd00::1/64 dev lo nodad")).status != 0 {
        return skip("no IPv6");
    }
    let mut node = host.node("--peers mq1,mq2");
    node.wait_for_line("mq1 is node 1 of 2");
    host.mqadmin("getBrokerConfig -b [fd00::1]:10911");
}
