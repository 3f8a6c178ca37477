//! "Why did my group not get this message?"

use minimq_client::StartFrom;

use super::deployed_filters::DIVISIBLE;
use super::filter_scene::{A, Scene};
use super::support::WAIT;

#[test]
fn the_state_of_a_message_says_what_the_filter_of_its_group_does_with_it() {
    // The broker's addresses then differ: records have its IP address, while the name server knows it as `localhost`.
    let scene = Scene::start(crate::cluster_builder().set("brokerIP1", "localhost"));
    let lab = &scene.lab;
    scene.send(A, [1]);
    scene.deploy("f", DIVISIBLE);
    lab.ok("filter attach f -g G -t T --param by=2 --on-error drop");
    let ids = scene.send(A, [3, -1, 2]);
    let consumer = scene
        .client
        .push_consumer("G")
        .subscribe("T", "*")
        .start_from(StartFrom::Beginning);
    let consumer = scene.runtime.block_on(consumer.run(|_| async {})).unwrap();
    let track = |offset: i64| {
        lab.json(&format!(
            "queryMsgByOffset -t T -b broker-a -i 0 -o {offset}"
        ))["tracks"][0]
            .take()
    };
    let check = |offset, state: &str, why: &str| {
        let track = track(offset);
        assert!(
            track["state"] == state && track["error"].to_string().contains(why),
            "{track}"
        );
    };
    WAIT.until("the commit", || track(3)["state"] == "CONSUMED");
    let counts = || {
        (
            lab.json("filterAttachments"),
            lab.json("filter list")[0]["filters"][0]["received"]
                .as_i64()
                .unwrap(),
        )
    };
    let before = counts();
    check(0, "UNKNOWN", "drops the message. It was attached after");
    check(1, "CONSUMED_BUT_FILTERED", "f@1 drops the message");
    check(
        2,
        "CONSUMED_BUT_FILTERED",
        "policy is drop: the filter trapped",
    );
    check(3, "CONSUMED", "f@1 keeps the message");
    assert_eq!(counts(), before);
    assert!(lab.ok("group describe G").contains("f@1"));

    scene.runtime.block_on(consumer.stop()).unwrap();
    WAIT.until("the member has left", || track(1)["state"] == "NOT_ONLINE");
    check(1, "NOT_ONLINE", "f@1 drops the message");
    let anywhere = lab.ok(&format!("topic search --id {}", ids[0]));
    assert!(
        anywhere.contains("group G (offline): skipped"),
        "{anywhere}"
    );
    let found = lab.ok(&format!("topic search T --id {}", ids[0]));
    assert!(
        found.contains("group G (offline): skipped")
            && found.contains("filter f@1 drops the message"),
        "{found}"
    );
    let found = lab.ok(&format!("topic search T --id {} --json", ids[0]));
    let found: serde_json::Value = serde_json::from_str(&found).unwrap();
    assert_eq!(found["messages"][0]["tracks"][0], track(1));
    lab.ok("filter attach -g G -t T --where SequenceId>2");
    check(1, "NOT_ONLINE", "where SequenceId>2 keeps the message");
    check(3, "NOT_ONLINE", "where SequenceId>2 drops the message");
    assert!(lab.ok("group describe G").contains("SequenceId>2"));
}
