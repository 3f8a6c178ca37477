//! Batches as the Java client of 5.x and the C++ client send them.

use minimq_protocol::code::{request, response};
use minimq_protocol::header::BORN_TIMES_FIELD;
use minimq_protocol::message::batch::BatchRecord;
use minimq_protocol::{Command, SerializeType};
use minimq_remoting::{Client, ClientConfig};

use super::support::{Harness, TIMEOUT, send_request_with};

/// A batch of two messages, each with its own id and tag. The header field `field` marks it as a batch with the value
/// `flag`, and `shared` are the properties of the whole batch.
fn batch(code: i32, (field, flag): (&str, &str), shared: &[(&str, &str)]) -> Command {
    let mut body = Vec::new();
    for n in 0..2 {
        let properties = format!("UNIQ_KEY\x01id{n}\x02TAGS\x01tag{n}\x02");
        let record = BatchRecord {
            flag: 0,
            body: b"x",
            properties: properties.as_bytes(),
        };
        record.encode(&mut body).unwrap();
    }
    let mut command = send_request_with(code, "T", shared, "").with_body(body);
    command.ext.remove(field);
    command.with_ext(field, flag)
}

/// For each message from `offset` on, the values of the properties `names`, joined by spaces.
async fn stored(broker: &Harness, offset: i64, names: &[&str]) -> Vec<String> {
    broker.broker.settle().await;
    let messages = broker.messages("T", offset).await;
    let values = messages.iter().map(|message| {
        let value = |name: &&str| message.properties().get(name).unwrap_or("-");
        names.iter().map(value).collect::<Vec<_>>().join(" ")
    });
    values.collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_id_and_the_tag_of_a_batch_do_not_replace_those_of_its_messages() {
    let broker = Harness::start(&[]).await;
    let shared = [
        ("UNIQ_KEY", "batch"),
        ("TAGS", "batch"),
        ("region", "eu"),
        ("WAIT", "true"),
    ];
    let answer = broker
        .call(batch(request::SEND_BATCH_MESSAGE, ("m", "true"), &shared))
        .await;
    assert_eq!(answer.code, 0, "{}", answer.remark());
    assert_eq!(
        stored(&broker, 0, &["UNIQ_KEY", "TAGS", "region"]).await,
        ["id0 tag0 eu", "id1 tag1 eu"]
    );
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_flag_of_1_marks_a_batch() {
    let broker = Harness::start(&[]).await;
    let mut offset = 0;
    for encoding in [SerializeType::Json, SerializeType::Rocketmq] {
        let client = Client::new(ClientConfig {
            serialize: Some(encoding),
            ..ClientConfig::default()
        })
        .unwrap();
        for (code, field) in [
            (request::SEND_MESSAGE, "batch"),
            (request::SEND_MESSAGE_V2, "m"),
        ] {
            let command = batch(code, (field, "1"), &[]);
            assert_eq!(
                client
                    .call(&broker.addr, command, TIMEOUT)
                    .await
                    .unwrap()
                    .code,
                0
            );
            assert_eq!(
                stored(&broker, offset, &["TAGS"]).await,
                ["tag0", "tag1"],
                "{code} {encoding:?}"
            );
            offset += 2;
        }
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_batch_with_born_times_needs_one_for_each_message() {
    let broker = Harness::start(&[]).await;
    let born = |times| {
        batch(request::SEND_BATCH_MESSAGE, ("m", "true"), &[]).with_ext(BORN_TIMES_FIELD, times)
    };
    for wrong in ["5", "5,6,7", "5,soon"] {
        assert_eq!(
            broker.call(born(wrong)).await.code,
            response::MESSAGE_ILLEGAL,
            "{wrong}"
        );
    }
    assert_eq!(broker.call(born("5,3")).await.code, response::SUCCESS);
    broker.broker.settle().await;
    let messages = broker.messages("T", 0).await;
    assert_eq!(
        Vec::from_iter(messages.iter().map(|message| message.born_timestamp())),
        [5, 3]
    );
    broker.stop().await;
}
