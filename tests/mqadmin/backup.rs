//! `backup` and `restore`, and `storeVerify` of stores that need their recovery.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::mpsc;

use minimq::{ClusterBuilder, Data, Role};
use serde_json::Value;

use super::deployed_filters::DIVISIBLE;
use super::support::{Lab, Run, WAIT, bare, exit, finish, runtime, tool};
use crate::broker_process::{Wire, broker_command, produce, pull_all, start_broker};

pub(super) fn start(builder: ClusterBuilder, data: &Path) -> Lab {
    // `minimq` takes a folder that it has not made only with this file.
    std::fs::create_dir_all(data).unwrap();
    std::fs::write(data.join("minimq-data"), "1\n").unwrap();
    let builder = builder
        .data(Data::Folder(data.to_owned()))
        .set("mappedFileSizeCommitLog", "65536");
    Lab {
        cluster: runtime().block_on(builder.start()).unwrap(),
    }
}

pub(super) fn plain() -> ClusterBuilder {
    crate::cluster_builder().filter_servers(0)
}

fn json(line: &str) -> Value {
    let run = bare(&format!("{line} -o json"));
    assert_eq!((run.status, &*run.err), (0, ""), "{line}: {run:?}");
    serde_json::from_str(&run.out).unwrap()
}

#[track_caller]
pub(super) fn is_refused(run: Run, words: &str) {
    assert!(run.status != 0 && run.err.contains(words), "{run:?}");
}

/// All files below a folder, with their contents.
pub(super) fn files(folder: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let entries = std::fs::read_dir(folder)
        .into_iter()
        .flatten()
        .map(|entry| entry.unwrap().path());
    let contents = |path: PathBuf| match path.is_dir() {
        true => files(&path),
        false => [(path.clone(), std::fs::read(path).unwrap())].into(),
    };
    entries.flat_map(contents).collect()
}

/// The bodies of a topic by their offsets in its only queue.
pub(super) fn bodies(lab: &Lab, topic: &str) -> Vec<(i64, String)> {
    let out = lab.ok(&format!(
        "topic consume {topic} --each json --begin beginning --end now"
    ));
    let lines = out
        .lines()
        .map(|line| serde_json::from_str::<Value>(line).unwrap());
    lines
        .map(|one| {
            (
                one["queueOffset"].as_i64().unwrap(),
                one["body"].as_str().unwrap().to_owned(),
            )
        })
        .collect()
}

/// A text that compression does not make much shorter.
fn noise(len: usize) -> String {
    let mut random = minimq_testkit::Random::new(38);
    (0..len)
        .map(|_| char::from(b'A' + random.below(58) as u8))
        .collect()
}

/// Sends so many messages, each of which needs a file of the log.
pub(super) fn fill(lab: &Lab, topic: &str, count: usize) {
    let body = noise(50_000);
    for _ in 0..count {
        lab.send(topic, &body, "");
    }
}

pub(super) fn crc32(bytes: &[u8]) -> u32 {
    let mut sum = flate2::Crc::new();
    sum.update(bytes);
    sum.sum()
}

/// Changes the lines of a manifest, and gives it the checksum that fits them. Line 2 is `file-size BYTES`. The lines
/// `part FROM TO CHECKSUM` begin at 3, and the lines `run START END TIME CHECKSUM` follow them.
fn edit_manifest(backup: &Path, edit: impl FnOnce(&mut Vec<String>)) {
    let text = std::fs::read_to_string(backup.join("manifest")).unwrap();
    let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
    lines.pop();
    edit(&mut lines);
    let text = lines.join("\n") + "\n";
    let sum = crc32(text.as_bytes());
    std::fs::write(backup.join("manifest"), format!("{text}sum {sum}\n")).unwrap();
}

fn numbered(all: &[(i64, &str)]) -> Vec<(i64, String)> {
    all.iter()
        .map(|(offset, body)| (*offset, (*body).to_owned()))
        .collect()
}

/// Backs a broker up twice under load, deletes its store and restores it. `run` runs a line of `mqadmin`. Returns the
/// end of the backup's log.
fn survives_the_loss_of_its_store(place: &str, run: impl Fn(&str) -> Value) -> i64 {
    let folder = tempfile::tempdir().unwrap();
    let store = folder.path().join("store");
    let mut broker = start_broker(&store, &[]);
    let (address, (told, answers)) = (broker.address.clone(), mpsc::channel());
    let producer = std::thread::spawn(move || produce(&address, "p", &[], &told));
    let backup = format!("backup {place} -b {}", broker.address);
    // Counts the messages that are acknowledged before the second backup begins.
    let mut before = answers.iter().take(4000).count();
    let first = run(&backup);
    before += answers.iter().take(1000).count() + answers.try_iter().take(100_000).count();
    let second = run(&backup);
    broker.kill();
    let acknowledged = producer.join().unwrap();
    let end = second["end"].as_i64().unwrap();
    assert_eq!(
        second["copied"],
        end - first["end"].as_i64().unwrap(),
        "only what is new"
    );

    std::fs::remove_dir_all(&store).unwrap();
    assert_eq!(
        run(&format!("restore {place} {}", store.display()))["end"],
        end
    );
    let verified = bare(&format!("storeVerify {}", store.display()));
    assert!(
        verified.status == 0 && verified.out.contains("not damaged"),
        "{verified:?}"
    );
    let mut broker = start_broker(&store, &[]);
    let found = pull_all(&broker);
    // One connection has sent them all, so they were acknowledged in the order of their numbers.
    let is_earlier =
        |body: &str| body.split('-').nth(1).unwrap().parse::<usize>().unwrap() < before;
    let earlier = Vec::from_iter(acknowledged.iter().filter(|(_, body)| is_earlier(body)));
    assert!(
        earlier.len() == before
            && earlier
                .into_iter()
                .all(|(place, body)| found.get(place) == Some(body))
    );
    broker.stop();
    assert_eq!(
        json(&format!("storeVerify {}", store.display()))["sound"],
        true
    );
    end
}

#[test]
fn a_backup_under_load_has_every_acknowledged_message_and_is_as_large_as_they_are() {
    let folder = tempfile::tempdir().unwrap();
    let end = survives_the_loss_of_its_store(folder.path().to_str().unwrap(), json);
    let size: usize = files(folder.path()).values().map(Vec::len).sum();
    assert!(
        (end..end + 10_000).contains(&(size as i64)),
        "{size} bytes for {end}"
    );
}

/// SeaweedFS with the bucket `backups`, on eight ports of which S3 has the first.
#[cfg(feature = "s3")]
pub(super) fn s3_server(folder: &Path, first: u16) -> minimq_testkit::Program {
    let account = concat!(
        r#"{"identities":[{"name":"a","credentials":[{"accessKey":"key","secretKey":"secret"}],"#,
        r#""actions":["Admin"]}]}"#,
    );
    std::fs::write(folder.join("s3.json"), account).unwrap();
    let mut weed = Command::new("weed");
    weed.args([
        "server",
        "-s3",
        "-ip=127.0.0.1",
        "-dir=.",
        "-s3.config=s3.json",
        "-master.telemetry=false",
        "-s3.port.iceberg=0",
    ]);
    weed.args([
        "-master.volumeSizeLimitMB=200",
        "-volume.max=30",
        "-volume.minFreeSpace=0",
        "-master.peers=none",
    ]);
    weed.args(["-filer.localSocket=filer.sock", "-s3.localSocket=s3.sock"]);
    for (part, port) in ["s3", "master", "volume", "filer"]
        .into_iter()
        .zip((first..).step_by(2))
    {
        weed.args([
            format!("-{part}.port={port}"),
            format!("-{part}.port.grpc={}", port + 1),
        ]);
    }
    weed.current_dir(folder);
    let server = minimq_testkit::Program::spawn_in(weed, folder);
    let bucket = format!("http://127.0.0.1:{}/buckets/backups/probe", first + 6);
    let patiently = minimq_testkit::wait::Within::seconds(120);
    patiently.until("a bucket", || ureq::put(&bucket).send("x").is_ok());
    patiently.until("its S3 port", || {
        std::net::TcpStream::connect(("127.0.0.1", first)).is_ok()
    });
    server
}

#[cfg(feature = "s3")]
#[test]
#[ignore = "needs the program `weed` of SeaweedFS"]
fn a_backup_goes_to_s3() {
    let folder = tempfile::tempdir().unwrap();
    let first = minimq_testkit::ports::free(8);
    let _weed = s3_server(folder.path(), first);
    let run = |line: &str, secret: &str| {
        let mut command = tool();
        command.env_clear().envs([
            ("AWS_ACCESS_KEY_ID", "key"),
            ("AWS_SECRET_ACCESS_KEY", secret),
            ("AWS_ALLOW_HTTP", "true"),
        ]);
        finish(
            command
                .env("AWS_ENDPOINT", format!("http://127.0.0.1:{first}"))
                .args(line.split(' '))
                .args(["-o", "json"]),
        )
    };
    survives_the_loss_of_its_store("s3://backups/Köln~1/a+b=50%", |line| {
        let run = run(line, "secret");
        serde_json::from_str(&run.out).unwrap_or_else(|_| panic!("{line}: {run:?}"))
    });
    let store = folder.path().join("store").display().to_string();
    is_refused(
        run(&format!("restore s3://backups/prod/b0 {store}"), "wrong"),
        "AWS_SECRET_ACCESS_KEY",
    );
    is_refused(
        run(&format!("restore s3://backups/other {store}"), "secret"),
        "is no backup",
    );
    is_refused(
        run(&format!("restore s3://missing/b0 {store}"), "secret"),
        "the bucket missing does not exist",
    );
}

#[test]
fn a_restored_broker_has_its_offsets_timers_and_filters_and_a_backup_goes_on_at_a_slave() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name).display().to_string();
    let lab = start(
        crate::cluster_builder().replicas(2),
        &folder.path().join("old"),
    );
    lab.topic("T", 1);
    for number in 0..6 {
        lab.ok(&format!(
            "topic produce T m{number} --property SequenceId={number}"
        ));
    }
    lab.ok(&format!("backup {} -b broker-a", path("backup")));
    lab.ok("updateSubGroup -c DefaultCluster -g G -r 3");
    lab.ok("topic consume T -g G --max 2 --idle 60");
    lab.ok("topic produce T later --after 10d");
    std::fs::write(path("module.wat"), DIVISIBLE).unwrap();
    lab.ok(&format!("filter deploy divisible {}", path("module.wat")));
    lab.ok("filter attach divisible -g G -t T --param by=2");
    runtime()
        .block_on(lab.cluster.stop_role(Role::Broker(0)))
        .unwrap();
    lab.ok(&format!(
        "backup {} -b {}",
        path("backup"),
        lab.cluster.slaves()[0]
    ));
    drop(lab);

    json(&format!(
        "restore {} {}",
        path("backup"),
        path("new/broker-a")
    ));
    let lab = start(crate::cluster_builder(), &folder.path().join("new"));
    assert_eq!(bodies(&lab, "T").len(), 6);
    assert_eq!(lab.json("consumerProgress -g G")["diffTotal"], 4);
    assert_eq!(
        lab.ok("timer list T").lines().count(),
        2,
        "a heading and the timer"
    );
    let filtered = WAIT
        .until("the filter", || {
            Some(lab.line("topic consume T -g G --max 2 --idle 60")).filter(|run| run.status == 0)
        })
        .out;
    assert!(
        filtered.contains("m2") && filtered.contains("m4") && !filtered.contains("m3"),
        "{filtered}"
    );
}

#[test]
fn a_restore_up_to_a_time_undoes_the_deletion_of_a_topic() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name).display().to_string();
    let lab = start(plain(), &folder.path().join("old"));
    let backup = || {
        lab.json(&format!("backup {} -b broker-a", path("backup")))["time"]
            .as_i64()
            .unwrap()
    };
    let now = || {
        let time = minimq_common::clock::Clock::system().now_ms();
        WAIT.until("the next ms", || {
            minimq_common::clock::Clock::system().now_ms() > time
        });
        time
    };
    // The time after each send. T is created three times, and gets two messages each time.
    let mut times = Vec::new();
    for life in ["first", "second", "third"] {
        lab.topic("T", 1);
        for _ in 0..2 {
            lab.send("T", life, "");
            times.push(now());
        }
        if life == "first" {
            backup();
        }
        if life != "third" {
            lab.ok("deleteTopic -c DefaultCluster -t T --yes");
        }
    }
    let last = backup();
    for (until, expected) in [
        (times[0], &[(0, "first")][..]),
        (times[1], &[(0, "first"), (1, "first")]),
        (times[2], &[(0, "second")]),
        (times[4], &[(0, "third")]),
        (last + 60_000, &[(0, "third"), (1, "third")]),
    ] {
        let data = folder.path().join(until.to_string());
        let restored = json(&format!(
            "restore {} {}/broker-a --until {until}",
            path("backup"),
            data.display()
        ));
        assert_eq!(restored["time"], until.min(last));
        let restored = start(plain(), &data);
        restored.send("T", "new", "");
        restored.stored("T", expected.len() as i64 + 1);
        assert_eq!(
            bodies(&restored, "T"),
            numbered(&[expected, &[(expected.len() as i64, "new")]].concat()),
            "{until}"
        );
        if until < last {
            is_refused(
                restored.line(&format!("backup {} -b broker-a", path("backup"))),
                "cannot be continued",
            );
        }
    }
    is_refused(
        bare(&format!(
            "restore {} {} --until 1000",
            path("backup"),
            path("early")
        )),
        "choose a later time",
    );
    assert!(files(&folder.path().join("early")).is_empty());
}

#[test]
fn queues_whose_messages_have_expired_go_on_at_their_offsets() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name).display().to_string();
    let lab = start(plain(), &folder.path().join("old"));
    lab.topic("Quiet", 1);
    lab.topic("Busy", 1);
    lab.send("Quiet", "expired", "");
    lab.ok(&format!("backup {} -b broker-a", path("backup")));
    for _ in 0..12 {
        lab.send("Busy", &noise(30_000), "");
    }
    drop(lab);
    // A stopped broker has its tables in config/ too, so the test can delete the oldest files of the log as retention
    // does.
    let store = folder.path().join("old/broker-a");
    std::fs::remove_file(store.join(format!("commitlog/{:020}", 0))).unwrap();
    std::fs::remove_file(store.join(format!("commitlog/{:020}", 65_536))).unwrap();
    let lab = start(plain(), &folder.path().join("old"));
    let told = lab.ok(&format!("backup {} -b broker-a", path("backup")));
    assert!(told.contains("that no run had copied"), "{told}");
    let kept = bodies(&lab, "Busy");

    assert_eq!(
        json(&format!(
            "restore {} {}",
            path("backup"),
            path("new/broker-a")
        ))["from"],
        131_072
    );
    let restored = start(plain(), &folder.path().join("new"));
    restored.send("Quiet", "new", "");
    restored.stored("Quiet", 2);
    assert_eq!(
        (bodies(&restored, "Quiet"), bodies(&restored, "Busy")),
        (numbered(&[(1, "new")]), kept)
    );
}

#[test]
fn wrong_places_other_brokers_and_damaged_backups_are_refused_and_nothing_changes() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name).display().to_string();
    let lab = start(plain().brokers(2), &folder.path().join("data"));
    lab.ok(&format!("backup {} -b broker-a --dry-run", path("backup")));
    is_refused(
        bare(&format!("restore {} {}", path("backup"), path("new"))),
        "is no backup",
    );
    lab.ok(&format!("backup {} -b broker-a", path("backup")));
    let sound = files(&folder.path().join("backup"));
    let other = start(plain(), &folder.path().join("other"));
    other.topic("T", 1);
    other.send("T", &noise(30_000), "");
    for (run, words) in [
        (
            lab.line(&format!("backup {} -b broker-b", path("backup"))),
            "one of broker-a, not of broker-b",
        ),
        (
            other.line(&format!("backup {} -b broker-a", path("backup"))),
            "log differs",
        ),
        (
            lab.line(&format!("backup {} -b broker-a", path("data"))),
            "choose an empty folder",
        ),
        (
            lab.line(&format!(
                "backup {} -b {}",
                path("second"),
                lab.name_server()
            )),
            "makes no backups",
        ),
        (
            lab.line("backup /proc/no-such-folder -b broker-a"),
            "cannot write /proc/no-such-folder/log/",
        ),
        (
            lab.line("backup ftp://host/path -b broker-a"),
            "neither a folder nor s3://",
        ),
        (
            bare(&format!(
                "restore {} {}",
                path("backup"),
                path("data/broker-b")
            )),
            "is not empty",
        ),
    ] {
        is_refused(run, words);
    }
    assert_eq!(files(&folder.path().join("backup")), sound);
    for (file, bytes) in &sound {
        let mut flipped = bytes.clone();
        flipped[bytes.len() / 2] ^= 1;
        for damaged in [&flipped[..], &bytes[..bytes.len() / 2]] {
            std::fs::write(file, damaged).unwrap();
            is_refused(
                bare(&format!("restore {} {}", path("backup"), path("new"))),
                &format!("is damaged: {}", file.display()),
            );
            is_refused(
                bare(&format!(
                    "restore {} {} --dry-run",
                    path("backup"),
                    path("new")
                )),
                "is damaged",
            );
            assert!(files(&folder.path().join("new")).is_empty());
        }
        if file.parent().unwrap().ends_with("log") {
            is_refused(
                lab.line(&format!("backup {} -b broker-a", path("backup"))),
                "is missing or cut",
            );
        }
        std::fs::write(file, bytes).unwrap();
    }
    // A killed restore leaves these behind.
    std::fs::create_dir_all(path("new/commitlog.unfinished")).unwrap();
    std::fs::write(path("new/checkpoint.tmp"), "").unwrap();
    is_refused(
        finish(&mut broker_command(&folder.path().join("new"), &[])),
        "has not finished",
    );
    json(&format!("restore {} {}", path("backup"), path("new")));
}

#[test]
fn a_run_copies_what_earlier_runs_have_left_out() {
    let folder = tempfile::tempdir().unwrap();
    let backup = folder.path().join("backup");
    let lab = start(plain(), &folder.path().join("old"));
    lab.topic("T", 1);
    fill(&lab, "T", 6);
    let take = format!("backup {} -b broker-a", backup.display());
    lab.ok(&take);
    // Runs at a member that had already deleted these two files of the log would leave such gaps.
    for from in [0, 3 * 65_536] {
        let name = format!("log/{from:020}-{:020}", from + 65_536);
        std::fs::remove_file(backup.join(name)).unwrap();
        edit_manifest(&backup, |lines| {
            lines.retain(|line| !line.starts_with(&format!("part {from} ")));
        });
    }
    let new = folder.path().join("new");
    let restore = format!("restore {} {}/broker-a", backup.display(), new.display());
    is_refused(bare(&restore), "no part at offset 0. Run `backup` again");

    // The part before a gap must be of this log too.
    let sound = std::fs::read(backup.join("manifest")).unwrap();
    edit_manifest(&backup, |lines| {
        lines[4] = "part 131072 196608 1".to_owned()
    });
    is_refused(lab.line(&take), "log differs");
    std::fs::write(backup.join("manifest"), sound).unwrap();

    lab.send("T", "newest", "");
    lab.ok(&take);
    json(&restore);
    let restored = bodies(&start(plain(), &new), "T");
    assert_eq!((restored.len(), restored), (7, bodies(&lab, "T")));
}

#[test]
fn a_folder_takes_one_run_at_a_time_and_keeps_the_parts_of_one_that_broke_off() {
    let folder = tempfile::tempdir().unwrap();
    let backup = folder.path().join("backup");
    let lab = start(plain(), &folder.path().join("old"));
    lab.topic("T", 1);
    fill(&lab, "T", 18);
    let take = format!("backup {} -b broker-a", backup.display());
    std::fs::create_dir(&backup).unwrap();
    // A file has the name of the folder `queues`, so the run fails after it has stored all parts.
    std::fs::write(backup.join("queues"), "").unwrap();
    is_refused(lab.line(&take), "cannot write");
    std::fs::remove_file(backup.join("queues")).unwrap();
    assert!(backup.join("progress").exists());

    let other_run = std::fs::File::create(backup.join("lock")).unwrap();
    other_run.lock().unwrap();
    let before = files(&backup);
    is_refused(lab.line(&take), "another run is writing");
    assert_eq!(files(&backup), before);
    // A killed run leaves its lock file and temporary files behind.
    other_run.unlock().unwrap();
    for name in ["manifest.0f.tmp", "log/0-1.0f.tmp"] {
        std::fs::write(backup.join(name), "").unwrap();
    }

    let run = lab.json(&take);
    assert!(run["copied"].as_i64().unwrap() < 65_536, "{run}");
    assert!(!backup.join("log/0-1.0f.tmp").exists());
    assert!(!backup.join("progress").exists() && !backup.join("lock").exists());
    let new = folder.path().join("new");
    json(&format!(
        "restore {} {}/broker-a",
        backup.display(),
        new.display()
    ));
    assert_eq!(bodies(&start(plain(), &new), "T"), bodies(&lab, "T"));
}

#[test]
fn restore_refuses_lengths_and_offsets_that_do_not_fit_though_their_checksums_do() {
    let folder = tempfile::tempdir().unwrap();
    let (backup, new) = (folder.path().join("backup"), folder.path().join("new"));
    let lab = start(plain(), &folder.path().join("old"));
    lab.topic("T", 1);
    fill(&lab, "T", 2);
    lab.ok(&format!("backup {} -b broker-a", backup.display()));
    let sound = files(&backup);
    let assert_refused_and_undo_damage = |words: &str| {
        let run = bare(&format!("restore {} {}", backup.display(), new.display()));
        assert!(
            run.status == exit::REFUSED && run.err.contains(words),
            "{words}: {run:?}"
        );
        assert!(files(&new).is_empty());
        for (file, bytes) in &sound {
            std::fs::write(file, bytes).unwrap();
        }
    };
    let part = backup.join(format!("log/{:020}-{:020}", 0, 65_536));
    for length in [0, 65_535, 65_537] {
        let bytes = vec![b'x'; length];
        std::fs::write(&part, &bytes).unwrap();
        edit_manifest(&backup, |lines| {
            lines[3] = format!("part 0 65536 {}", crc32(&bytes))
        });
        assert_refused_and_undo_damage(&format!("{} has {length} bytes", part.display()));
    }
    // No memory would hold such a file. It takes no space on the disk.
    for file in sound.keys() {
        let longer = std::fs::File::create(file).unwrap();
        longer.set_len(1 << 40).unwrap();
        assert_refused_and_undo_damage(&format!("{} has {} bytes", file.display(), 1_i64 << 40));
    }
    for size in [0, -1, 65_535, i64::MAX] {
        edit_manifest(&backup, |lines| lines[2] = format!("file-size {size}"));
        assert_refused_and_undo_damage("that no log has");
    }
    for range in ["0 0", "65536 1", "1 999999", "0 9223372036854775807"] {
        edit_manifest(&backup, |lines| lines.push(format!("run {range} 1 1")));
        assert_refused_and_undo_damage("that no log has");
    }
    edit_manifest(&backup, |lines| lines.swap(3, 4));
    assert_refused_and_undo_damage("that no log has");
}

#[test]
fn only_an_admin_account_makes_a_backup() {
    let folder = tempfile::tempdir().unwrap();
    let accounts = concat!(
        "aclFile=",
        env!("CARGO_MANIFEST_DIR"),
        "/tests/interop/plain_acl.yml"
    );
    let broker = start_broker(
        &folder.path().join("store"),
        &["aclEnable=true", accounts, "tls.server.mode=enforcing"],
    );
    let unchecked = folder.path().join("tls.conf");
    std::fs::write(&unchecked, "tls.client.authServer=false").unwrap();
    let line = format!(
        "backup {0}/backup -b {1} --tls-config {0}/tls.conf",
        folder.path().display(),
        broker.address
    );
    is_refused(
        bare(&format!(
            "{line} --access-key InteropUser --secret-key interop-user-secret"
        )),
        "admin",
    );
    let line = format!("{line} --access-key InteropAdmin --secret-key interop-admin-secret");
    is_refused(bare(&line), "accounts in its aclFile");
    json(&format!("{line} --without-users"));
}

#[test]
fn a_copy_of_a_running_store_needs_only_its_recovery_and_damage_in_it_stands_out() {
    let folder = tempfile::tempdir().unwrap();
    let (store, copy) = (folder.path().join("store"), folder.path().join("copy"));
    let mut broker = start_broker(&store, &["maxHashSlotNum=100", "maxIndexNum=10000"]);
    let mut wire = Wire::connect(&broker.address).unwrap();
    let mut send = |count| {
        for number in 0..count {
            wire.send(number, number % 3, format!("body-{number}"))
                .unwrap();
            assert_eq!(wire.next().unwrap().code, 0);
        }
    };
    let take = |names: &[&str]| {
        let mut cp = Command::new("cp");
        cp.arg("-a").args(names).arg(&copy).current_dir(&store);
        // The broker may rename a file meanwhile.
        WAIT.until("a copy", || cp.status().unwrap().success());
    };
    std::fs::create_dir(&copy).unwrap();
    send(30);
    take(&["abort", "commitlog", "config"]);
    // The queues and the checkpoint of the copy are ahead of its log.
    send(1500);
    broker.stop();
    take(&["consumequeue", "checkpoint", "queues"]);
    let verify = || bare(&format!("storeVerify {}", copy.display()));
    let (run, all) = (verify(), json(&format!("storeVerify {}", copy.display())));
    assert!(
        run.status == 0
            && run.out.lines().count() == 5
            && run.out.contains("needs only the recovery"),
        "{run:?}"
    );
    assert!(
        all["needsOnlyRecovery"] == true && all["findingsTotal"].as_i64() >= Some(1500),
        "{all}"
    );

    let sound = files(&copy.join("commitlog"));
    super::offline_stores::turn_byte(&copy, b"body-10");
    let run = verify();
    assert!(
        run.status == exit::INCOMPLETE
            && run.out.lines().count() == 5
            && run.out.contains("damaged: "),
        "{run:?}"
    );
    sound
        .iter()
        .for_each(|(file, bytes)| std::fs::write(file, bytes).unwrap());
    let mut recovered = start_broker(&copy, &[]);
    assert_eq!(pull_all(&recovered).len(), 30);
    recovered.stop();
    assert!(verify().out.ends_with("the store is sound\n"));
}
