//! Commands about the whole cluster: status, top, diagnosis, settings, lists, and requests that only mini-MQ brokers
//! answer.

use serde_json::{Value, json};

use super::support::{Lab, WAIT, bare, commit, exit, finish, rows, runtime, tool};

#[test]
fn status_shows_name_servers_brokers_filter_servers_and_groups_on_one_screen() {
    let lab = Lab::start(&[], 2);
    lab.topic("Screen", 1);
    lab.send("Screen", "hello", "-b broker-a -i 0");
    lab.stored("Screen", 1);
    lab.ok("updateSubGroup -c DefaultCluster -g ScreenCG");
    commit(&lab, "ScreenCG", "Screen", 0);
    let text = WAIT.until("the filter servers in the routes", || {
        let run = lab.line("cluster describe");
        let all = lab
            .cluster
            .filter_servers()
            .iter()
            .all(|addr| run.out.contains(addr));
        all.then_some(run.out)
    });
    for part in [
        "Name Server",
        "Role",
        "Health",
        "Version",
        "In/s",
        "Disk",
        "Filter Server",
        "Group",
        "Lag",
    ] {
        assert!(text.contains(part), "{part}: {text}");
    }
    let row = rows(&text)
        .into_iter()
        .find(|row| row.first() == Some(&"broker-a"))
        .unwrap();
    assert_eq!(row[..3], ["broker-a", lab.broker(0), "master"], "{text}");
    let version = env!("CARGO_PKG_VERSION");
    assert!(row.contains(&version), "{text}");
    let json = lab.json("cluster describe");
    assert_eq!(
        json["nameServers"],
        json!([{ "addr": lab.name_server(), "reached": true, "error": null }])
    );
    assert_eq!(
        (&json["brokers"][1]["broker"], &json["brokers"][1]["role"]),
        (&json!("broker-b"), &json!("master"))
    );
    let group = json["groups"]
        .as_array()
        .unwrap()
        .iter()
        .find(|one| one["group"] == "ScreenCG")
        .unwrap();
    assert_eq!(
        (&group["diffTotal"], &group["members"]),
        (&json!(1), &json!(0))
    );
    assert!(
        json["filterServers"]
            .as_array()
            .unwrap()
            .iter()
            .all(|one| one["reached"] == true)
    );

    let text = lab.ok("top --once");
    assert!(
        text.contains("  in ") && text.contains("  Broker  ") && text.contains("ScreenCG"),
        "{text}"
    );
    let run = lab.line("top --interval 0 --times 2 --output json");
    assert_eq!(run.status, 0, "{run:?}");
    let rounds: Vec<Value> = run
        .out
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect();
    assert_eq!(rounds.len(), 2);
    assert!(rounds[0]["inTps"].is_number() && rounds[0]["brokers"].as_array().unwrap().len() == 2);
}

#[test]
fn the_lag_in_the_heading_of_top_includes_the_groups_that_are_not_shown() {
    let lab = Lab::start(&[], 1);
    lab.topic("T", 1);
    lab.send("T", "hello", "-b broker-a -i 0");
    lab.stored("T", 1);
    for group in ["Shown", "Unshown"] {
        lab.ok(&format!("updateSubGroup -c DefaultCluster -g {group}"));
        commit(&lab, group, "T", 0);
    }
    let text = lab.ok("top --once --count 1");
    assert!(text.contains("  lag 2\n"), "{text}");
    assert!(
        text.contains("Shown") && !text.contains("Unshown"),
        "{text}"
    );
}

#[test]
fn tables_for_screens_fit_80_columns() {
    let lab = Lab::shared();
    let group = "the-group-that-sends-all-invoices-of-the-whole-company-by-mail";
    lab.ok(&format!("updateSubGroup -c DefaultCluster -g {group}"));
    for command in ["cluster describe", "top --once", "filter list"] {
        let mut tool = tool();
        tool.args(command.split(' '))
            .args(["-n", lab.name_server()]);
        let run = finish(tool.env("COLUMNS", "80"));
        assert_eq!(run.status, 0, "{run:?}");
        for line in run.out.lines() {
            assert!(line.chars().count() <= 80, "{command}: {line}");
        }
        let whole = match command {
            "filter list" => &lab.cluster.filter_servers()[0],
            _ => lab.broker(0),
        };
        assert!(run.out.contains(whole), "{command}: {}", run.out);
    }
}

fn kinds_and_subjects(lab: &Lab) -> Vec<(String, String)> {
    let run = lab.line("cluster health --output json");
    // If a member joins or leaves during the diagnosis, the command reports that it is incomplete.
    assert!([0, exit::INCOMPLETE].contains(&run.status), "{run:?}");
    let json: Value = serde_json::from_str(&run.out).unwrap();
    json["findings"]
        .as_array()
        .unwrap()
        .iter()
        .map(|one| {
            assert!(
                !one["reason"].as_str().unwrap().is_empty()
                    && !one["remedy"].as_str().unwrap().is_empty(),
                "{one}"
            );
            (
                one["kind"].as_str().unwrap().to_owned(),
                one["what"].as_str().unwrap().to_owned(),
            )
        })
        .collect()
}

#[test]
fn problems_of_a_cluster_are_reported_with_reason_and_remedy() {
    use minimq_client::{Client, Filter};
    let lab = Lab::start(&[], 1);
    lab.topic("Sick", 2);
    let mut found = Vec::new();
    let sound = WAIT.attempt(|| {
        found = kinds_and_subjects(&lab);
        found.is_empty().then_some(())
    });
    assert!(sound.is_some(), "in a sound cluster: {found:?}");
    let verdict = lab.ok("cluster health");
    assert!(verdict.contains("All is well"), "{verdict}");

    // A group with a lag, but without members.
    lab.send("Sick", "hello", "-b broker-a -i 0");
    lab.ok("updateSubGroup -c DefaultCluster -g LeftCG");
    commit(&lab, "LeftCG", "Sick", 0);
    // Two members with different subscriptions.
    let runtime = runtime();
    let _members = runtime.block_on(async {
        let mut members = Vec::new();
        for tags in ["TagA", "TagB"] {
            let client = Client::connect(lab.name_server()).await.unwrap();
            let consumer = client
                .push_consumer("SplitCG")
                .subscribe("Sick", Filter::tags(tags))
                .run(|_| async {})
                .await
                .unwrap();
            members.push((client, consumer));
        }
        members
    });
    // A broker that is registered, but does not run.
    let free = minimq_testkit::ports::unused_address();
    super::support::register_ghost(&lab, "broker-z", &free.to_string());
    let found = WAIT.until("all findings", || {
        let found = kinds_and_subjects(&lab);
        let has = |kind: &str, part: &str| {
            found
                .iter()
                .any(|(k, what)| k == kind && what.contains(part))
        };
        (has("address not reached", &free.to_string())
            && has("group without consumers", "LeftCG: 1 message waits"))
        .then_some(found)
    });
    // The subscriptions have only just begun to differ, as in a rolling release.
    assert!(
        !found
            .iter()
            .any(|(kind, _)| kind == "clocks apart" || kind == "mixed subscriptions"),
        "{found:?}"
    );
    WAIT.until("the same as text", || {
        let text = lab.line("cluster health").out;
        let told = text.contains(" group without consumers: ");
        (told && text.contains("\n  remedy: ")).then_some(())
    });
    WAIT.until("the members", || {
        let mixed = lab.line("mixedSubscriptions -b broker-a --output json");
        mixed.out.contains("SplitCG").then_some(())
    });
}

#[test]
fn a_name_server_that_is_away_is_told() {
    let lab = Lab::shared();
    let servers = format!("{};127.0.0.1:1", lab.name_server());
    let run = finish(tool().args(["cluster", "health", "-n", &servers, "--output", "json"]));
    assert_eq!(run.status, 0, "{run:?}");
    assert!(
        run.out.contains("name server away") && run.out.contains("127.0.0.1:1"),
        "{run:?}"
    );
    let run = finish(tool().args(["cluster", "describe", "-n", &servers]));
    assert_eq!(run.status, exit::INCOMPLETE, "{run:?}");
    assert!(
        run.out.contains("AWAY") && run.err.contains("127.0.0.1:1"),
        "{run:?}"
    );
}

#[test]
fn settings_of_a_file_and_of_a_running_cluster_are_checked() {
    let lab = Lab::start(&[], 2);
    assert!(
        lab.ok("configCheck")
            .contains("2 brokers looked at, nothing found")
    );
    lab.ok("updateBrokerConfig -b broker-a -k maxMessageSize -v 1048576");
    let json = lab.json("configCheck -c DefaultCluster");
    let what = json["findings"][0]["what"].as_str().unwrap();
    assert!(
        what.starts_with("maxMessageSize differs in DefaultCluster: \"1048576\" at "),
        "{json}"
    );

    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("broker.conf");
    let shown = file.display();
    std::fs::write(&file, "brokerName=broker-a\nlistenPort=abc\n").unwrap();
    let run = bare(&format!("configCheck {shown}"));
    assert_eq!(run.status, exit::REFUSED, "{run:?}");
    assert!(
        run.err.contains("listenPort") && run.err.contains("abc") && run.err.contains("2"),
        "{run:?}"
    );
    std::fs::write(&file, "brokerName=broker-a\nlistenPort=0\nnoSuchKey=1\n").unwrap();
    let run = bare(&format!("configCheck {shown}"));
    assert_eq!(run.status, 0, "{run:?}");
    assert!(
        run.out.contains("noSuchKey") && run.out.ends_with("the configuration is good\n"),
        "{run:?}"
    );
    std::fs::write(&file, "kvConfigPath=/tmp/x\nlistenPort=xyz\n").unwrap();
    let run = bare(&format!("configCheck {shown} --role namesrv"));
    assert_eq!(run.status, exit::REFUSED, "{run:?}");
    assert!(
        run.err.contains("mqnamesrv") && run.err.contains("xyz"),
        "{run:?}"
    );
    assert_eq!(bare("configCheck /no/such/file").status, exit::NOT_FOUND);
    assert_eq!(
        bare(&format!("configCheck {shown} --role nobody")).status,
        exit::USAGE
    );
}

#[test]
fn keys_groups_and_accounts_are_listed() {
    let lab = Lab::shared();
    lab.ok("updateKvConfig -s LISTED_NS -k k1 -v v1");
    assert_eq!(
        rows(&lab.ok("kvList -s LISTED_NS")),
        [["Key", "Value"], ["k1", "v1"]]
    );
    assert_eq!(lab.json("kvList -s LISTED_NS"), json!({ "k1": "v1" }));
    assert_eq!(lab.json("kvList -s NO_SUCH_NS"), json!({}));
    lab.ok("updateSubGroup -b broker-a -g ListedCG -r 7");
    let text = lab.ok("group list --all -b broker-a");
    let row = rows(&text)
        .into_iter()
        .find(|row| row[1] == "ListedCG")
        .unwrap();
    assert_eq!((row[0], row[5]), (lab.broker(0), "7"), "{text}");
    let all = lab.json("group list");
    let own: Vec<&Value> = all
        .as_array()
        .unwrap()
        .iter()
        .filter(|one| one["config"]["groupName"] == "ListedCG")
        .collect();
    assert_eq!(own.len(), 1);
    for command in ["damagedRecords", "heldPulls", "queueLocks"] {
        assert!(
            lab.ok(&format!("{command} -b broker-a"))
                .starts_with("Addr")
        );
        assert!(lab.json(command).is_array());
    }
}

#[test]
fn locks_and_held_pulls_of_an_ordered_consumer_are_shown() {
    use minimq_client::{Client, Filter};
    let lab = Lab::shared();
    lab.topic("LockedT", 1);
    let runtime = runtime();
    let (client, _consumer) = runtime.block_on(async {
        let client = Client::connect(lab.name_server()).await.unwrap();
        let consumer = client
            .push_consumer("LockedCG")
            .subscribe("LockedT", Filter::all())
            .run_ordered(|_| async { minimq_client::OrderedOutcome::Done })
            .await
            .unwrap();
        (client, consumer)
    });
    let lock = WAIT.until("the lock", || {
        let locks = lab.json("queueLocks -b broker-a");
        locks
            .as_array()?
            .iter()
            .find(|one| one["group"] == "LockedCG" && one["queue"]["topic"] == "LockedT")
            .cloned()
    });
    assert_eq!(lock["clientId"], client.client_id());
    WAIT.until("the held pull", || {
        let pulls = lab.json("heldPulls -b broker-a");
        pulls
            .as_array()?
            .iter()
            .find(|one| one["queue"]["topic"] == "LockedT")
            .map(|_| ())
    });
}

#[test]
fn shells_get_their_completion() {
    for (shell, mark) in [
        ("bash", "complete -F _mqadmin"),
        ("zsh", "#compdef mqadmin"),
        ("fish", "complete -c mqadmin"),
    ] {
        let run = bare(&format!("completion {shell}"));
        assert_eq!((run.status, run.err.as_str()), (0, ""), "{run:?}");
        for part in [mark, "updateTopic", "readQueueNums"] {
            assert!(run.out.contains(part), "{shell}: {part}");
        }
    }
    let run = bare("completion tcsh");
    assert_eq!(run.status, exit::USAGE);
    assert!(run.err.contains("bash, zsh or fish"), "{run:?}");
}
