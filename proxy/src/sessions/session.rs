//! Sessions, and the handler of the requests that brokers send to them. A session has its own connection to each broker
//! that it uses, so brokers list it like any other client. A session *lingers* for a while after the client's
//! connections end, because a load balancer may open a new connection for each call.

use std::collections::HashMap;
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, Weak};
use std::time::Duration;

use minimq_protocol::Command;
use minimq_protocol::code::{request, response};
use minimq_remoting::{Answers, Client, ServerRequests};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use crate::sessions::check_back;
use crate::sessions::member::{Identity, Member};
use crate::upstream::connector::Connector;
use crate::wire::status::{Refusal, Result, code};

pub(crate) struct Session {
    sessions: Weak<Sessions>,
    pub(crate) member: Arc<Member>,
    pub(crate) brokers: Client,
    /// Rotates the client's sends over the queues.
    pub(crate) queue_counter: AtomicUsize,
}

impl Drop for Session {
    fn drop(&mut self) {
        if let Some(sessions) = self.sessions.upgrade() {
            let mut all = sessions.all.lock();
            // Keep the entry if a new session of the same client has already replaced this one.
            if all
                .get(&self.member.identity)
                .is_some_and(|known| known.strong_count() == 0)
            {
                all.remove(&self.member.identity);
            }
        }
    }
}

/// A session lives while a connection or a call holds a reference to it, or while it lingers.
pub(crate) struct Sessions {
    all: Mutex<HashMap<Identity, Weak<Session>>>,
    /// The lingering sessions, each with the time when its last connection ended. Never lock this while holding `all`,
    /// because dropping a session locks `all`.
    lingering: Mutex<HashMap<Identity, (Arc<Session>, Instant)>>,
    connector: Arc<Connector>,
    /// The maximum number of sessions (`grpcMaxConnections`).
    limit: usize,
    stopping: CancellationToken,
}

impl Sessions {
    pub(crate) fn new(
        connector: Arc<Connector>,
        limit: usize,
        stopping: CancellationToken,
    ) -> Self {
        Self {
            all: Mutex::default(),
            lingering: Mutex::default(),
            connector,
            limit,
            stopping,
        }
    }

    /// Keeps a session after its connection or HTTP request has ended, unless the client has terminated or the proxy is
    /// stopping.
    pub(crate) fn linger(&self, session: Arc<Session>) {
        let identity = session.member.identity.clone();
        let has_terminated = session.member.activity.lock().has_terminated();
        let mut lingering = self.lingering.lock();
        if has_terminated || self.stopping.is_cancelled() {
            lingering.remove(&identity);
        } else {
            lingering.insert(identity, (session, Instant::now()));
        }
    }

    /// Ends the sessions that have lingered long enough, and all of them when the proxy stops.
    pub(crate) async fn expire_lingering(self: Arc<Self>, linger_time: Duration) {
        let lingering = &self.lingering;
        while self
            .stopping
            .run_until_cancelled(sleep(linger_time / 8))
            .await
            .is_some()
        {
            lingering
                .lock()
                .retain(|_, (_, since)| since.elapsed() < linger_time);
        }
        lingering.lock().clear();
    }

    /// If there are `limit` sessions and `identity` has none, drops all lingering sessions, so that they do not keep a
    /// new client out.
    fn make_room_for(&self, identity: &Identity, limit: usize) {
        let all = self.all.lock();
        if all.len() >= limit && !all.contains_key(identity) {
            drop(all);
            self.lingering.lock().clear();
        }
    }

    pub(crate) fn open(
        self: &Arc<Self>,
        identity: &Identity,
        new_member: impl FnOnce() -> Member,
    ) -> Result<Arc<Session>> {
        let limit = self.limit;
        self.make_room_for(identity, limit);
        let mut all = self.all.lock();
        if let Some(session) = all.get(identity).and_then(Weak::upgrade) {
            return Ok(session);
        }
        if all.len() >= limit {
            let reason = format!(
                "the proxy has {limit} producers and consumers, no more are allowed (grpcMaxConnections)"
            );
            return Err(Refusal::new(code::TOO_MANY_REQUESTS, reason));
        }
        let member = Arc::new(new_member());
        let brokers = self.connector.client(Arc::new(BrokerRequests {
            member: member.clone(),
            sessions: Arc::downgrade(self),
        }));
        let session = Arc::new(Session {
            sessions: Arc::downgrade(self),
            brokers: brokers.map_err(|error| {
                Refusal::new(
                    code::INTERNAL_SERVER_ERROR,
                    format!("TLS of the proxy: {error}"),
                )
            })?,
            member,
            queue_counter: AtomicUsize::new(fastrand::usize(..1 << 16)),
        });
        all.insert(identity.clone(), Arc::downgrade(&session));
        Ok(session)
    }

    pub(crate) fn members(&self) -> Vec<Arc<Member>> {
        // Upgrade outside the lock: an upgraded reference may become the last one, and dropping a session locks `all`.
        let all: Vec<_> = self.all.lock().values().cloned().collect();
        all.iter()
            .filter_map(|session| Some(session.upgrade()?.member.clone()))
            .collect()
    }
}

struct BrokerRequests {
    member: Arc<Member>,
    sessions: Weak<Sessions>,
}

impl ServerRequests for BrokerRequests {
    fn request(&self, request: Command, answers: &mut Answers<'_>) {
        match request.code {
            request::CHECK_TRANSACTION_STATE => {
                if let Some(sessions) = self.sessions.upgrade() {
                    check_back::forward_check(&request, &self.member, || sessions.members());
                }
            }
            request::GET_CONSUMER_RUNNING_INFO => {
                let info = self.member.running_info();
                answers.answer(
                    request.id(),
                    Command::response_to(&request, response::SUCCESS).with_body(info.to_wire()),
                );
            }
            // Other requests, such as notifications about rebalancing or offsets, need no action: for gRPC clients the
            // broker itself manages offsets and distributes messages.
            _ => answers.refuse(
                request.id(),
                response::REQUEST_CODE_NOT_SUPPORTED,
                "the client uses a gRPC SDK, to which the proxy does not pass this request on",
            ),
        }
    }
}
