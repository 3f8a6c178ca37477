//! A value that is not understood is refused, and nothing changes: in options, files, the environment and requests.

use minimq_client::Client;
use minimq_protocol::Command;
use minimq_protocol::body::TopicConfig;
use minimq_protocol::code::request;

use super::support::{Lab, exit, finish, runtime, tool};

#[test]
fn servers_refuse_wrong_settings() {
    let lab = Lab::start(&[], 1);
    let settings = || {
        [
            "getBrokerConfig -b broker-a",
            "getNamesrvConfig",
            "group list",
            "kvList -s ORDER_TOPIC_CONFIG",
        ]
        .map(|line| lab.ok(line))
    };
    let before = settings();
    for (line, reason) in [
        (
            "updateBrokerConfig -b broker-a -k autoCreateTopicEnable -v ture",
            "true or false",
        ),
        (
            "updateBrokerConfig -b broker-a -k syncFlushTimeout -v -5",
            "from 0",
        ),
        (
            "updateNamesrvConfig -k orderMessageEnable -v yes",
            "true or false",
        ),
        (
            "updateSubGroup -b broker-a -g G -r -3",
            "retryMaxTimes is -3",
        ),
        ("updateSubGroup -b broker-a -g G -i -1", "brokerId is -1"),
        (
            "updateOrderConf -t T -m put -v broker-a:four",
            "BROKER:QUEUES",
        ),
        (
            "updateKvConfig -s ORDER_TOPIC_CONFIG -k T -v a:4,b:4",
            "BROKER:QUEUES",
        ),
    ] {
        let said = lab.fails(line, exit::REFUSED);
        assert!(said.contains(reason), "{line}: {said}");
    }
    assert_eq!(settings(), before);
}

#[test]
fn a_broker_refuses_wrong_values_from_other_tools() {
    let lab = Lab::shared();
    runtime().block_on(async {
        let client = Client::connect(lab.name_server()).await.unwrap();
        let admin = client.admin();
        for (perm, topic_sys_flag, reason) in [
            (99, 0, "perm is 99"),
            (-1, 0, "perm is -1"),
            (6, 4, "topicSysFlag is 4"),
        ] {
            let topic = TopicConfig {
                perm,
                topic_sys_flag,
                ..TopicConfig::new("NeverMade")
            };
            let error = admin.create_topic(lab.broker(0), &topic).await.unwrap_err();
            assert!(error.to_string().contains(reason), "{error}");
        }
        let delete = Command::request(request::DELETE_SUBSCRIPTIONGROUP)
            .with_ext("groupName", "NeverMade")
            .with_ext("removeOffset", "ture");
        let answer = admin.raw(lab.broker(0), delete).await.unwrap();
        assert!(
            answer.code != 0 && answer.remark().contains("removeOffset"),
            "{answer:?}"
        );
        client.shutdown().await;
    });
}

#[test]
fn the_tool_refuses_wrong_values_of_options_and_variables() {
    let lab = Lab::shared();
    for (line, reason) in [
        ("cloneGroupOffset -s A -d B -t T -o ture", "true or false"),
        ("clusterList -i 1 --times 0", "--times is 0"),
        ("startMonitoring --times 0", "--times is 0"),
        ("topic produce T x --delay 30", "the highest level is 18"),
        (
            "topic produce T x --property a=1 --property a=2",
            "given twice",
        ),
        ("topic produce T x --property =1", "name=value"),
        ("topic produce T x --at +2", "is not a time"),
        ("printMsg -t T -b today -e yesterday", "is after"),
        ("queryMsgByKey -t T -k k --begin now --end -2h", "is after"),
        ("queryMsgById -i ,", "names no id"),
        ("allocateMQ -t T -i ,", "names no consumer"),
        ("queryCq -t T -q 0 -i 0 -c -1", "--count is -1"),
    ] {
        let said = lab.fails(line, exit::USAGE);
        assert!(said.contains(reason), "{line}: {said}");
    }
    let run = finish(
        tool()
            .args(["topicList", "-n", lab.name_server()])
            .env("MINIMQ_TLS_ENABLE", "ture"),
    );
    assert!(
        run.status == exit::USAGE && run.err.contains("MINIMQ_TLS_ENABLE=ture"),
        "{run:?}"
    );
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "tls.client.authServer=yes").unwrap();
    let line = format!("topicList --tls-config {}", file.path().display());
    assert!(
        lab.fails(&line, exit::USAGE)
            .contains("tls.client.authServer=yes")
    );
}

#[test]
fn an_import_with_a_wrong_value_changes_nothing() {
    let lab = Lab::start(&[], 1);
    let file = tempfile::NamedTempFile::new().unwrap();
    let import = |topic: &str, group: &str| {
        let text = format!(
            r#"{{"topicConfigTable":{{"Good":{{}},"T":{{{topic}}}}},"subscriptionGroupTable":{{"G":{{{group}}}}}}}"#
        );
        std::fs::write(&file, text).unwrap();
        lab.line(&format!(
            "importMetadata {} -c DefaultCluster",
            file.path().display()
        ))
    };
    for (topic, group, reason) in [
        (r#""perm":99"#, "", "topic T: perm is 99"),
        (r#""readQueueNums":2.5"#, "", "readQueueNums is 2.5"),
        (r#""topicFilterType":"ANY""#, "", "topicFilterType is"),
        (r#""readQueueNum":2"#, "", "mean readQueueNums?"),
        ("", r#""consumeEnable":2"#, "group G: consumeEnable is 2"),
        ("", r#""consumeEnable":"ture""#, "consumeEnable"),
    ] {
        let run = import(topic, group);
        assert!(
            run.status == exit::REFUSED && run.err.contains(reason),
            "{run:?}"
        );
    }
    lab.fails("topicRoute -t Good", exit::NOT_FOUND);
    let run = import(r#""ofALaterRelease":1"#, "");
    assert!(
        run.status == 0 && run.err.contains("ofALaterRelease"),
        "{run:?}"
    );

    let stock = "tests/golden/mqadmin/written-files/export__metadata.json";
    let run = lab.line(&format!("importMetadata {stock} -c DefaultCluster"));
    // The recorded file has one group with an illegal name.
    assert!(run.out.ends_with("refusals: 1\n"), "{run:?}");
    assert!(run.err.contains("OrderT is ordered"), "{run:?}");
}
