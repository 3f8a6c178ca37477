//! Hosts in network namespaces of their own, joined by a bridge. To drop what one host sends to another, the sender's
//! neighbour table gets a wrong hardware address for the receiver. That needs no firewall in the kernel, and can cut
//! one direction alone.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};

/// From and to which host nothing passes.
pub(super) type Cuts = BTreeSet<(usize, usize)>;

pub(super) struct Network {
    /// One idle process for each host, which keeps its namespace alive until its standard input is closed.
    holders: Vec<Child>,
    cuts: Cuts,
}

/// `unshare` with a network of its own, for whoever may make one.
pub(super) fn unshared(program: &str) -> Command {
    let mut command = Command::new("unshare");
    command.args(["--user", "--map-root-user", "--net", program]);
    command
}

/// Why there can be no such network here.
pub(super) fn why_not() -> Option<String> {
    let mut command = unshared("ip");
    match command.args(words("link add hub type bridge")).output() {
        Ok(output) if output.status.success() => None,
        Ok(output) => Some(String::from_utf8_lossy(&output.stderr).into_owned()),
        Err(error) => Some(format!("unshare: {error}")),
    }
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(' ')
}

fn run(command: &mut Command) -> Result<(), String> {
    let output = command.output().unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    match output.status.success() {
        true => Ok(()),
        false => Err(format!("{command:?}: {error}")),
    }
}

pub(super) fn address(host: usize) -> String {
    format!("10.0.0.{}", host + 1)
}

fn hardware(host: usize) -> String {
    format!("02:00:00:00:00:{:02x}", host + 1)
}

impl Network {
    /// Joins hosts by a bridge in the namespace of this process.
    pub(super) fn new(hosts: usize) -> Self {
        let ip = |text: &str| run(Command::new("ip").args(words(text))).unwrap();
        ip("link add hub type bridge");
        ip("link set hub up");
        let mut network = Self {
            holders: (0..hosts).map(|_| holder()).collect(),
            cuts: Cuts::new(),
        };
        for host in 0..hosts {
            let holder = network.holders[host].id();
            ip(&format!(
                "link add port{host} type veth peer name eth0 netns {holder}"
            ));
            ip(&format!("link set port{host} master hub up"));
            let at_host = |text: &str| network.run(host, &format!("ip {text}")).unwrap();
            at_host("link set lo up");
            at_host(&format!("link set eth0 address {} up", hardware(host)));
            at_host(&format!("address add {}/24 dev eth0", address(host)));
        }
        // `cut` writes only what changes. Going from all ways cut to none therefore fills every neighbour table.
        let all = (0..hosts).flat_map(|from| (0..hosts).map(move |to| (from, to)));
        network.cuts = all.filter(|(from, to)| from != to).collect();
        network.cut(Cuts::new());
        network
    }

    pub(super) fn command(&self, host: usize, program: &str) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net=/proc/{}/ns/net", self.holders[host].id()));
        command.arg(program);
        command
    }

    fn run(&self, host: usize, text: &str) -> Result<(), String> {
        let (program, arguments) = text.split_once(' ').unwrap();
        run(self.command(host, program).args(words(arguments)))
    }

    /// Drops what is sent on these ways, and on no others.
    pub(super) fn cut(&mut self, cuts: Cuts) {
        for (from, to) in self.cuts.symmetric_difference(&cuts) {
            let neighbour = match cuts.contains(&(*from, *to)) {
                true => "02:00:00:00:ff:ff".to_owned(),
                false => hardware(*to),
            };
            let address = address(*to);
            let change =
                format!("ip neighbour replace {address} lladdr {neighbour} dev eth0 nud permanent");
            self.run(*from, &change).unwrap();
        }
        self.cuts = cuts;
    }

    /// Lets a host send so little that its packets wait in a queue. The error says that this kernel cannot.
    pub(super) fn slow_down(&self, host: usize) -> Result<(), String> {
        let change = "tc qdisc replace dev eth0 root tbf rate 256kbit burst 4kb latency 800ms";
        self.run(host, change)
    }

    pub(super) fn speed_up(&self, host: usize) {
        // There is nothing to remove if this kernel cannot slow down.
        let _ = self.run(host, "tc qdisc del dev eth0 root");
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        for holder in &mut self.holders {
            drop(holder.stdin.take());
            let _ = holder.wait();
        }
    }
}

fn holder() -> Child {
    let mut holder = Command::new("unshare")
        .args(["--net", "sh", "-c", "echo there; exec cat"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut line = String::new();
    let output = holder.stdout.as_mut().unwrap();
    BufReader::new(output).read_line(&mut line).unwrap();
    assert_eq!(line, "there\n");
    holder
}
