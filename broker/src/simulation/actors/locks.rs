//! An actor in which two consumers compete for the lock of one queue. It checks that the broker never grants the lock
//! while the other consumer still relies on it.

use minimq_protocol::Command;
use minimq_protocol::body::{LockBatchBody, LockBatchResponseBody, MessageQueue};
use minimq_protocol::code::request;

use crate::simulation::client::Client;
use crate::simulation::model::{DEDUP_TOPIC, PULL_GROUP};
use crate::simulation::now_ms;

/// How long a standard RocketMQ consumer relies on a lock after requesting it.
const LOCK_LEASE_MS: i64 = 30_000;

/// The consumer that was last granted the lock, and the end of its lease.
#[derive(Default)]
pub(super) struct LockState {
    holder: Option<&'static str>,
    until_ms: i64,
}

pub(super) async fn lock_or_unlock(mut client: Client) -> Option<()> {
    let name = client.rng.choice(["first", "second"])?;
    // This is not the queue lock: it only keeps two actors from playing the same consumer at once.
    let _guard = client.try_lock(name)?;
    let body = LockBatchBody {
        client_id: name.to_owned(),
        consumer_group: PULL_GROUP.to_owned(),
        mq_set: vec![MessageQueue::new(DEDUP_TOPIC, client.scenario.name, 0)],
    };
    let request = |code| Command::request(code).with_body(body.to_wire());
    // The consumer stops relying on the lock before it asks to unlock, since the broker may release the lock even if
    // the answer is lost.
    if client.one_in(3) {
        client
            .model
            .get()
            .actor_state
            .locks
            .holder
            .take_if(|holder| *holder == name);
        return client
            .call(request(request::UNLOCK_BATCH_MQ))
            .await
            .ok()
            .map(drop);
    }
    let until_ms = now_ms() + LOCK_LEASE_MS;
    let answer = client.call(request(request::LOCK_BATCH_MQ)).await.ok()?;
    // Stop here if the broker has not granted the lock.
    LockBatchResponseBody::from_json(&answer.body)
        .unwrap()
        .lock_ok_mq_set
        .first()?;
    let previous = std::mem::replace(
        &mut client.model.get().actor_state.locks,
        LockState {
            holder: Some(name),
            until_ms,
        },
    );
    let conflicting_holder = previous
        .holder
        .filter(|holder| *holder != name && now_ms() < previous.until_ms);
    assert_eq!(conflicting_holder, None, "{name} gets the lock");
    Some(())
}
