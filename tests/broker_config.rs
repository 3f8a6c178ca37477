//! The configuration of `mqbroker`: `-t` with good and bad files, `-p` and `-m`. Every key of RocketMQ 4.9.8 is known
//! and has its default. Keys without a meaning here are accepted, and reported as such.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use crate::mqadmin::support::finish;

/// Key, default (`?`: depends on the machine, or none), whether it is important, whether it has a meaning here.
/// Unlike in 4.9.8, `enablePropertyFilter` is on by default, `flushCommitLogThoroughInterval` is as short as
/// `flushIntervalCommitLog`, and no default loses messages: `flushDiskType`, `cleanFileForciblyEnable`,
/// `transactionCheckMax`.
const KEYS: &str = include_str!("broker_keys.tsv");

struct Key {
    name: &'static str,
    default: Option<&'static str>,
    important: bool,
    ignored: bool,
}

fn keys() -> Vec<Key> {
    let rows = KEYS.lines().skip(1);
    rows.map(|row| match row.split('\t').collect::<Vec<_>>()[..] {
        [name, default, important, here] => Key {
            name,
            default: (default != "?").then_some(default),
            important: important == "I",
            ignored: here == "ignored",
        },
        _ => panic!("{row}"),
    })
    .collect()
}

fn mqbroker(home: &Path, arguments: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_mqbroker"))
        .env_clear()
        .env("HOME", home)
        .current_dir(home)
        .args(arguments)
        .output()
        .unwrap()
}

fn text(bytes: &[u8]) -> &str {
    std::str::from_utf8(bytes).unwrap()
}

/// Runs `-t` on a file with this text. Returns whether it passes, and the standard error.
fn check(home: &Path, file: &str) -> (bool, String) {
    let path = home.join("broker.conf");
    std::fs::write(&path, file).unwrap();
    let output = mqbroker(home, &["-t", "-c", path.to_str().unwrap()]);
    let good = text(&output.stdout).contains("the configuration is good");
    assert_eq!(good, output.status.success(), "{output:?}");
    (good, text(&output.stderr).to_owned())
}

fn printed(output: &Output) -> BTreeMap<&str, &str> {
    assert!(output.status.success(), "{output:?}");
    let lines = text(&output.stdout).lines();
    lines.filter_map(|line| line.split_once('=')).collect()
}

#[test]
fn every_key_is_known_and_keys_without_effect_cause_a_message() {
    let home = tempfile::tempdir().unwrap();
    let keys = keys();
    assert_eq!(keys.len(), 191);
    let file: String = keys
        .iter()
        .filter_map(|key| Some(format!("{}={}\n", key.name, key.default?)))
        .collect();
    let (good, said) = check(home.path(), &file);
    assert!(good, "{said}");
    let lines: Vec<&str> = file.lines().collect();
    for (line, pair) in lines.iter().enumerate() {
        let name = pair.split('=').next().unwrap();
        let key = keys.iter().find(|key| key.name == name).unwrap();
        let place = format!("broker.conf:{}: ", line + 1);
        let warning = said.lines().find(|warning| warning.contains(&place));
        assert_eq!(warning.is_some(), key.ignored, "{pair}: {warning:?}");
        assert!(warning.is_none_or(|warning| warning.contains(name)));
    }
}

#[test]
fn the_page_of_keys_equals_the_output_of_help_keys() {
    let home = tempfile::tempdir().unwrap();
    let output = mqbroker(home.path(), &["--help-keys"]);
    let page = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/reference/broker-keys.md");
    let page = std::fs::read_to_string(page).unwrap();
    assert!(
        page.ends_with(text(&output.stdout)),
        "put the output of `mqbroker --help-keys` below the introduction of docs/reference/broker-keys.md"
    );
}

#[test]
fn printing_shows_every_key_with_its_default() {
    let home = tempfile::tempdir().unwrap();
    let (all, important) = (
        mqbroker(home.path(), &["-p"]),
        mqbroker(home.path(), &["-m"]),
    );
    let (all, important) = (printed(&all), printed(&important));
    for key in keys() {
        let shown = all.get(key.name).copied();
        assert!(shown.is_some(), "{}", key.name);
        if let Some(default) = key.default {
            assert_eq!(shown, Some(default), "{}", key.name);
        }
        assert_eq!(
            important.contains_key(key.name),
            key.important,
            "{}",
            key.name
        );
    }
    let root = home.path().join("store");
    assert_eq!(all["storePathRootDir"], root.to_str().unwrap());
    assert_eq!(
        all["storePathCommitLog"],
        root.join("commitlog").to_str().unwrap()
    );
    assert!(!root.exists(), "nothing was started");
}

#[test]
fn the_refusal_of_a_bad_file_names_key_value_and_line() {
    let home = tempfile::tempdir().unwrap();
    for (file, said) in [
        (
            "brokerName=b0\nlistenPort=many\n",
            &["broker.conf:2", "listenPort", "many"][..],
        ),
        (
            "longPollingEnable=yes\n",
            &["broker.conf:1", "longPollingEnable", "yes"],
        ),
        (
            "brokerRole=LEADER\n",
            &["broker.conf:1", "brokerRole", "LEADER", "SYNC_MASTER"],
        ),
        (
            "\n\naccessMessageInMemoryMaxRatio=99\n",
            &["broker.conf:3", "accessMessageInMemoryMaxRatio", "99", "95"],
        ),
        (
            "archiveLocation=s3:/bucket\n",
            &["archiveLocation", "s3://BUCKET"],
        ),
        ("namesrvAddr=nowhere\n", &["namesrvAddr", "nowhere"]),
        ("brokerClusterName=\n", &["brokerClusterName is empty"]),
        (
            "brokerRole=SLAVE\n",
            &["brokerRole=SLAVE", "brokerId=0", "above 0"],
        ),
        ("messageDelayLevel=1s 5x\n", &["messageDelayLevel", "5x"]),
        (
            "mappedFileSizeCommitLog=1\n",
            &["mappedFileSizeCommitLog", "1", "512"],
        ),
        // Both faults of a file at once.
        (
            "listenPort=a\nbrokerId=b\n",
            &["listenPort", "broker.conf:1", "brokerId", "broker.conf:2"],
        ),
    ] {
        let (good, stderr) = check(home.path(), file);
        assert!(!good, "{file}");
        for part in said {
            assert!(stderr.contains(part), "{file}: {part} is not in: {stderr}");
        }
    }
    let output = mqbroker(home.path(), &["-t", "-c", "/nowhere/broker.conf"]);
    assert_eq!(output.status.code(), Some(1));
    assert!(text(&output.stderr).contains("/nowhere/broker.conf"));
}

fn tree(folder: &Path) -> Vec<PathBuf> {
    let mut paths = Vec::new();
    for entry in std::fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            paths.extend(tree(&path));
        }
        paths.push(path);
    }
    paths.sort();
    paths
}

#[test]
fn a_check_finds_what_would_prevent_a_start_and_writes_nothing() {
    let home = tempfile::tempdir().unwrap();
    std::fs::write(home.path().join("file"), "").unwrap();
    let config = home.path().join("broken/config");
    std::fs::create_dir_all(&config).unwrap();
    std::fs::write(config.join("topics.json"), "{").unwrap();
    std::fs::write(home.path().join("broker.conf"), "").unwrap();
    let before = tree(home.path());
    for (file, said) in [
        ("brokerIP1=127.0.0.1:10911\n", "brokerIP1"),
        ("brokerIP1=127.0.0.1 # this machine\n", "brokerIP1"),
        ("bindAddress=192.0.2.1\n", "192.0.2.1"),
        ("storePathRootDir=file/store\n", "cannot write file"),
        ("storePathRootDir=broken\n", "topics.json"),
        ("logDir=file\n", "cannot write file"),
        (
            "aclEnable=true\naclFile=file/plain_acl.yml\n",
            "cannot write file",
        ),
        (
            "tls.test.mode.enable=false\ntls.server.keyPath=key.pem\ntls.server.certPath=cert.pem\n",
            "cert.pem",
        ),
    ] {
        let (good, stderr) = check(home.path(), file);
        assert!(!good && stderr.contains(said), "{file}: {stderr}");
        assert_eq!(tree(home.path()), before, "{file}");
    }
    let (good, stderr) = check(home.path(), "aclEnable=true\n");
    assert!(
        good && stderr.contains("conf/plain_acl.yml does not exist"),
        "{stderr}"
    );
    assert_eq!(tree(home.path()), before);
}

#[test]
fn files_with_other_encodings_and_line_ends_are_read_alike() {
    let home = tempfile::tempdir().unwrap();
    let path = home.path().join("broker.conf");
    let text =
        "brokerName = b2 \r\n\r\nmessageDelayLevel = 1s 5s \r\nautoCreateTopicEnable = false\t\r\n";
    let marked = format!("\u{feff}{text}");
    let utf_16 = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for bytes in [text.into(), marked.into_bytes(), utf_16] {
        std::fs::write(&path, &bytes).unwrap();
        let file = path.to_str().unwrap();
        let output = mqbroker(home.path(), &["-t", "-c", file]);
        assert!(output.status.success(), "{output:?}");
        let output = mqbroker(home.path(), &["-p", "-c", file]);
        let keys = printed(&output);
        assert_eq!(keys["brokerName"], "b2", "{bytes:?}");
        assert_eq!(keys["messageDelayLevel"], "1s 5s");
        assert_eq!(keys["autoCreateTopicEnable"], "false");
    }
}

#[test]
fn the_printed_keys_have_the_defaults_that_follow_from_elections() {
    let home = tempfile::tempdir().unwrap();
    let printed_lag = |keys: &[&str]| {
        let mut words = vec![
            "-p",
            "-n",
            "127.0.0.1:9876",
            "--set",
            "enableControllerMode=true",
        ];
        words.extend(keys.iter().flat_map(|key| ["--set", key]));
        printed(&mqbroker(home.path(), &words))["haMaxTimeSlaveNotCatchup"].to_owned()
    };
    assert_eq!(printed_lag(&[]), "1500");
    assert_eq!(printed_lag(&["minInSyncReplicas=1"]), "2000");
    assert_eq!(
        printed_lag(&["minInSyncReplicas=1", "brokerRole=SYNC_MASTER"]),
        "3000"
    );
    assert_eq!(printed_lag(&["brokerRole=ASYNC_MASTER"]), "3000");
    assert_eq!(printed_lag(&["haMaxTimeSlaveNotCatchup=4000"]), "4000");
    assert!(!home.path().join("store").exists());
}

#[test]
fn words_and_spellings_without_effect_are_reported_but_no_error() {
    let home = tempfile::tempdir().unwrap();
    let output = mqbroker(
        home.path(),
        &["-t", "-n", "127.0.0.1:9876", "autoCreateTopicEnable=true"],
    );
    assert!(output.status.success(), "{output:?}");
    let advice = "--set autoCreateTopicEnable=true";
    assert!(text(&output.stderr).contains(advice), "{output:?}");
    let (good, said) = check(
        home.path(),
        "brokerName=b0\nmapedFileSizeConsumeQueue=300000\n",
    );
    assert!(
        good && said.contains("mappedFileSizeConsumeQueue"),
        "{said}"
    );
    let output = mqbroker(home.path(), &["-p", "-c", "broker.conf"]);
    assert_eq!(printed(&output)["mappedFileSizeConsumeQueue"], "6000000");
}

#[test]
fn access_control_that_cannot_be_read_is_found_before_the_start() {
    let home = tempfile::tempdir().unwrap();
    let rules = home.path().join("plain_acl.yml");
    let file = format!("aclEnable=true\naclFile={}\n", rules.display());
    std::fs::write(&rules, "accounts: 7\n").unwrap();
    let (good, said) = check(home.path(), &file);
    assert!(!good && said.contains("plain_acl.yml"), "{said}");
    std::fs::write(
        &rules,
        "accounts:\n- accessKey: somebody\n  secretKey: a-secret\n",
    )
    .unwrap();
    let (good, said) = check(home.path(), &file);
    assert!(good, "{said}");
}

#[test]
fn an_unknown_key_is_no_error_and_a_similar_one_is_suggested() {
    let home = tempfile::tempdir().unwrap();
    let (good, said) = check(home.path(), "brokerName=b0\nbrokerClusterNam=C1\n");
    assert!(good);
    for part in ["broker.conf:2", "brokerClusterNam", "brokerClusterName"] {
        assert!(said.contains(part), "{said}");
    }
}

#[test]
fn half_an_account_stops_only_a_slave_which_needs_it() {
    let home = tempfile::tempdir().unwrap();
    let (good, said) = check(home.path(), "secretKey=a-secret\n");
    assert!(good, "{said}");
    let slave = "brokerRole=SLAVE\nbrokerId=1\nsecretKey=a-secret\n";
    let (good, said) = check(home.path(), slave);
    assert!(!good && said.contains("accessKey"), "{said}");
}

#[test]
fn a_ratio_that_rocketmq_clamps_and_keys_of_tiered_storage_get_a_warning() {
    let home = tempfile::tempdir().unwrap();
    for (file, warning) in [
        ("diskMaxUsedSpaceRatio=99", "counts as 95"),
        ("diskMaxUsedSpaceRatio=0", "counts as 10"),
        (
            "brokerName=a\ntieredStoreFileReservedTime=2160",
            "archiveLocation",
        ),
    ] {
        let (good, stderr) = check(home.path(), file);
        assert!(good && stderr.contains(warning), "{file}: {stderr}");
    }
}

#[test]
fn a_server_that_prints_its_settings_warns_about_its_file() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "logLevl=debug\n").unwrap();
    for program in [
        env!("CARGO_BIN_EXE_mqbroker"),
        env!("CARGO_BIN_EXE_mqnamesrv"),
        env!("CARGO_BIN_EXE_mqfiltersrv"),
        env!("CARGO_BIN_EXE_mqproxy"),
    ] {
        for option in ["-p", "-m"] {
            let run = finish(Command::new(program).args([option, "-c"]).arg(file.path()));
            assert!(
                run.status == 0
                    && run.err.contains("did you mean logLevel?")
                    && run.err.contains("sets no key"),
                "{program}: {run:?}"
            );
            let run = finish(Command::new(program).args([option, "-t"]));
            assert_eq!(run.status, 1, "{program}: {run:?}");
        }
    }
}
