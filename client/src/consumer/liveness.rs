//! Tells a server that hangs from one that has no messages. Both leave a long poll unanswered, so a quiet server gets a small
//! request each second.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use minimq_protocol::Command;
use minimq_protocol::code::request;
use minimq_protocol::header::GetMinOffsetRequest;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::health::Indicator;
use crate::core::Core;
use crate::error::{Error, Result};

/// A server that hangs is noticed within twice this time plus `PROBE_TIMEOUT`.
const PROBE_EVERY: Duration = Duration::from_secs(1);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// A long poll that is answered within this time is not watched.
const WATCH_AFTER: Duration = Duration::from_millis(20);
/// How often a long poll at a silent server looks for another one.
const LOOK_AROUND_EVERY: Duration = Duration::from_millis(400);
/// Time limit of a long poll, in addition to the time for which the server may hold it.
pub(super) const SLACK: Duration = Duration::from_secs(10);

/// A request that the server may hold until it has messages.
#[derive(Clone, Copy)]
pub(super) struct LongPoll<'a> {
    pub(super) addr: &'a str,
    pub(super) topic: &'a str,
    pub(super) hold: Duration,
    pub(super) indicator: &'a Indicator,
}

pub(super) struct Liveness {
    core: Arc<Core>,
    stopped: CancellationToken,
    /// By address: the error of the last probe, if the server is silent.
    servers: Mutex<HashMap<String, watch::Sender<Option<Error>>>>,
}

impl Liveness {
    pub(super) fn new(core: Arc<Core>, stopped: CancellationToken) -> Arc<Self> {
        Arc::new(Self {
            core,
            stopped,
            servers: Mutex::default(),
        })
    }

    pub(super) fn is_silent(&self, addr: &str) -> bool {
        self.servers
            .lock()
            .get(addr)
            .is_some_and(|silence| silence.borrow().is_some())
    }

    /// Sends the request, and keeps its indicator up to date while it waits. Returns `None` if the server is silent and
    /// `has_alternative` says that another one can be asked.
    pub(super) async fn call(
        self: &Arc<Self>,
        poll: LongPoll<'_>,
        request: Command,
        has_alternative: impl Fn() -> bool,
    ) -> Result<Option<Command>> {
        tokio::select! {
            biased;
            answer = self.core.remoting.call(poll.addr, request, poll.hold + SLACK) => Ok(Some(answer?)),
            () = self.abandoned(poll, has_alternative) => Ok(None),
        }
    }

    /// Watches a long poll as [`Self::call`] does, and returns when that would give it up.
    pub(super) async fn abandoned(
        self: &Arc<Self>,
        poll: LongPoll<'_>,
        has_alternative: impl Fn() -> bool,
    ) {
        sleep(WATCH_AFTER).await;
        Box::pin(self.watch(poll, has_alternative)).await;
    }

    async fn watch(self: &Arc<Self>, poll: LongPoll<'_>, has_alternative: impl Fn() -> bool) {
        let mut silence = self.subscribe(poll);
        // If the server may not hold the request, only its answer shows that it is done. A probe can overtake it.
        let mut is_probe_enough = !poll.hold.is_zero();
        loop {
            let error = silence.borrow_and_update().clone();
            match error {
                Some(_) if has_alternative() => return,
                Some(error) => {
                    // If the silence is the only problem, any answer ends it.
                    is_probe_enough |= poll.indicator.is_working();
                    poll.indicator.fails(&error);
                    self.core.doubt_route(poll.topic).await;
                    _ = timeout(LOOK_AROUND_EVERY, silence.changed()).await;
                }
                None => tokio::select! {
                    _ = silence.changed() => {}
                    () = self.confirm(poll), if is_probe_enough && !poll.indicator.is_working() => {}
                },
            }
        }
    }

    /// A server that answers a later request, and has not refused the long poll, is holding it.
    async fn confirm(&self, poll: LongPoll<'_>) {
        if poll.indicator.is_failing() {
            // Some refusals take a moment. The problem must not come and go with each attempt.
            sleep(PROBE_EVERY).await;
        }
        match self.probe(poll.addr, poll.topic).await {
            Ok(()) => poll.indicator.works(),
            Err(error) => poll.indicator.fails(&error),
        }
    }

    fn subscribe(self: &Arc<Self>, poll: LongPoll<'_>) -> watch::Receiver<Option<Error>> {
        let mut servers = self.servers.lock();
        let silence = servers.entry(poll.addr.to_owned()).or_insert_with(|| {
            let probing = self
                .clone()
                .keep_probing(poll.addr.to_owned(), poll.topic.to_owned());
            tokio::spawn(self.stopped.clone().run_until_cancelled_owned(probing));
            watch::Sender::new(None)
        });
        silence.subscribe()
    }

    /// Ends when no long poll waits at the server, and there is no reason to avoid it.
    async fn keep_probing(self: Arc<Self>, addr: String, topic: String) {
        let received = || {
            self.core
                .remoting
                .connection(&addr)
                .map(|connection| connection.received_bytes())
        };
        loop {
            let before = received();
            // The answer to a probe may wait behind large answers on a slow network.
            let is_quiet = || received().is_none_or(|bytes| bytes == 0 || Some(bytes) == before);
            sleep(PROBE_EVERY).await;
            let error = match is_quiet() {
                true => self.probe(&addr, &topic).await.err().filter(|_| is_quiet()),
                false => None,
            };
            let is_avoided = error.is_some() && self.is_in_route(&addr, &topic);
            let mut servers = self.servers.lock();
            let silence = &servers[&addr];
            if silence.is_closed() && !is_avoided {
                servers.remove(&addr);
                return;
            }
            if silence.borrow().is_some() != error.is_some() {
                match &error {
                    Some(error) => tracing::warn!(addr, %error, "a server does not answer"),
                    None => tracing::info!(addr, "a server answers again"),
                }
                silence.send_replace(error);
            }
        }
    }

    /// Any answer is a sign of life, even that of a filter server, which does not know the request.
    async fn probe(&self, addr: &str, topic: &str) -> Result<()> {
        let header = GetMinOffsetRequest {
            topic,
            queue_id: 0,
            bname: None,
        };
        let request = Command::request_with(request::GET_MIN_OFFSET, &header);
        self.core
            .remoting
            .call(addr, request, PROBE_TIMEOUT)
            .await?;
        Ok(())
    }

    fn is_in_route(&self, addr: &str, topic: &str) -> bool {
        self.core.routes.get(topic).is_some_and(|route| {
            let brokers = route
                .data
                .broker_datas
                .iter()
                .flat_map(|broker| broker.broker_addrs.values());
            let filter_servers = route.data.filter_server_table.values().flatten();
            brokers.chain(filter_servers).any(|known| known == addr)
        })
    }
}
