//! `export`, `diff`, `apply` and `minimq --apply`.

use std::process::Command;

use minimq::Role;
use minimq_testkit::Program;

use super::deployed_filters::DIVISIBLE;
use super::support::{Lab, Run, WAIT, bare, exit, finish, runtime, tool};
use super::users::{KEYS, ROOT};

const NO_CHANGE: &str = "0 changes made\n";

/// A folder with a cluster file and a module.
struct File(tempfile::TempDir);

impl File {
    fn new(text: impl AsRef<[u8]>) -> Self {
        let file = Self(tempfile::tempdir().unwrap());
        std::fs::write(file.path(), text).unwrap();
        std::fs::write(file.0.path().join("sample.wasm"), DIVISIBLE).unwrap();
        file
    }

    fn of_manual() -> Self {
        let (_, rest) = include_str!("../../docs/reference/cluster-file.md")
            .split_once("```yaml\n")
            .unwrap();
        Self::new(rest.split_once("```").unwrap().0)
    }

    fn path(&self) -> String {
        self.0.path().join("c.yaml").display().to_string()
    }

    fn run(&self, lab: &Lab, line: &str) -> Run {
        let mut command = tool();
        command.envs([
            ("SHOP_PASSWORD", "shop-hidden"),
            ("PASSWORD_SHOP", "other-hidden"),
            ("PASSWORD_ROOT", "root-hidden"),
        ]);
        finish(
            command
                .args(line.split(' '))
                .args(["-f", &self.path(), "-n", lab.name_server()]),
        )
    }

    fn ok(&self, lab: &Lab, line: &str) -> String {
        let run = self.run(lab, line);
        assert_eq!((run.status, &*run.err), (0, ""), "{run:?}");
        assert!(!run.out.contains("hidden"), "{run:?}");
        run.out
    }
}

fn with_filters(brokers: usize, keys: &[&str]) -> Lab {
    let mut builder = crate::cluster_builder().brokers(brokers).filter_servers(1);
    for (key, value) in keys.iter().map(|pair| pair.split_once('=').unwrap()) {
        builder = builder.set(key, value);
    }
    Lab {
        cluster: runtime().block_on(builder.start()).unwrap(),
    }
}

#[test]
fn the_file_of_the_manual_is_applied_once_and_its_export_makes_an_equal_cluster() {
    let lab = with_filters(2, &KEYS);
    let [apply, diff, export] = ["apply", "diff", "export"].map(|name| format!("{name} {ROOT}"));
    let file = File::of_manual();
    let planned = file.ok(&lab, &diff);
    assert!(planned.ends_with("7 changes to make\n"), "{planned}");
    assert_eq!(file.ok(&lab, &format!("{apply} --dry-run")), planned);
    let unset = lab.fails(&format!("{apply} -f {}", file.path()), exit::REFUSED);
    assert!(
        unset.contains("c.yaml:16: ") && unset.contains("SHOP_PASSWORD"),
        "{unset}"
    );
    assert_eq!(file.ok(&lab, &apply), planned.replace("to make", "made"));
    assert_eq!(file.ok(&lab, &apply), NO_CHANGE);
    WAIT.until("a send of the new user", || {
        lab.line("sendMessage -t Orders -p x --access-key shop --secret-key shop-hidden")
            .status
            == 0
    });

    // The added blank makes it another module, and so a second version of the filter.
    let newer = File::new(format!("{DIVISIBLE} "));
    lab.ok(&format!("filter deploy sample {} {ROOT}", newer.path()));
    let exported = lab.ok(&export);
    for part in [
        "reserve.time: 48",
        "pinned:",
        "send.rate: 1000",
        "Topic:Orders",
        "retryMaxTimes: 3",
    ] {
        assert!(
            exported.contains(part) && !exported.contains("hidden"),
            "{part}: {exported}"
        );
    }
    let file = File::new(&exported);
    assert_eq!(
        file.ok(&lab, &apply),
        "~ user shop at broker-a, broker-b: password (old) -> (new)\n1 change made\n"
    );
    let other = with_filters(1, &KEYS);
    file.ok(&other, &apply);
    assert_eq!(other.ok(&export), exported);
}

#[test]
fn what_the_file_omits_stays_and_goes_along_to_other_sets() {
    let lab = Lab::start(&[], 2);
    lab.ok("updateTopic -b broker-a -t T -r 2 -w 2 -o true -a +send.rate=5");
    lab.ok("updateTopic -b broker-a -t Other");
    lab.ok("updateSubGroup -b broker-a -g G -r 3");
    let file = File::new("topics:\n  T: {attributes: {send.bytes: 9}}\ngroups:\n  G:\n");
    file.ok(&lab, "apply");
    let export = lab.json("export");
    let expected = serde_json::json!({
        "T": { "queues": 2, "order": true, "attributes": { "send.rate": 5, "send.bytes": 9 } },
        "Other": { "queues": 8, "sets": ["broker-a"] },
    });
    assert_eq!(export["topics"], expected);
    assert_eq!(
        export["groups"]["G"],
        serde_json::json!({ "retryMaxTimes": 3 })
    );
    lab.ok("updateSubGroup -b broker-b -g G -r 4");
    assert!(
        lab.line("export")
            .err
            .contains("retryMaxTimes of group G differs")
    );
    runtime()
        .block_on(lab.cluster.stop_role(Role::Broker(1)))
        .unwrap();
    assert_ne!(file.run(&lab, "apply").status, 0);
}

#[test]
fn a_mistake_is_named_with_its_line_and_nothing_is_changed() {
    let lab = Lab::start(&[("archiveLocation", "")], 1);
    let before = lab.ok("export");
    for (rest, cause) in [
        ("  Good:", "Good is given twice"),
        (
            "  T:\n    queues: 1\n    queues: 2",
            "queues is given twice",
        ),
        ("  T:\n    perm: 6\n    qeues: 2", "unknown field `qeues`"),
        ("  T:\n    queues:", "value is missing"),
        ("  T:\n    queues: -1", "0 to 16384 queues"),
        ("  T:\n    queues: 0", "at least 1 queue"),
        ("  T:\n\tqueues: 1", "a tab"),
        ("  T:\n    sets: [broker-z]", "of broker-a"),
        ("  T:\n    attributes:\n      dedup.window: 0", "from 1 to"),
        (
            "  T:\n    attributes:\n      reserve.time: 365d",
            "archiveLocation",
        ),
        ("  TBW102:", "for themselves"),
        (
            "groups:\n  G:\n    groupRetryPolicy: {type: LINEAR}",
            "EXPONENTIAL",
        ),
        (
            "groups:\n  G:\n    filters:\n      Good: {filter: absent}",
            "absent",
        ),
        ("filters:\n  f: {module: absent.wasm}", "cannot read"),
        ("users:\n  shop:", "authenticationEnabled"),
        ("quotas:\n  shop: {send.rate: 1}", "has this user"),
    ] {
        let text = format!("topics:\n  Good:\n{rest}\n");
        let run = File::new(&text).run(&lab, "apply");
        let line = format!("c.yaml:{}: ", text.lines().count());
        assert!(
            run.status == exit::REFUSED && run.err.contains(&line) && run.err.contains(cause),
            "{text}{run:?}"
        );
    }
    assert_eq!(lab.ok("export"), before);
}

#[test]
fn the_export_of_a_topic_without_queues_can_be_applied() {
    let lab = Lab::start(&[], 1);
    lab.ok("updateTopic -b broker-a -t Closed -r 0 -w 0");
    assert_eq!(File::new(lab.ok("export")).ok(&lab, "apply"), NO_CHANGE);
}

#[test]
fn a_file_takes_the_attributes_that_brokers_take() {
    let lab = Lab::start(&[], 1);
    for (text, before_list, command) in [
        (
            "topics: {T: {attributes: {x: 1}}}",
            "may have ",
            "updateTopic -t T -a +x=1",
        ),
        (
            "topics: {T: {attributes: {message.type: x}}}",
            "may be ",
            "updateTopic -t T -a +message.type=x",
        ),
        (
            "groups: {G: {attributes: {x: 1}}}",
            "may have ",
            "updateSubGroup -g G --attributes +x=1",
        ),
    ] {
        let file_error = File::new(text).run(&lab, "diff").err;
        let list = file_error.rsplit_once(before_list).unwrap().1.trim();
        let broker_error = lab.fails(&format!("{command} -b broker-a"), exit::REFUSED);
        let (head, tail) = broker_error.split_once(list).expect(&broker_error);
        // The broker's list has no further items before or after those of the tool.
        assert!(
            !head.ends_with(", ") && !tail.starts_with(','),
            "{broker_error}"
        );
    }
}

#[test]
fn a_file_means_the_same_however_it_was_saved() {
    let lab = Lab::start(&[], 1);
    let text = "topics:\n  007:\n    queues:\t2 # für später\n";
    let expected = File::new(text).ok(&lab, "diff");
    assert!(expected.starts_with("+ topic 007 "), "{expected}");
    let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    for bytes in [
        windows.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        windows.into_bytes(),
    ] {
        assert_eq!(File::new(bytes).ok(&lab, "diff"), expected);
    }
}

#[test]
fn what_can_lose_messages_needs_a_flag() {
    let lab = with_filters(1, &[]);
    File::new("topics: {T: {queues: 4}}\nfilters: {f: {module: sample.wasm}}").ok(&lab, "apply");
    for text in [
        "topics: {T: {queues: 2}}",
        "topics: {T: {writeQueueNums: 3}}",
        "topics: {T: {attributes: {reserve.time: 2h}}}",
        "groups: {G: {retryQueueNums: 0}}",
        "groups: {G: {filters: {T: {filter: f, parameters: {by: 2}}}}}",
        "groups: {G: {filters: {T: {filter: f, parameters: {by: 3}}}}}",
        "groups: {G: {filters: {T: {filter: f, onError: drop}}}}",
    ] {
        let file = File::new(text);
        assert_eq!(
            file.run(&lab, "apply --yes").status,
            exit::REFUSED,
            "{text}"
        );
        assert!(
            file.ok(&lab, "diff").contains("Needs --allow-loss"),
            "{text}"
        );
        file.ok(&lab, "apply --allow-loss");
        assert_eq!(file.ok(&lab, "apply"), NO_CHANGE);
    }
}

#[test]
#[ignore = "takes long without optimisation; .ci/run runs it"]
fn a_thousand_topics_are_created_and_a_refused_one_is_named() {
    let lab = Lab::start(&[("maxTopics", "1050")], 1);
    let file = |count| {
        File::new((0..count).fold("topics:\n".to_owned(), |text, n| {
            text + &format!("  T{n}:\n")
        }))
    };
    assert!(file(1000).ok(&lab, "apply").ends_with(" changes made\n"));
    assert_eq!(
        lab.json("export")["topics"].as_object().unwrap().len(),
        1000
    );
    let run = file(1100).run(&lab, "apply");
    assert!(
        run.status == exit::INCOMPLETE
            && run.err.contains("with topic T10")
            && run.err.contains("maxTopics"),
        "{run:?}"
    );
}

#[test]
fn minimq_is_ready_only_with_its_file_applied() {
    let file = File::of_manual();
    let mut command = Command::new(env!("CARGO_BIN_EXE_minimq"));
    command.args(["--memory", "--port", "0", "--apply", &file.path()]);
    let run = finish(&mut command);
    assert!(
        run.status == 1 && run.err.contains("c.yaml:15: ") && !run.out.contains("ready"),
        "{run:?}"
    );
    command
        .args(KEYS.iter().flat_map(|pair| ["--set", pair]))
        .arg("--json")
        .env("SHOP_PASSWORD", "shop-hidden");
    let mut program = Program::spawn(command);
    let addresses = crate::addresses_of(&mut program);
    let addr = addresses["nameServer"].as_str().unwrap();
    let run = bare(&format!(
        "sendMessage -n {addr} -t Orders -p x --access-key shop --secret-key shop-hidden"
    ));
    assert_eq!(run.status, 0, "{run:?}");
}

#[test]
#[ignore = "takes long without optimisation; .ci/run runs it"]
fn a_file_beyond_a_limit_is_refused_by_that_limit() {
    let lab = Lab::shared();
    // A short YAML text that refers to one value 6000 times.
    let repeating = |value: String| format!("a: &a {value}\nb: [{}]", "*a,".repeat(6000));
    for (text, limit) in [
        ("#".repeat((16 << 20) + 1), "16 MiB"),
        (
            repeating(format!("[{}]", "x,".repeat(6000))),
            "1000000 values",
        ),
        (repeating("x".repeat(100_000)), "16 MiB"),
        ("- ".repeat(40) + "x", "32 levels"),
        ("[".repeat(1 << 20), "32 levels"),
    ] {
        let run = File::new(text).run(&lab, "diff");
        assert!(
            run.status == exit::REFUSED && run.err.contains(limit),
            "{run:?}"
        );
    }
}

#[test]
fn a_value_of_the_wrong_type_is_named_by_its_key() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("c.yaml");
    std::fs::write(&file, "topics:\n  A: {}\n  B:\n    queues: many\n").unwrap();
    let run = Lab::shared().line(&format!("diff -f {}", file.display()));
    let expected = "c.yaml:4: topics.B.queues: expected a whole number";
    assert!(run.status != 0 && run.err.contains(expected), "{run:?}");
}
