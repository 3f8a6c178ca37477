//! Nodes whose disks hang or are slow. `broker/src/simulation/sickness` has the times, and the cases in which nothing
//! may change.

use std::path::Path;

use minimq_client::{Message, Producer};
use minimq_protocol::code::response;
use minimq_testkit::Mount;

use super::*;
use crate::broker_process::{Wire, broker_command};
use crate::metrics::{figures_show, readiness, values};

/// Each fault lasts while the file exists that its variable names.
const SICK_DISK: &str = r#"
#define _GNU_SOURCE
#include <dlfcn.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <unistd.h>
#define HAS(fault) (!access(getenv(fault), F_OK))
#define REAL(name) ((__typeof__(name) *) dlsym(RTLD_NEXT, #name))

static void wait_for_disk(void) {
    if (HAS("SLOW")) usleep(400000);
    while (HAS("HUNG")) usleep(10000);
}

int fsync(int file) { wait_for_disk(); return REAL(fsync)(file); }
int fdatasync(int file) { wait_for_disk(); return REAL(fdatasync)(file); }
int msync(void *at, size_t n, int how) { wait_for_disk(); return REAL(msync)(at, n, how); }
"#;

const ALL: [usize; 3] = [0, 1, 2];

/// Three nodes with a producer. Creating the file `slow-N` or `hung-N` gives the disk of node N that fault.
struct Scene {
    producer: Producer,
    machines: Machines,
}

impl Scene {
    async fn new() -> Self {
        let mut machines = Machines::new(3);
        let library = crate::preload::compile(machines.folder.path(), SICK_DISK);
        for machine in ALL {
            let mut command = machines.command(machine, &ALL, "--key cluster.key");
            command.env("LD_PRELOAD", &library);
            command.env("SLOW", format!("slow-{machine}"));
            command.env("HUNG", format!("hung-{machine}"));
            machines.running.insert(machine, Program::spawn(command));
        }
        for machine in ALL {
            machines.node(machine).wait_for_line(READY);
        }
        machines.eventually("topic create T --queues 1");
        machines.eventually("user create shop -p secret-of-shop -t Super");
        let client = machines.client("shop", "secret-of-shop").await;
        let producer = client.producer("P").build().await.unwrap();
        Self { producer, machines }
    }

    fn master(&self) -> usize {
        let state = self.machines.eventually("getSyncStateSet -b broker-a");
        let is_master = |machine: &usize| {
            state.contains(&format!("#MasterAddr\t{}", self.machines.broker(*machine)))
        };
        let master = ALL.into_iter().find(is_master);
        master.unwrap_or_else(|| panic!("{state}"))
    }

    fn probe(&self, machine: usize) -> Run {
        let port = self.machines.ports[machine] + BROKER_METRICS_OFFSET;
        finish(&mut self.machines.minimq(&format!("probe {port}")))
    }

    /// Sends until a message is stored and `is_done` holds.
    async fn send_until(&self, what: &str, is_done: impl Fn() -> bool) {
        let attempt = Within::seconds(90).attempt_async(async || {
            let sent = self.producer.send(Message::new("T", "one")).await;
            sent.is_ok() && is_done()
        });
        assert!(attempt.await.is_some(), "{what}");
    }

    /// Waits until the log, the probe and `cluster health` all say that the disk of this machine has this sickness.
    fn assert_names(&mut self, machine: usize, sickness: &str) {
        let text = format!("on {} {sickness}", self.machines.broker(machine));
        self.machines.node(machine).wait_for_output(&text);
        assert_says(&self.probe(machine).out, &[&text]);
        WAIT.until("health names the machine", || {
            let health = self.machines.run("cluster health --stuck 1");
            health.out.contains(&text)
        });
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "time is its subject, so it runs alone; .ci/run runs it"]
async fn a_master_whose_disk_hangs_is_named_and_replaced_and_comes_back() {
    minimq_testkit::turn::take_alone();
    let mut scene = Scene::new().await;
    let master = scene.master();
    let fault = scene.machines.path(&format!("hung-{master}"));
    std::fs::write(&fault, "").unwrap();
    scene
        .send_until("another master takes sends", || true)
        .await;
    scene.assert_names(master, "hangs");
    scene.machines.assert_health(
        "3 of 3 nodes run. Sends work, but may not survive the loss of a node.",
        &[master],
    );
    let probe = scene.probe(master);
    assert!(
        probe.status != 0 && !probe.out.contains("no master"),
        "{probe:?}"
    );
    let health = scene.machines.run("cluster health --stuck 1").out;
    assert!(!health.contains("start the other name servers"), "{health}");
    assert_says(&scene.machines.run("topic create Other").err, &["hangs"]);

    scene.machines.node(master).kill();
    scene.machines.node(master).spawn_again();
    scene
        .machines
        .node(master)
        .wait_for_line("check whether that disk hangs");
    std::fs::remove_file(fault).unwrap();
    let is_back = || scene.machines.is_ready(master);
    scene.send_until("the node is back", is_back).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a long scenario; .ci/run runs it"]
async fn a_slow_master_hands_over_and_leaves_the_set_until_another_node_dies() {
    let mut scene = Scene::new().await;
    let slow = scene.master();
    std::fs::write(scene.machines.path(&format!("slow-{slow}")), "").unwrap();
    let is_out = || {
        scene
            .probe(slow)
            .out
            .contains("It is out of the in-sync set")
    };
    scene.send_until("the slow node is out", is_out).await;
    scene.assert_names(slow, "is slow");
    assert!(!scene.machines.is_ready(slow));

    let master = scene.master();
    assert_ne!(master, slow);
    let other = ALL.into_iter().find(|node| ![slow, master].contains(node));
    scene.machines.node(other.unwrap()).kill();
    let is_ready = || scene.machines.is_ready(slow);
    scene.send_until("the slow node is needed", is_ready).await;
}

#[test]
fn a_lone_broker_that_does_not_wait_for_its_disk_refuses_sends_while_that_hangs() {
    let folder = tempfile::tempdir().unwrap();
    let (fault, store) = (folder.path().join("hung"), folder.path().join("store"));
    let mut command = broker_command(&store, &[]);
    command.env(
        "LD_PRELOAD",
        crate::preload::compile(folder.path(), SICK_DISK),
    );
    command
        .env("SLOW", folder.path().join("slow"))
        .env("HUNG", &fault);
    let broker = Program::start(command);
    let mut wire = Wire::connect(&broker.address).unwrap();
    let mut send = || {
        wire.send(1, 0, "one".to_owned()).unwrap();
        wire.next().unwrap()
    };
    assert_eq!(send().code, response::SUCCESS);
    std::fs::write(&fault, "").unwrap();
    WAIT.until("a refusal", || send().remark().contains("the disk hangs"));
    std::fs::remove_file(fault).unwrap();
    WAIT.until("a send", || send().code == response::SUCCESS);
}

/// Freezes a file system until it is dropped. Drop it before the nodes: a process that waits for a frozen file system
/// cannot be killed.
struct Frozen<'p>(&'p Path);

impl<'p> Frozen<'p> {
    fn new(path: &'p Path) -> Self {
        let run = finish(Command::new("fsfreeze").arg("--freeze").arg(path));
        assert_eq!(run.status, 0, "{run:?}");
        Self(path)
    }
}

impl Drop for Frozen<'_> {
    fn drop(&mut self) {
        finish(Command::new("fsfreeze").arg("--unfreeze").arg(self.0));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lone_node_says_that_its_file_system_is_frozen() {
    let folder = tempfile::tempdir().unwrap();
    let image = folder.path().join("image");
    let Some(disk) = Mount::image(&image, 256 << 20, &["mkfs.ext4", "-q"], "loop") else {
        return minimq_testkit::skip("an ext4 cannot be mounted");
    };
    let mut machines = Machines::new(1);
    std::os::unix::fs::symlink(disk.path(), machines.path("data-0")).unwrap();
    std::fs::remove_dir(disk.path().join("lost+found")).unwrap();
    machines.start_all(&[0], "--insecure");
    let produce = |machines: &Machines| machines.run_bare("topic produce T one").status;
    assert_eq!(machines.run_bare("topic create T").status, 0);
    assert_eq!(produce(&machines), 0);

    let frozen = Frozen::new(disk.path());
    assert_ne!(produce(&machines), 0);
    let monitoring = format!("127.0.0.1:{}", machines.ports[0] + BROKER_METRICS_OFFSET);
    machines
        .node(0)
        .wait_for_output("hangs: a write has not finished");
    readiness(&monitoring, 503, "whether its file system is frozen").await;
    figures_show(&monitoring, |text| {
        values(text, "minimq_disk_hung", &[]) == [1.0]
    })
    .await;

    drop(frozen);
    readiness(&monitoring, 200, "ok").await;
    WAIT.until("a send", || produce(&machines) == 0);
}
