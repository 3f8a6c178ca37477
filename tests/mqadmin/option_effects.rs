//! Whatever is typed has its effect, or is refused by name.

use minimq_client::{Client, Filter};

use super::support::{Lab, WAIT, commit, exit, runtime};

#[test]
fn an_option_without_effect_is_refused() {
    let lab = Lab::shared();
    for (line, option) in [
        ("topic produce T orders.jsonl --each json", "--each"),
        ("topic produce T -p x --each file", "--each"),
        (
            "updateTopic -t T -b broker-a -c DefaultCluster",
            "--clusterName",
        ),
        ("cleanExpiredCQ -b broker-a -c Other", "--cluster"),
        ("getSyncStateSet -b broker-a -c Other", "--clusterName"),
        ("clusterList --times 3", "--times"),
        ("haStatus --times 3", "--times"),
        ("top --once --times 3", "--times"),
        ("top --once --interval 2", "--interval"),
        ("clusterRT -m hall --times 1", "--machine-room"),
        ("configCheck x.conf -c Other", "--clusterName"),
        ("configCheck --role namesrv", "--role"),
        ("topic consume T --idle 0", "--idle"),
        ("consumerProgress -s true", "--showClientIP"),
        ("consumerStatus -g G -i one -b broker-a", "--brokerAddr"),
        ("exportMetadata -c C -t -g", "--subscriptionGroup"),
        ("exportMetadata -c C -g -s", "--specialTopic"),
        ("filter test f -f x --begin -2h", "--begin"),
        ("filter test f -f x --end -2h", "--end"),
        ("printMsg -t T -d false -c hex", "--charsetName"),
        ("printMsgByQueue -t T -a b -i 0 -d true", "--printBody"),
        ("queryMsgById -i x -s true -g G -d one", "--sendMessage"),
        ("queryMsgById -i x -u unit", "--unitName"),
        ("queryMsgByUniqueKey -t T -i x -a -g G -d one", "--showAll"),
        (
            "setConsumeMode -c C -t T -g G -m PULL -q 2",
            "--popShareQueueNum",
        ),
        ("updateOrderConf -t T -m get -v a:1", "--orderConf"),
        ("skipAccumulatedMessage -g G -t T -f false", "--force"),
        ("cloneGroupOffset -s G -d G -t T", "-s and -d"),
        ("topicList --credentials x --access-key a", "--credentials"),
    ] {
        let said = lab.fails(line, exit::USAGE);
        assert!(
            said.contains(option) && said.contains("no effect"),
            "{line}: {said}"
        );
    }
}

#[test]
fn stray_words_and_missing_values_are_refused() {
    let lab = Lab::shared();
    for (line, reason) in [
        ("sendMessage -t T -p hello world", "\"world\" belongs to no"),
        ("deleteTopic -c C -t A B", "\"B\" belongs to no"),
        ("consumerProgress billing", "\"billing\" belongs to no"),
        ("clusterList -m false", "\"false\" belongs to no"),
        ("createUser -c C -u u -p two words", "a word belongs to no"),
        ("cleanUnusedTopic --brokerAddr=", "must not be empty"),
        ("topic consume T --group=", "must not be empty"),
        ("topic produce T x -k --dry-run", "--key needs a value"),
        ("topic consume T --each body --json", "different forms"),
    ] {
        let said = lab.fails(line, exit::USAGE);
        assert!(said.contains(reason), "{line}: {said}");
    }
}

#[test]
fn a_deletion_of_nothing_succeeds_with_a_warning() {
    let lab = Lab::shared();
    for line in [
        "deleteTopic -c DefaultCluster -t Misspelt",
        "deleteSubGroup -c DefaultCluster -g Misspelt",
        "deleteKvConfig -s NONE -k Misspelt",
    ] {
        let run = lab.line(line);
        assert!(
            run.status == 0 && run.err.contains("warning") && run.err.contains("Misspelt"),
            "{line}: {run:?}"
        );
    }
}

#[test]
fn a_dry_run_of_an_export_writes_nothing() {
    let lab = Lab::shared();
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("export");
    for command in ["exportMetadata", "exportConfigs", "exportMetrics"] {
        lab.ok(&format!(
            "{command} -c DefaultCluster -f {} --dry-run",
            path.display()
        ));
        assert!(!path.exists(), "{command}");
    }
}

#[test]
fn changes_of_a_topic_do_what_their_options_say() {
    let lab = Lab::start(&[], 1);
    lab.ok("updateTopic -b broker-a -t T -s true -o true");
    assert!(
        lab.ok("updateTopic -b broker-a -t T --patch -u true")
            .contains("topicSysFlag=3")
    );
    let run = lab.line("updateTopic -b broker-a -t T -o false");
    assert!(
        run.status == exit::INCOMPLETE && run.err.contains("keeps its order"),
        "{run:?}"
    );
    let run = lab.line("updateOrderConf -t T -m put -v broker-z:1;broker-a:8");
    assert!(
        run.status == 0 && run.err.contains("no queues at broker-z"),
        "{run:?}"
    );
    lab.ok("topic alter T -b broker-a --queues 9");
    assert_eq!(
        lab.json("updateOrderConf -t T -m get")["orderConf"],
        "broker-z:1;broker-a:9"
    );
    let run = lab.line("topic alter T --set order=false");
    assert!(
        run.status == 0 && run.err.contains("removes its order configuration"),
        "{run:?}"
    );
    lab.fails("updateOrderConf -t T -m get", exit::NOT_FOUND);
    let wiped = lab.line(&format!("wipeWritePerm -b {} --json", lab.broker(0)));
    assert_eq!(wiped.status, 0, "{wiped:?}");
    let wiped: serde_json::Value = serde_json::from_str(&wiped.out).unwrap();
    assert_ne!(wiped[0]["topics"], 0);
    lab.fails(
        &format!("wipeWritePerm -b {}", lab.name_server()),
        exit::NOT_FOUND,
    );
}

#[test]
fn a_copy_of_offsets_fails_if_it_would_copy_nothing() {
    let lab = Lab::start(&[], 1);
    lab.topic("Now", 1);
    lab.topic("Before", 1);
    let runtime = runtime();
    let client = runtime
        .block_on(Client::connect(lab.name_server()))
        .unwrap();
    let consumer = client
        .push_consumer("G")
        .subscribe("Now", Filter::tags("*"));
    let _running = runtime.block_on(consumer.run(|_| async {})).unwrap();
    WAIT.until("the member", || {
        lab.line("consumerConnection -g G").status == 0
    });
    let copy = "cloneGroupOffset -s G -d H -t Before";
    assert!(lab.fails(copy, exit::NOT_FOUND).contains("no offsets"));
    commit(&lab, "G", "Before", 0);
    assert!(lab.fails(copy, exit::REFUSED).contains("-o true"));
    lab.ok(&format!("{copy} -o true"));
    runtime.block_on(client.shutdown());
}

#[test]
fn an_empty_list_takes_the_permissions_of_an_account_away() {
    let (lab, folder) = super::access::guarded();
    let admin = "--access-key adminkey --secret-key admin-secret-1";
    let update = format!("updateAclConfig -b broker-a -a billing -s secret123 {admin}");
    lab.ok(&format!("{update} -w 192.0.2.7 -t Orders=PUB"));
    lab.ok(&format!("{update} --whiteRemoteAddress= --topicPerms="));
    let rules = std::fs::read_to_string(folder.path().join("plain_acl.yml")).unwrap();
    assert!(
        rules.contains("billing") && !rules.contains("192.0.2.7") && !rules.contains("Orders"),
        "{rules}"
    );
}

#[test]
fn attaching_a_filter_says_when_no_broker_knows_the_group() {
    let lab = Lab::start(&[], 1);
    let module = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&module, super::filters::modulo(2, 0)).unwrap();
    lab.topic("T", 1);
    lab.ok("updateSubGroup -b broker-a -g billing");
    lab.ok(&format!("filter deploy even {}", module.path().display()));
    let said = lab.ok("filter attach even -g biling -t T");
    assert!(
        said.contains("No broker knows a group biling") && said.contains("mean billing?"),
        "{said}"
    );
    assert_eq!(
        lab.json("filter attach even -g other -t T")["unknownGroup"],
        true
    );
    assert_eq!(
        lab.json("filter attach even -g billing -t T")["unknownGroup"],
        false
    );
}

#[test]
fn queues_that_no_group_has_read_are_kept() {
    let lab = Lab::shared();
    lab.topic("NeverRead", 4);
    lab.ok("topic produce NeverRead x -b broker-a -i 2");
    lab.stored("NeverRead", 1);
    let error = lab.fails(
        "updateTopic -b broker-a -t NeverRead -r 2 -w 2",
        exit::REFUSED,
    );
    assert!(error.contains("queue 2 of NeverRead"), "{error}");
    let run = lab.line("updateTopic -b broker-a -t NeverRead -r 3 -w 3");
    assert!(
        run.status == 0 && run.err.contains("3 of 4 queues"),
        "{run:?}"
    );
}

#[test]
fn a_priority_needs_a_topic_that_delivers_by_priority() {
    let lab = Lab::shared();
    lab.topic("NoPriorities", 4);
    for topic in ["NoPriorities", "NoPrioritiesYet"] {
        let error = lab.fails(
            &format!("topic produce {topic} x --priority 3"),
            exit::USAGE,
        );
        assert!(error.contains("message.type=PRIORITY"), "{error}");
    }
}

#[test]
fn a_consumer_whose_output_fails_leaves_its_message_to_the_next_run() {
    let lab = Lab::shared();
    lab.topic("Unwritten", 1);
    lab.ok("topic produce Unwritten kept -b broker-a");
    let consume = "topic consume Unwritten -g UnwrittenG -c 1 --idle 20 --each body";
    lab.fails(&format!("{consume} -f no/such/file"), exit::NOT_FOUND);
    assert_eq!(lab.ok(consume), "kept\n");
}
