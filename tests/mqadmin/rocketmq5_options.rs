//! The options that the tool of RocketMQ 5.5 has added to older commands.

use super::support::{Lab, WAIT, commit, exit, register_ghost_in};

fn length(list: &serde_json::Value) -> usize {
    list.as_array().unwrap().len()
}

#[test]
fn a_cluster_narrows_a_command_to_its_brokers() {
    let lab = Lab::start(&[], 1);
    lab.topic("T", 1);
    let id = lab.send("T", "x", "-k key");
    lab.stored("T", 1);
    join(&lab, &["T"]);
    register_ghost_in(&lab, "Other", "ghost", "127.0.0.1:1");
    for line in [
        "queryMsgByKey -t T -k key".to_owned(),
        format!("queryMsgByUniqueKey -t T -i {id}"),
        format!("queryMsgById -t T -i {id}"),
        "resetOffsetByTime -g G -t T -s beginning".to_owned(),
        "skipAccumulatedMessage -g G -t T".to_owned(),
    ] {
        WAIT.until(&line, || {
            lab.line(&format!("{line} -c DefaultCluster")).status == 0
        });
        lab.fails(&format!("{line} -c Other"), exit::NOT_FOUND);
    }
    assert_eq!(length(&lab.json("clusterList -c DefaultCluster")), 1);
    for (cluster, queues) in [("DefaultCluster", 1), ("Other", 0)] {
        let progress = lab.json(&format!("consumerProgress -g G -t T -c {cluster}"));
        assert_eq!(length(&progress["queues"]), queues);
        assert_eq!(
            length(&lab.json(&format!("topicStatus -t T -c {cluster}"))),
            queues
        );
    }
}

/// Gives the group G an offset in these topics.
fn join(lab: &Lab, topics: &[&str]) {
    lab.ok("updateSubGroup -c DefaultCluster -g G");
    lab.topic("%RETRY%G", 1);
    for topic in topics {
        commit(lab, "G", topic, 0);
    }
}

#[test]
fn a_group_is_shown_in_one_topic_and_reset_in_one_queue() {
    let lab = Lab::start(&[], 1);
    lab.topic("T", 2);
    lab.topic("U", 1);
    lab.ok("topic produce T a b c -b broker-a -i 0");
    lab.ok("topic produce T d -b broker-a -i 1");
    lab.stored("T", 4);
    join(&lab, &["T", "U"]);
    let reset = "resetOffsetByTime -g G -t T -s now";
    // Each reset begins at the offsets that the one before has left.
    for (options, lag) in [("-q 0 -o 2", 2), ("-q 0 -f false", 2), ("-q 0", 1), ("", 0)] {
        lab.ok(&format!("{reset} -b {} {options}", lab.broker(0)));
        let progress = lab.json("consumerProgress -g G -t T");
        assert_eq!(length(&progress["queues"]), 2);
        assert_eq!(progress["diffTotal"], lag, "{options}");
    }
    for (options, reason) in [
        ("-q 0", "without --broker"),
        ("-o 1", "without --queue"),
        ("-b broker-a -q 0 -o 9", "--offset is 9"),
    ] {
        assert!(
            lab.fails(&format!("{reset} {options}"), exit::USAGE)
                .contains(reason)
        );
    }
}

#[test]
fn queries_take_a_period_a_limit_and_a_character_set() {
    let lab = Lab::start(&[("traceTopicEnable", "true")], 1);
    lab.topic("T", 1);
    lab.send("T", "first", "-k key");
    let id = lab.send("T", "second", "-k key -m true");
    for line in [
        format!("queryMsgTraceById -i {id} -c 5 -b -2h"),
        format!("queryMsgByUniqueKey -t T -i {id} -s -2h"),
        "queryMsgByKey -t T -k key -p K -b -2h".to_owned(),
    ] {
        WAIT.until(&line, || lab.line(&line).status == 0);
        lab.fails(&format!("{line} -e -1h"), exit::NOT_FOUND);
    }
    let one = lab.line("queryMsgByKey -t T -k key -m 1");
    assert_eq!(super::support::rows(&one.out).len(), 1);
    assert!(
        lab.ok("queryMsgByOffset -t T -b broker-a -i 0 -o 0 -r T -f hex")
            .contains("6669727374")
    );
    for (line, remedy) in [
        ("queryMsgByKey -t T -k key -p T", "topic search"),
        ("queryMsgByKey -t T -k key -l last", "--end"),
        ("printMsg -t T -l Parent", "light message queues"),
        ("cleanBrokerMetadata -bn broker-a -b 1 -l", "stop it"),
    ] {
        assert!(lab.fails(line, exit::USAGE).contains(remedy), "{line}");
    }
}

#[test]
fn a_setting_is_changed_at_slaves_too() {
    let builder = crate::cluster_builder().replicas(2).filter_servers(0);
    let lab = super::replicas::lab(builder);
    let update = "updateBrokerConfig -c DefaultCluster -k maxMessageSize -v 1048576";
    assert_eq!(length(&lab.json(update)["brokers"]), 1);
    assert_eq!(
        length(&lab.json(&format!("{update} -a true"))["brokers"]),
        2
    );
}
