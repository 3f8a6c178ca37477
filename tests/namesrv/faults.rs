//! Name servers that agree, on bad disks and with a silent DNS server. A library in `LD_PRELOAD` simulates these.

use std::path::Path;

use minimq_testkit::Program;
use tempfile::TempDir;

use super::consensus::{leader, peers, report, start, told};
use super::harness::{NameServer, WAIT, program};

/// Each fault begins when the working directory has a file with its name. No real DNS server is asked.
const LIBRARY: &str = r#"
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <netdb.h>
#include <signal.h>
#include <string.h>
#include <unistd.h>
#define HAS(fault) (!access(fault, F_OK))
#define REAL(name) ((__typeof__(name) *) dlsym(RTLD_NEXT, #name))

int fdatasync(int file) {
    if (HAS("full")) { errno = ENOSPC; return -1; }
    if (HAS("broken")) { errno = EIO; return -1; }
    if (HAS("slow")) usleep(900000);
    if (HAS("sluggish")) usleep(200000);
    while (HAS("stuck")) usleep(10000);
    return REAL(fdatasync)(file);
}

ssize_t pwrite64(int file, const void *bytes, size_t n, off64_t at) {
    const char *last_step = "\"configs\":[[0,1]]";
    if (HAS("crash") && memmem(bytes, n, last_step, strlen(last_step))) raise(SIGKILL);
    return REAL(pwrite64)(file, bytes, n, at);
}

int getaddrinfo(const char *name, const char *port, const struct addrinfo *hints, struct addrinfo **found) {
    if (HAS("silent")) { write(2, "looks up\n", 9); for (;;) sleep(60); }
    return REAL(getaddrinfo)("127.0.0.1", port, hints, found);
}
"#;

pub(super) fn start_faulty(folder: TempDir, list: &str, id: u64, addr: &str) -> NameServer {
    let home = folder.path();
    let mut process = program(home, &["--listen", addr]);
    process
        .args(["--set", "enableControllerInNamesrv=true"])
        .args(["--set", &format!("controllerDLegerSelfId=n{id}")])
        .args(["--set", &format!("controllerDLegerPeers={list}")])
        .env("LD_PRELOAD", crate::preload::compile(home, LIBRARY))
        .current_dir(home);
    let mut program = Program::spawn_in(process, home);
    let addr = program.wait_until_ready().parse().unwrap();
    NameServer {
        program,
        addr,
        folder,
    }
}

fn start_all(list: &str, addrs: &[String]) -> Vec<NameServer> {
    let one =
        |(id, addr): (u64, &String)| start_faulty(tempfile::tempdir().unwrap(), list, id, addr);
    let servers: Vec<_> = (0..).zip(addrs).map(one).collect();
    // A log that has this change also has the earlier entry that names the members.
    WAIT.until("a first change", || {
        report(&servers, 1, (0, 0), None);
        let has_it =
            |(id, server): (u64, &NameServer)| log_has(server.folder.path(), id, "broker-a");
        (0..).zip(&servers).all(has_it)
    });
    servers
}

pub(super) fn log_has(home: &Path, id: u64, text: &str) -> bool {
    let log = std::fs::read(home.join(format!("namesrv/controller/n{id}/log"))).unwrap();
    String::from_utf8_lossy(&log).contains(text)
}

pub(super) fn begin_fault(server: &NameServer, fault: &str) {
    std::fs::write(server.folder.path().join(fault), "").unwrap();
}

#[test]
fn slow_disks_delay_an_election_and_do_not_prevent_it() {
    let (list, addrs) = peers(&[0, 1, 2]);
    let mut servers = start_all(&list, &addrs);
    let first = leader(&servers);
    servers
        .iter()
        .for_each(|server| begin_fault(server, "slow"));
    servers.retain(|server| server.addr.to_string() != first);
    WAIT.until("an answer of a new leader", || told(&servers));
}

#[test]
fn a_name_that_does_not_resolve_occupies_one_thread() {
    let (list, addrs) = peers(&[0, 1, 2]);
    let mut servers = start_all(&list.replace("n2-127.0.0.1", "n2-localhost"), &addrs);
    servers
        .iter()
        .for_each(|server| begin_fault(server, "silent"));
    servers.truncate(2);
    // The first election of a master takes 5 s, in which n2 is called many times.
    WAIT.until("a master", || report(&servers, 0, (0, 0), None).0 > 0);
    let lookups = |server: &NameServer| server.program.log().matches("looks up").count();
    WAIT.until("a look-up", || {
        servers.iter().any(|server| lookups(server) > 0)
    });
    assert!(servers.iter().all(|server| lookups(server) <= 1));
}

#[test]
fn a_name_server_that_cannot_write_its_log_ends_with_the_reason() {
    let (list, addrs) = peers(&[0]);
    let mut servers = start_all(&list, &addrs);
    begin_fault(&servers[0], "broken");
    report(&servers, 2, (0, 0), None);
    let program = &mut servers[0].program;
    assert_eq!(program.wait().code(), Some(1));
    let log = program.log();
    assert!(
        log.contains("controllerStorePath") && log.contains("Input/output error"),
        "{log}"
    );
}

#[test]
fn a_name_server_on_a_full_disk_stops_and_starts_and_goes_on_when_there_is_room() {
    let (list, addrs) = peers(&[0]);
    let mut servers = start_all(&list, &addrs);
    let home = servers[0].folder.path().to_owned();
    let has_stored = |servers: &[NameServer], broker: i64| {
        report(servers, broker, (0, 0), None);
        let address = format!("127.0.0.1:{}", 1000 + broker);
        told(servers).is_some_and(|set| {
            let mut members = set.not_in_sync_replicas.iter().chain(&set.in_sync_replicas);
            members.any(|member| member.broker_address == address)
        })
    };
    for (broker, restarts) in [(2, false), (3, true)] {
        begin_fault(&servers[0], "full");
        WAIT.until("the name server says that its disk is full", || {
            report(&servers, broker, (0, 0), None);
            let log = servers[0].program.log();
            log.matches("the disk is full").count() > log.matches("has room again").count()
        });
        if restarts {
            servers[0].program.stop();
            servers[0].program.start_again();
        }
        std::fs::remove_file(home.join("full")).unwrap();
        WAIT.until("the new member", || has_stored(&servers, broker));
    }
}

#[test]
fn a_change_of_the_members_is_completed_after_a_crash() {
    let (list, addrs) = peers(&[0, 1]);
    let mut alone = start_all(&format!("n0-{}", addrs[0]), &addrs[..1]);
    // Raft changes the members in two steps: to both the old and the new ones, and then to the new ones alone. The
    // fault kills n0 when it writes the second step.
    begin_fault(&alone[0], "crash");
    let mut first = start_faulty(alone.remove(0).stop(), &list, 0, &addrs[0]);
    let second = start(tempfile::tempdir().unwrap(), &list, 1, &addrs[1]);
    assert!(!first.program.wait().success());
    assert!(log_has(first.folder.path(), 0, r#""configs":[[0],[0,1]]"#));
    let _first = start(first.folder, &list, 0, &addrs[0]);
    WAIT.until("the new members alone", || {
        log_has(second.folder.path(), 1, r#""configs":[[0,1]]"#)
    });
}
