//! Compares the output with recorded output of the stock tool of 4.9.8: headings, keys and fixed texts must be the
//! same, and values must exist where the stock tool has some.

use serde_json::Value;

use super::support::{Lab, WAIT, commit, rows};

/// The recorded calls of a command: (its arguments, standard output).
fn recorded(command: &str) -> Vec<(String, String)> {
    let path = format!(
        "{}/tests/golden/mqadmin/{command}.json",
        env!("CARGO_MANIFEST_DIR")
    );
    let text = std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{path}: {error}"));
    let calls: Value = serde_json::from_str(&text).unwrap();
    let calls = calls.as_array().unwrap().iter();
    calls
        .map(|call| {
            let line = call["commandLine"].as_str().unwrap();
            let out = call["stdout"].as_str().unwrap();
            (line.to_owned(), out.to_owned())
        })
        .collect()
}

/// The column headings of a text. Each begins with #.
fn headings(text: &str) -> Vec<String> {
    let lines = text.lines().filter(|line| line.starts_with('#'));
    lines
        .flat_map(|line| {
            line.split('#')
                .skip(1)
                .map(|heading| heading.trim().to_owned())
        })
        .collect()
}

#[test]
fn tables_have_the_stock_headings_in_the_stock_order() {
    let lab = Lab::shared();
    lab.topic("GoldenT", 2);
    let id = lab.send("GoldenT", "hello", "-k golden-key -b broker-a -i 0 -m true");
    lab.stored("GoldenT", 1);
    lab.ok("updateSubGroup -c DefaultCluster -g GoldenCG");
    lab.ok("updateTopic -c DefaultCluster -t %RETRY%GoldenCG -r 1 -w 1");
    commit(&lab, "GoldenCG", "GoldenT", 0);
    for line in [
        format!("queryMsgTraceById -i {id}"),
        "queryMsgByKey -t GoldenT -k golden-key".to_owned(),
        "consumerProgress -g GoldenCG".to_owned(),
    ] {
        WAIT.until("what is looked at", || {
            (lab.line(&line).status == 0).then_some(())
        });
    }
    // Our command, the recorded command, and a part of the recorded line.
    let calls = [
        ("clusterList", "clusterList", "-n 127.0.0.1:9876"),
        ("clusterList -m", "clusterList", " -m"),
        ("topicList -c", "topicList", " -c"),
        ("topicRoute -t GoldenT -l", "topicRoute", " -l"),
        ("topicStatus -t GoldenT", "topicStatus", "-t TopicA"),
        ("consumerProgress", "consumerProgress", "-n 127.0.0.1:9876"),
        (
            "consumerProgress -g GoldenCG",
            "consumerProgress",
            "-g CGlive",
        ),
        (
            "consumerProgress -g GoldenCG -s true",
            "consumerProgress",
            "-s true",
        ),
        ("statsAll", "statsAll", "-a"),
        (
            "brokerConsumeStats -b broker-a",
            "brokerConsumeStats",
            "-b ",
        ),
        ("sendMessage -t GoldenT -p x", "sendMessage", "-t TopicA"),
        (
            "checkMsgSendRT -t GoldenT -a 1",
            "checkMsgSendRT",
            "-t TopicA",
        ),
        ("clusterRT -a 1 -i 0 --times 1", "clusterRT", "-a 2"),
        (
            "queryMsgByKey -t GoldenT -k golden-key",
            "queryMsgByKey",
            "-k ",
        ),
    ];
    for (line, command, part) in calls {
        let own = lab.ok(line);
        let calls = recorded(command);
        let (_, stock) = calls
            .iter()
            .find(|(line, out)| line.contains(part) && out.starts_with('#'))
            .unwrap_or_else(|| panic!("{command} {part} is not recorded"));
        // A repeated table repeats its headings.
        let mut stock = headings(stock);
        stock.dedup();
        assert_eq!(headings(&own), stock, "{line}");
        assert!(!rows(&own).is_empty(), "{line}: {own}");
    }
    let own = lab.ok(&format!("queryMsgTraceById -i {id}"));
    let (_, stock) = recorded("queryMsgTraceById").remove(0);
    assert_eq!(headings(&own), headings(&stock));
}

#[test]
fn a_broker_reports_every_value_that_a_stock_broker_reports() {
    let lab = Lab::shared();
    let (_, stock) = recorded("brokerStatus").remove(0);
    let own = lab.json("brokerStatus -b broker-a");
    let own = own[lab.broker(0)].as_object().unwrap();
    let mut looked_at = 0;
    for line in stock.lines() {
        let (key, value) = line.split_once(':').unwrap();
        let key = key.trim();
        // One key contains the path of the store, and delay levels only have figures after they were used.
        if key.contains('/') || key.starts_with("scheduleMessageOffset_") || value.trim().is_empty()
        {
            continue;
        }
        let told = own.get(key).and_then(Value::as_str);
        assert!(told.is_some_and(|told| !told.is_empty()), "{key}: {told:?}");
        looked_at += 1;
    }
    assert!(looked_at > 30, "{looked_at}");
}

#[test]
fn fixed_texts_of_the_stock_tool_are_printed() {
    let lab = Lab::shared();
    lab.topic("WordsT", 1);
    // Puts this cluster's addresses and topic into recorded output.
    let own_of = |text: &str| {
        text.replace("127.0.0.1:10911", lab.broker(0))
            .replace("127.0.0.1:9876", lab.name_server())
            .replace("TopicA", "WordsT")
    };
    for (command, line) in [
        ("updateKvConfig", "updateKvConfig -s WORDS_NS -k k -v v"),
        ("deleteKvConfig", "deleteKvConfig -s WORDS_NS -k k"),
        (
            "updateBrokerConfig",
            "updateBrokerConfig -b broker-a -k maxMessageSize -v 4194304",
        ),
        (
            "updateNamesrvConfig",
            "updateNamesrvConfig -k clusterTest -v false",
        ),
        ("topicClusterList", "topicClusterList -t WordsT"),
    ] {
        let (_, stock) = recorded(command).remove(0);
        let own = lab.ok(line);
        assert_eq!(own.trim_end(), own_of(&stock).trim_end(), "{command}");
    }
}

#[test]
fn a_broker_lists_every_setting_that_a_stock_broker_lists() {
    let lab = Lab::shared();
    let calls = recorded("getBrokerConfig");
    let own = lab.json("getBrokerConfig -b broker-a");
    let own = own[lab.broker(0)].as_object().unwrap();
    let key = |line: &str| line.split_once('=').map(|(key, _)| key.trim().to_owned());
    let stock = calls[0].1.lines().skip(1).filter_map(key);
    // Most configuration files contain these obsolete keys, so most brokers list them.
    let copied = [
        "storePathConsumeQueue",
        "storePathIndex",
        "storeCheckpoint",
        "abortFile",
    ];
    let missing: Vec<String> = stock
        .chain(copied.map(str::to_owned))
        .filter(|key| !own.contains_key(key))
        .collect();
    assert!(missing.is_empty(), "{missing:?}");
    let text = lab.ok("getBrokerConfig -c DefaultCluster");
    let file = tempfile::NamedTempFile::new().unwrap();
    let settings = own
        .iter()
        .map(|(key, value)| format!("{key}={}\n", value.as_str().unwrap()));
    std::fs::write(&file, settings.collect::<String>()).unwrap();
    let printed = std::process::Command::new(env!("CARGO_BIN_EXE_mqbroker"))
        .args(["-t", "-c"])
        .arg(file.path())
        .output()
        .unwrap();
    let said = String::from_utf8(printed.stderr).unwrap();
    // The command reports keys without effect, but no unknown keys.
    assert!(
        printed.status.success() && !said.contains("there is no key"),
        "{said}"
    );
    let title = format!("============Master: {}============", lab.broker(0));
    assert!(text.lines().any(|line| line == title), "{text}");
}

#[test]
fn help_has_the_usage_and_the_long_options_of_the_stock_tool() {
    let path = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/tests/golden/mqadmin/options.tsv"
    );
    let options = std::fs::read_to_string(path).unwrap();
    let mut help = std::collections::BTreeMap::new();
    for line in options.lines().skip(1) {
        let fields: Vec<&str> = line.split('\t').collect();
        let (command, long) = (fields[0], fields[3]);
        let text = help
            .entry(command)
            .or_insert_with(|| super::support::bare(&format!("help {command}")).out);
        assert!(
            text.contains(&format!("usage: mqadmin {command}")),
            "{text}"
        );
        // Some option names of the stock tool contain spaces, so they cannot be used.
        assert!(
            long.contains(' ') || text.contains(&format!("--{long}")),
            "{long}: {text}"
        );
    }
    assert_eq!(help.len(), 56);
}
