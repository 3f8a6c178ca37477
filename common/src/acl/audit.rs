//! The audit log: lines with the target `audit` for refusals and administrative changes. Each says who, from where, what,
//! and the result.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use minimq_protocol::Command;
use minimq_protocol::acl_signature::ACCESS_KEY;
use minimq_protocol::code::{request, response};
use minimq_protocol::internal::gateway::Source;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::AccessControl;
use super::check::{Origin, ViaGateway};
use crate::config::{Section, find_key, looks_secret};
use crate::properties_file::PropertiesFile;

/// Anybody can cause refusals, so only so many get a line in each period. The others are counted.
const PERIOD: Duration = Duration::from_secs(10);
const MOST_EQUAL_LINES: u64 = 10;
const MOST_LINES: usize = 1_000;
/// Of a name or field, and of a longer text, in characters.
const LONGEST_FIELD: usize = 300;
const LONGEST_TEXT: usize = 4_000;

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Refusal {
    user: String,
    from: String,
    request: String,
    reason: String,
}

impl Refusal {
    fn write(&self, repeated: Option<u64>) {
        let Self {
            user,
            from,
            request,
            reason,
        } = self;
        tracing::warn!(target: "audit", user, from, request, result = reason, repeated, "refused");
    }
}

/// The refusals of one period. It writes its counts when it is dropped.
struct Period {
    began: Instant,
    counts: BTreeMap<Refusal, u64>,
    lines: usize,
    beyond_limit: u64,
}

impl Drop for Period {
    fn drop(&mut self) {
        for (refusal, &count) in &self.counts {
            if count > MOST_EQUAL_LINES {
                refusal.write(Some(count - MOST_EQUAL_LINES));
            }
        }
        if self.beyond_limit > 0 {
            tracing::warn!(target: "audit", count = self.beyond_limit, "more refusals than the {MOST_LINES} that are logged in {PERIOD:?}");
        }
    }
}

/// Writes the lines for refusals.
#[derive(Default)]
pub(super) struct Refusals(Mutex<Option<Period>>);

impl Refusals {
    pub(super) fn of_request(&self, user: &str, origin: Origin, reason: &str) {
        let peer = origin.peer.to_canonical();
        let from = match origin.proxied_client() {
            Some(client) => format!("{client} via {peer}"),
            None => peer.to_string(),
        };
        self.add(user, from, request_name(origin.code), reason);
    }

    fn add(&self, user: &str, from: String, request: String, reason: &str) {
        let refusal = Refusal {
            user: format!("{user:.LONGEST_FIELD$}"),
            from,
            request,
            reason: format!("{reason:.LONGEST_TEXT$}"),
        };
        self.end_period_if_due();
        let mut period = self.0.lock();
        let period = period.get_or_insert_with(|| Period {
            began: Instant::now(),
            counts: BTreeMap::new(),
            lines: 0,
            beyond_limit: 0,
        });
        let count = period.counts.get(&refusal).copied().unwrap_or(0);
        if count < MOST_EQUAL_LINES {
            if period.lines == MOST_LINES {
                period.beyond_limit += 1;
                return;
            }
            period.lines += 1;
            refusal.write(None);
        }
        period.counts.insert(refusal, count + 1);
    }

    pub(super) fn end_period_if_due(&self) {
        self.0
            .lock()
            .take_if(|period| period.began.elapsed() >= PERIOD);
    }
}

/// An administrative request that is being handled. Its line is written when this is dropped.
#[derive(Debug)]
pub struct AuditedChange {
    user: String,
    is_signed: bool,
    from: String,
    request: String,
    what: Vec<String>,
    result: String,
}

impl AuditedChange {
    /// Adds what the body asks for. It must hold no secret.
    pub fn add(&mut self, what: &str) {
        self.what.push(format!("{what:.LONGEST_TEXT$}"));
    }

    /// Adds the keys in the body of a change of settings, and the values of those that are known to be no secret.
    pub fn add_settings<T: Section>(&mut self, body: &[u8]) {
        let Ok(file) = PropertiesFile::parse(body) else {
            return;
        };
        for entry in file.entries() {
            let is_public = find_key::<T>(entry.key).is_some_and(|key| !key.secret);
            self.add_field(entry.key, if is_public { entry.value } else { "******" });
        }
    }

    fn add_field(&mut self, name: &str, value: &str) {
        self.what
            .push(format!("{name:.LONGEST_FIELD$}={value:.LONGEST_FIELD$}"));
    }

    /// Writes the line with the result of this answer.
    pub fn answered(mut self, answer: &Command) {
        self.result = match answer.code {
            response::SUCCESS => "ok".to_owned(),
            code => format!(
                "failed with code {code}: {:.LONGEST_TEXT$}",
                answer.remark()
            ),
        };
    }
}

impl Drop for AuditedChange {
    fn drop(&mut self) {
        let Self {
            user,
            is_signed,
            from,
            request,
            what,
            result,
        } = &*self;
        let what = format!("{:.LONGEST_TEXT$}", what.join(" "));
        let signed = (!is_signed).then_some(false);
        tracing::info!(target: "audit", user, signed, from, request, what, result, "change");
    }
}

/// As [`AccessControl::audit_change`], also for the client of a gateway.
#[must_use]
pub fn audit_change_via(
    control: &AccessControl,
    request: &Command,
    source: Source,
) -> AuditedChange {
    let sender = control.sender_via(request, source);
    let mut change = AuditedChange {
        user: sender.name().to_owned(),
        is_signed: sender.proved.is_some(),
        from: source.to_string(),
        request: request_name(request.code),
        what: Vec::new(),
        result: "unknown: the request was given up".to_owned(),
    };
    for (name, value) in request.ext.iter() {
        if name != ACCESS_KEY && !looks_secret(name) {
            change.add_field(name, value);
        }
    }
    change
}

impl AccessControl {
    /// Begins the audit line of an administrative request that has passed its check.
    #[must_use]
    pub fn audit_change(&self, request: &Command, peer: IpAddr) -> AuditedChange {
        audit_change_via(self, request, peer.into())
    }

    /// Writes the audit line for a slave that may not copy the log.
    pub fn audit_refused_slave(&self, user: &str, peer: IpAddr) {
        let from = peer.to_canonical().to_string();
        self.refusals.add(
            user,
            from,
            "copy the log".to_owned(),
            "not signed by an admin account or Super user",
        );
    }
}

/// Writes the line for a change that no request has asked for.
pub(super) fn own_change(what: &str) {
    tracing::info!(target: "audit", from = "this server", what, result = "ok", "change");
}

fn request_name(code: i32) -> String {
    format!("{} ({code})", request::name(code).unwrap_or("unknown"))
}
