//! Schedules a broker's registrations with the name servers. It makes no calls and reads no clock.
//!
//! Changes of the broker's topics are numbered, and a request that changes a topic is answered only after the
//! responsive name servers have the change.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use crate::metadata::REGISTRATION_WAIT;

/// How long a request that changes a topic waits for a name server that has never answered, as at startup.
pub(super) const FIRST_ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// The backoffs before a name server that did not answer is called again. When they are used up, only the periodic
/// registration retries.
const RETRY_BACKOFF_SECS: [u64; 4] = [1, 2, 4, 8];

#[derive(Debug, Default)]
pub(super) struct NameServers(BTreeMap<String, NameServer>);

#[derive(Debug, Default)]
struct NameServer {
    /// Number of the last change that was sent to the server, whether it answered or not.
    last_sent_change: u64,
    in_flight: Option<Call>,
    /// The server did not answer in time. Requests do not wait for it until it answers again.
    is_unresponsive: bool,
    has_answered: bool,
    accepts_single_topic: bool,
    consecutive_misses: usize,
    /// When the server is called again even without a change.
    retry_at: Option<Instant>,
}

#[derive(Debug)]
struct Call {
    started: Instant,
    /// Number of the last change that the call contains.
    latest_change: u64,
}

impl NameServer {
    /// When requests that change a topic stop waiting for the answer to the call in flight.
    fn wait_deadline(&self) -> Option<Instant> {
        let timeout = if self.has_answered {
            REGISTRATION_WAIT
        } else {
            FIRST_ANSWER_TIMEOUT
        };
        let call = self.in_flight.as_ref().filter(|_| !self.is_unresponsive)?;
        Some(call.started + timeout)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CallOutcome {
    NoAnswer,
    /// The server refuses a registration with a single topic, at least for now.
    SingleTopicRefused,
    /// The server has accepted the registration, or has refused the whole table.
    Answered {
        accepts_single_topic: bool,
    },
}

impl NameServers {
    pub(super) fn set_configured(&mut self, names: Vec<String>) {
        self.0.retain(|name, _| names.contains(name));
        for name in names {
            self.0.entry(name).or_default();
        }
    }

    /// Returns the name servers to call, and marks their calls as started. Each name comes with the number of changes
    /// that the server lacks, or `None` if it needs the whole table anyway.
    pub(super) fn start_due_calls(
        &mut self,
        latest_change: u64,
        now: Instant,
    ) -> Vec<(String, Option<u64>)> {
        let mut called = Vec::new();
        for (name, server) in &mut self.0 {
            let is_due = server.retry_at.is_some_and(|at| at <= now);
            if server.in_flight.is_none() && (server.last_sent_change < latest_change || is_due) {
                server.retry_at = None;
                server.in_flight = Some(Call {
                    started: now,
                    latest_change,
                });
                let missing = latest_change - server.last_sent_change;
                called.push((name.clone(), server.accepts_single_topic.then_some(missing)));
            }
        }
        called
    }

    pub(super) fn finish_call(&mut self, name: &str, outcome: CallOutcome, now: Instant) {
        let Some(server) = self.0.get_mut(name) else {
            return;
        };
        let Some(call) = server.in_flight.take() else {
            return;
        };
        server.is_unresponsive = outcome == CallOutcome::NoAnswer;
        server.accepts_single_topic = outcome
            == CallOutcome::Answered {
                accepts_single_topic: true,
            };
        server.has_answered |= !server.is_unresponsive;
        if server.is_unresponsive {
            let backoff = RETRY_BACKOFF_SECS.get(server.consecutive_misses);
            server.retry_at = backoff.map(|seconds| now + Duration::from_secs(*seconds));
            server.consecutive_misses += 1;
        } else {
            server.consecutive_misses = 0;
        }
        if outcome != CallOutcome::SingleTopicRefused {
            server.last_sent_change = call.latest_change;
        }
    }

    pub(super) fn mark_unregistered(&mut self, name: &str) {
        if let Some(server) = self.0.get_mut(name) {
            server.last_sent_change = 0;
            server.accepts_single_topic = false;
        }
    }

    /// Marks the name servers whose answer is overdue as unresponsive. Then returns the last change that was sent to
    /// all responsive servers, or `latest_change` if none is responsive.
    pub(super) fn sent_to_all(&mut self, latest_change: u64, now: Instant) -> u64 {
        for server in self.0.values_mut() {
            server.is_unresponsive |= server.wait_deadline().is_some_and(|at| at <= now);
        }
        let responsive = self.0.values().filter(|server| !server.is_unresponsive);
        responsive
            .map(|server| server.last_sent_change)
            .min()
            .unwrap_or(latest_change)
    }

    /// When the next retry is due, or the wait for an answer times out.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        let deadline = |server: &NameServer| server.retry_at.or(server.wait_deadline());
        self.0.values().filter_map(deadline).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ANSWERED: CallOutcome = CallOutcome::Answered {
        accepts_single_topic: false,
    };
    const ACCEPTS_SINGLE_TOPIC: CallOutcome = CallOutcome::Answered {
        accepts_single_topic: true,
    };

    fn servers(names: &[&str]) -> NameServers {
        let mut servers = NameServers::default();
        servers.set_configured(names.iter().map(ToString::to_string).collect());
        servers
    }

    fn names(called: Vec<(String, Option<u64>)>) -> String {
        let names: Vec<String> = called.into_iter().map(|(name, _)| name).collect();
        names.join(" ")
    }

    #[test]
    fn a_change_waits_for_name_servers_that_answer_and_only_briefly_for_others() {
        let mut servers = servers(&["a", "b"]);
        let start = Instant::now();
        assert_eq!(names(servers.start_due_calls(1, start)), "a b");
        servers.finish_call("a", ANSWERED, start);
        servers.finish_call("b", ANSWERED, start);
        assert_eq!(servers.sent_to_all(1, start), 1);

        // b hangs.
        assert_eq!(names(servers.start_due_calls(2, start)), "a b");
        assert_eq!(servers.sent_to_all(2, start), 1);
        servers.finish_call("a", ANSWERED, start);
        assert_eq!(servers.sent_to_all(2, start), 1);
        assert_eq!(servers.next_deadline(), Some(start + REGISTRATION_WAIT));
        assert_eq!(servers.sent_to_all(2, start + REGISTRATION_WAIT), 2);
        // The next change does not wait for b at all. b gets no new call while its last one is in flight.
        let later = start + REGISTRATION_WAIT;
        assert_eq!(names(servers.start_due_calls(3, later)), "a");
        servers.finish_call("a", ANSWERED, start);
        assert_eq!(servers.sent_to_all(3, later), 3);
        // When b is back, it gets the changes that it has missed, and changes wait for b again.
        servers.finish_call("b", ANSWERED, start);
        assert_eq!(servers.sent_to_all(3, later), 2);
        assert_eq!(names(servers.start_due_calls(3, later)), "b");
        servers.finish_call("b", ANSWERED, start);
        assert_eq!(servers.sent_to_all(3, later), 3);
    }

    #[test]
    fn a_name_server_that_is_down_is_called_again_at_the_next_change() {
        let mut servers = servers(&["a"]);
        let now = Instant::now();
        assert_eq!(names(servers.start_due_calls(1, now)), "a");
        assert_eq!(
            servers.sent_to_all(1, now + REGISTRATION_WAIT),
            0,
            "the wait for a first answer is longer"
        );
        assert_eq!(servers.sent_to_all(1, now + FIRST_ANSWER_TIMEOUT), 1);
        servers.finish_call("a", CallOutcome::NoAnswer, now);
        assert_eq!(servers.sent_to_all(1, now), 1);
        assert_eq!(names(servers.start_due_calls(1, now)), "");
        assert_eq!(names(servers.start_due_calls(2, now)), "a");
        assert_eq!(
            NameServers::default().sent_to_all(7, now),
            7,
            "without name servers, no change waits"
        );
    }

    #[test]
    fn a_name_server_that_is_down_is_called_again_after_growing_pauses() {
        let mut servers = servers(&["a"]);
        let mut now = Instant::now();
        // The second outage starts with the shortest pause again.
        for latest_change in [1, 3] {
            assert_eq!(names(servers.start_due_calls(latest_change, now)), "a");
            for seconds in [1, 2, 4, 8] {
                servers.finish_call("a", CallOutcome::NoAnswer, now);
                assert_eq!(names(servers.start_due_calls(latest_change, now)), "");
                now += Duration::from_secs(seconds);
                assert_eq!(servers.next_deadline(), Some(now));
                assert_eq!(
                    servers.start_due_calls(latest_change, now),
                    [("a".to_owned(), None)]
                );
                assert_eq!(
                    servers.sent_to_all(latest_change, now),
                    latest_change,
                    "no change waits for an unresponsive server"
                );
            }
            servers.finish_call("a", CallOutcome::NoAnswer, now);
            assert_eq!(servers.next_deadline(), None);
            assert_eq!(names(servers.start_due_calls(latest_change + 1, now)), "a");
            servers.finish_call("a", ACCEPTS_SINGLE_TOPIC, now);
            assert_eq!(servers.next_deadline(), None);
        }
    }

    #[test]
    fn a_single_topic_goes_to_name_servers_that_accept_it_and_know_the_rest() {
        let mut servers = servers(&["old", "ours"]);
        let now = Instant::now();
        let missing_changes = |called: Vec<(String, Option<u64>)>| -> Vec<Option<u64>> {
            called.into_iter().map(|(_, missing)| missing).collect()
        };
        assert_eq!(
            missing_changes(servers.start_due_calls(1, now)),
            [None, None]
        );
        servers.finish_call("old", ANSWERED, now);
        servers.finish_call("ours", ACCEPTS_SINGLE_TOPIC, now);
        assert_eq!(
            missing_changes(servers.start_due_calls(2, now)),
            [None, Some(1)]
        );
        servers.finish_call("old", ANSWERED, now);
        // The name server was restarted in the meantime.
        servers.finish_call("ours", CallOutcome::SingleTopicRefused, now);
        assert_eq!(servers.start_due_calls(2, now), [("ours".to_owned(), None)]);
        servers.finish_call("ours", ACCEPTS_SINGLE_TOPIC, now);
        assert_eq!(
            missing_changes(servers.start_due_calls(4, now)),
            [None, Some(2)]
        );
    }
}
