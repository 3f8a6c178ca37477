//! Two consumers that want the lock of one queue.

use minimq_protocol::Command;
use minimq_protocol::body::{LockBatchBody, LockBatchResponseBody, MessageQueue};
use minimq_protocol::code::request;

use crate::simulation::client::Client;
use crate::simulation::model::{KEPT, PULLING};
use crate::simulation::now_ms;

/// How long a stock consumer relies on a lock.
const TRUSTED_MS: i64 = 30_000;

#[derive(Default)]
pub(super) struct Notes {
    holder: Option<&'static str>,
    until_ms: i64,
}

pub(super) async fn lock_or_unlock(mut client: Client) -> Option<()> {
    let name = client.rng.choice(["first", "second"])?;
    let _turn = client.take_turn(name)?;
    let body = LockBatchBody {
        client_id: name.to_owned(),
        consumer_group: PULLING.to_owned(),
        mq_set: vec![MessageQueue::new(KEPT, client.scenario.name, 0)],
    };
    let request = |code| Command::request(code).with_body(body.to_wire());
    if client.one_in(3) {
        client
            .model
            .get()
            .notes
            .locks
            .holder
            .take_if(|holder| *holder == name);
        return client
            .call(request(request::UNLOCK_BATCH_MQ))
            .await
            .ok()
            .map(drop);
    }
    let until_ms = now_ms() + TRUSTED_MS;
    let answer = client.call(request(request::LOCK_BATCH_MQ)).await.ok()?;
    LockBatchResponseBody::from_json(&answer.body)
        .unwrap()
        .lock_ok_mq_set
        .first()?;
    let before = std::mem::replace(
        &mut client.model.get().notes.locks,
        Notes {
            holder: Some(name),
            until_ms,
        },
    );
    let other = before
        .holder
        .filter(|holder| *holder != name && now_ms() < before.until_ms);
    assert_eq!(other, None, "{name} gets the lock");
    Some(())
}
