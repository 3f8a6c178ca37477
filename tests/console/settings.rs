//! Editing, deleting and sorting topics and groups.

use minimq_protocol::body::TopicConfig;

use super::scene::{Scene, tool};

/// Runs `mqadmin`, and returns what it prints.
pub(super) fn run(scene: &Scene, line: &str) -> String {
    let mut command = tool(scene.cluster.name_server());
    let output = command.args(line.split(' ')).output().unwrap();
    assert!(output.status.success(), "{line}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

const CLUSTER: (&str, &str) = ("cluster", "DefaultCluster");

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_edit_of_a_topic_keeps_its_other_settings_and_its_brokers() {
    let scene = Scene::start().await;
    let (console, admin) = (&scene.console, scene.client.admin());
    run(
        &scene,
        "updateTopic -b broker-b -t Solo -r 3 -w 3 -u true -a +message.type=FIFO",
    );
    console.until("/topics?q=Solo", "name=Solo").await;
    let form = console.page("/edit-topic?topic=Solo").await;
    assert!(
        form.contains("(now 3)") && form.contains("(now read and write)"),
        "{form}"
    );
    let solo = ("topic", "Solo");
    for (field, reason) in [
        (("perm", ""), "Nothing would change"),
        (("perm", "7"), "one of the choices"),
        (("readQueueNums", "0"), "from 1 to"),
    ] {
        let refused = console.post("/edit-topic", &[solo, CLUSTER, field]).await;
        assert!(
            refused.status == 400 && refused.body.contains(reason),
            "{refused:?}"
        );
    }
    let (asked, done) = console
        .act("/edit-topic", &[solo, CLUSTER, ("writeQueueNums", "5")])
        .await;
    assert!(asked.contains("will not read all queues"), "{asked}");
    done.says("Topic Solo was changed on 1 broker.");
    let [a, b] = scene.cluster.brokers() else {
        panic!()
    };
    assert_eq!(admin.topic_config(a, "Solo").await.unwrap(), None);
    let expected = TopicConfig {
        read_queue_nums: 3,
        write_queue_nums: 5,
        // From `-u true`.
        topic_sys_flag: 1,
        attributes: Some([("message.type".into(), "FIFO".into())].into()),
        ..TopicConfig::new("Solo")
    };
    assert_eq!(admin.topic_config(b, "Solo").await.unwrap(), Some(expected));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_edit_of_a_group_keeps_what_each_broker_has() {
    let scene = Scene::start().await;
    run(
        &scene,
        "updateSubGroup -b broker-a -g shipping -r 3 -w 7 -o true",
    );
    run(&scene, "updateSubGroup -b broker-b -g shipping -r 4");
    let before = run(&scene, "getConsumerConfig -g shipping -o json");
    let form = scene.console.page("/edit-group?group=shipping").await;
    assert!(form.contains("(now 3 or 4)"), "{form}");
    let fields = [("group", "shipping"), CLUSTER, ("consumeEnable", "false")];
    let (_, done) = scene.console.act("/edit-group", &fields).await;
    done.says("Group shipping was changed on 2 brokers.");
    let expected = before.replace("\"consumeEnable\": true", "\"consumeEnable\": false");
    assert_ne!(before, expected);
    assert_eq!(
        run(&scene, "getConsumerConfig -g shipping -o json"),
        expected
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn topics_and_groups_are_deleted_after_showing_what_is_lost() {
    let scene = Scene::start().await;
    let console = &scene.console;
    let audit = console
        .post("/delete-group", &[("group", "audit"), CLUSTER])
        .await
        .body;
    assert!(
        audit.contains("<b>0 pending retries and 1 dead letter</b>")
            && audit.contains("It has 1 member"),
        "{audit}"
    );
    let fields = [("group", "shipping"), CLUSTER, ("removeOffset", "true")];
    let (asked, done) = console.act("/delete-group", &fields).await;
    assert!(asked.contains("offsets will be deleted"), "{asked}");
    done.says("Group shipping was deleted from 2 brokers.");
    let (asked, done) = console
        .act("/delete-topic", &[("topic", "Orders"), CLUSTER])
        .await;
    assert!(asked.contains("<b>41 messages</b>"), "{asked}");
    done.says("Topic Orders was deleted from 2 brokers.");
    for (target, status) in [
        ("/edit-group?group=shipping", 404),
        ("/delete-topic?topic=Orders", 404),
        ("/delete-topic?topic=TBW102", 400),
        ("/edit-group?group=TOOLS_CONSUMER", 400),
    ] {
        let answer = console.ask(&format!("GET {target}"), &[], "").await;
        assert_eq!(answer.status, status, "{target}: {answer:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_lists_are_sorted_by_their_figures() {
    let scene = Scene::start().await;
    let console = &scene.console;
    run(&scene, "updateTopic -c DefaultCluster -t Empty");
    run(&scene, "updateSubGroup -c DefaultCluster -g absent");
    console.until("/topics", "name=Empty").await;
    for (target, first, second) in [
        ("/topics", "Empty", "Orders"),
        ("/topics?sort=size", "Returns", "Empty"),
        ("/topics?sort=lag", "Orders", "Empty"),
        ("/groups?sort=name", "audit", "shipping"),
        ("/groups?sort=size", "picky", "absent"),
        ("/groups?sort=lag", "shipping", "absent"),
    ] {
        let page = console.page(target).await;
        let places = [first, second].map(|name| page.find(&format!("name={name}")).expect(&page));
        assert!(places[0] < places[1], "{target}: {page}");
    }
    let wrong = console.ask("GET /topics?sort=age", &[], "").await;
    assert_eq!(wrong.status, 400, "{wrong:?}");
}
