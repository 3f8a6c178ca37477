//! Distinguishes a hung server from one that has no messages, since both leave a consumer's long poll unanswered. A
//! server that sends nothing gets a small probe request each second. If a probe fails, the server counts as
//! unresponsive.
//!
//! * Each server has one *probe task* (`keep_probing`), which publishes whether the server is unresponsive.
//! * Each waiting long poll has a *watcher* (`watch`), which follows those results. If the server is unresponsive, the
//!   watcher abandons the poll in favour of another server. If there is none, it reports the error to the poll's health
//!   indicator.
//!
//! The watcher also reports good health. Otherwise, on an idle topic, the indicator would keep showing an earlier
//! failure for as long as the server holds the poll. The watcher sends a probe of its own: if the server answers the
//! probe and has not refused the poll, it must be holding the poll.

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

use super::health::HealthIndicator;
use crate::connection::core::Core;
use crate::error::{Error, Result};

/// A server that hangs is noticed within twice this time plus `PROBE_TIMEOUT`.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// A long poll that is answered within this time is not watched.
const WATCH_AFTER: Duration = Duration::from_millis(20);
/// How often a long poll at an unresponsive server checks for an alternative server.
const FAILOVER_CHECK_INTERVAL: Duration = Duration::from_millis(400);
/// Time limit of a long poll, in addition to its *hold time*: how long the server may leave the poll unanswered.
pub(super) const LONG_POLL_MARGIN: Duration = Duration::from_secs(10);

#[derive(Clone, Copy)]
pub(super) struct LongPoll<'a> {
    pub(super) addr: &'a str,
    pub(super) topic: &'a str,
    /// How long the server may hold the poll unanswered.
    pub(super) hold: Duration,
    pub(super) indicator: &'a HealthIndicator,
}

pub(super) struct LivenessMonitor {
    core: Arc<Core>,
    stopped: CancellationToken,
    /// For each server's address, a channel that holds the probe's error while the server is unresponsive, and
    /// otherwise `None`.
    servers: Mutex<HashMap<String, watch::Sender<Option<Error>>>>,
}

impl LivenessMonitor {
    pub(super) fn new(core: Arc<Core>, stopped: CancellationToken) -> Arc<Self> {
        Arc::new(Self {
            core,
            stopped,
            servers: Mutex::default(),
        })
    }

    pub(super) fn is_unresponsive(&self, addr: &str) -> bool {
        self.servers
            .lock()
            .get(addr)
            .is_some_and(|probe_error| probe_error.borrow().is_some())
    }

    /// Sends a long poll. Abandons it and returns `None` if the server is unresponsive and `has_alternative` says that
    /// another server could take over.
    pub(super) async fn call(
        self: &Arc<Self>,
        poll: LongPoll<'_>,
        request: Command,
        has_alternative: impl Fn() -> bool,
    ) -> Result<Option<Command>> {
        tokio::select! {
            biased;
            answer = self.core.remoting.call(poll.addr, request, poll.hold + LONG_POLL_MARGIN) => Ok(Some(answer?)),
            () = self.wait_for_failover(poll, has_alternative) => Ok(None),
        }
    }

    pub(super) async fn wait_for_failover(
        self: &Arc<Self>,
        poll: LongPoll<'_>,
        has_alternative: impl Fn() -> bool,
    ) {
        sleep(WATCH_AFTER).await;
        Box::pin(self.watch(poll, has_alternative)).await;
    }

    async fn watch(self: &Arc<Self>, poll: LongPoll<'_>, has_alternative: impl Fn() -> bool) {
        let mut probe_error = self.subscribe(poll);
        // A poll without a hold time is answered at once, and that answer sets the indicator. A probe must not set it,
        // because the poll's refusal may arrive after the probe's answer.
        let mut probe_may_mark_healthy = !poll.hold.is_zero();
        loop {
            let error = probe_error.borrow_and_update().clone();
            match error {
                Some(_) if has_alternative() => return,
                Some(error) => {
                    // If the indicator was healthy until the server hung, the hang is its only problem. A successful
                    // probe may then clear that problem, even for a poll without a hold time.
                    probe_may_mark_healthy |= poll.indicator.is_healthy();
                    poll.indicator.report_failure(&error);
                    self.core.refresh_route_after_error(poll.topic).await;
                    _ = timeout(FAILOVER_CHECK_INTERVAL, probe_error.changed()).await;
                }
                None => tokio::select! {
                    _ = probe_error.changed() => {}
                    () = self.confirm_accepted(poll), if probe_may_mark_healthy && !poll.indicator.is_healthy() => {}
                },
            }
        }
    }

    async fn confirm_accepted(&self, poll: LongPoll<'_>) {
        if poll.indicator.is_failing() {
            // The previous poll failed, and this one may be refused too. Give its refusal time to arrive; otherwise the
            // indicator would flap between healthy and failing with each attempt.
            sleep(PROBE_INTERVAL).await;
        }
        match self.probe(poll.addr, poll.topic).await {
            Ok(()) => poll.indicator.report_healthy(),
            Err(error) => poll.indicator.report_failure(&error),
        }
    }

    fn subscribe(self: &Arc<Self>, poll: LongPoll<'_>) -> watch::Receiver<Option<Error>> {
        let mut servers = self.servers.lock();
        let probe_error = servers.entry(poll.addr.to_owned()).or_insert_with(|| {
            let probing = self
                .clone()
                .keep_probing(poll.addr.to_owned(), poll.topic.to_owned());
            tokio::spawn(self.stopped.clone().run_until_cancelled_owned(probing));
            watch::Sender::new(None)
        });
        probe_error.subscribe()
    }

    /// Probes the server while a long poll waits there, or while it is unresponsive and still in the route.
    async fn keep_probing(self: Arc<Self>, addr: String, topic: String) {
        let received_bytes = || {
            self.core
                .remoting
                .connection(&addr)
                .map(|connection| connection.received_bytes())
        };
        loop {
            let bytes_before = received_bytes();
            // Only a quiet server is probed, and a failed probe counts only if the server is still quiet: on a slow
            // network, the probe's answer may wait behind large answers.
            let is_quiet =
                || received_bytes().is_none_or(|bytes| bytes == 0 || Some(bytes) == bytes_before);
            sleep(PROBE_INTERVAL).await;
            let error = match is_quiet() {
                true => self.probe(&addr, &topic).await.err().filter(|_| is_quiet()),
                false => None,
            };
            // Long polls avoid an unresponsive server, so only further probes can detect its recovery.
            let awaits_recovery = error.is_some() && self.is_in_route(&addr, &topic);
            let mut servers = self.servers.lock();
            let probe_error = &servers[&addr];
            // The channel is closed when no long poll subscribes to it.
            if probe_error.is_closed() && !awaits_recovery {
                servers.remove(&addr);
                return;
            }
            if probe_error.borrow().is_some() != error.is_some() {
                match &error {
                    Some(error) => tracing::warn!(addr, %error, "a server does not answer"),
                    None => tracing::info!(addr, "a server answers again"),
                }
                probe_error.send_replace(error);
            }
        }
    }

    /// Any answer counts as success, including the "unsupported request" error of a filter server.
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
