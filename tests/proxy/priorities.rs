//! Priorities from an SDK, the client crate and `mqadmin topic produce`.

use minimq_client::{Client, StartFrom};
use minimq_proxy::code::MESSAGE_PROPERTY_CONFLICT_WITH_TYPE;
use minimq_proxy::wire::*;

use super::sdk::*;
use super::{WAIT, cluster, start};

const CREATE: &str = "updateTopic -c DefaultCluster -t T -r 4 -w 4 -a +message.type=PRIORITY";

fn of_sdk(topic: &str, priority: i32) -> Message {
    with(message(topic, "x"), |system| {
        system.message_type = message_type::PRIORITY;
        system.priority = Some(priority);
    })
}

fn of_crate(priority: u16) -> minimq_client::Message {
    minimq_client::Message::new("T", "x").priority(priority)
}

#[tokio::test(flavor = "multi_thread")]
async fn all_clients_send_priorities_and_get_the_highest_first() {
    let (lab, sdk) = start(cluster()).await;
    lab.ok(CREATE);
    let route = sdk.route("T").await;
    assert_eq!(
        route.message_queues[0].accept_message_types,
        [message_type::PRIORITY]
    );
    let client = Client::connect(lab.name_server()).await.unwrap();
    let producer = client
        .producer("P")
        .batching(Default::default())
        .build()
        .await
        .unwrap();
    sdk.send(of_sdk("T", 0)).await;
    assert_eq!(producer.send(of_crate(1)).await.unwrap().queue.queue_id, 1);
    sdk.send(of_sdk("T", 7)).await;
    lab.ok("topic produce T x --priority 2");
    let (low, high) = tokio::join!(
        producer.send_batched(of_crate(0)),
        producer.send_batched(of_crate(3))
    );
    assert!(low.is_ok() && high.is_ok());
    lab.stored("T", 6);

    let expected = [7, 3, 2, 1, 0, 0].map(Some);
    let got = sdk.receive(&receive_request("G", "T"), 6).await;
    let priorities: Vec<_> = got.iter().map(|one| system(one).priority).collect();
    assert_eq!(priorities, expected);
    assert_eq!(system(&got[0]).message_type, message_type::PRIORITY);
    let receiver = client
        .receiver("H")
        .subscribe("T", "*")
        .start_from(StartFrom::Beginning);
    let receiver = receiver.start().await.unwrap();
    for priority in expected {
        assert_eq!(
            receiver.receive(1, WAIT.0).await.unwrap()[0].priority(),
            priority
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_priority_that_would_have_no_effect_is_refused() {
    let (lab, sdk) = start(cluster()).await;
    lab.ok(CREATE);
    let grouped = with(of_sdk("T", 1), |system| {
        system.message_group = Some("g".to_owned())
    });
    for (messages, words) in [
        (vec![of_sdk("Plain", 1)], "message.type=PRIORITY"),
        (vec![of_sdk("T", -1)], "type PRIORITY"),
        (vec![grouped], "message group"),
        (vec![of_sdk("T", 1), of_sdk("T", 2)], "no priority"),
    ] {
        is(
            &sdk.try_send(&messages).await.status,
            MESSAGE_PROPERTY_CONFLICT_WITH_TYPE,
            words,
        );
    }
    lab.ok(&CREATE.replace("-t T", "-t Plain"));
    sdk.send(of_sdk("Plain", 1)).await;

    let client = Client::connect(lab.name_server()).await.unwrap();
    let producer = client.producer("P").build().await.unwrap();
    for error in [
        producer.send(of_crate(1).delay_level(1)).await.unwrap_err(),
        producer.send_in_group("g", of_crate(1)).await.unwrap_err(),
        producer
            .send_batch(vec![of_crate(1), of_crate(2)])
            .await
            .unwrap_err(),
    ] {
        assert!(error.to_string().contains("priorit"), "{error}");
    }
    for options in ["high", "1 --after 1h", "1 -b broker-a -i 2"] {
        let error = lab.fails(&format!("topic produce T x --priority {options}"), 1);
        assert!(error.contains("--priority"), "{error}");
    }
}
