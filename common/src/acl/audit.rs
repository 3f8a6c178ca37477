//! The audit log: log lines with the target `audit` for requests that access control refuses, and for administrative
//! changes. Each line has the user, the client address, the request and the result.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use minimq_protocol::Command;
use minimq_protocol::code::{request, response};
use minimq_protocol::gateway::Source;
use minimq_protocol::wire::signature::ACCESS_KEY;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::AccessControl;
use super::check::{Caller, RequestOrigin, ViaGateway};
use crate::config::{Section, find_key, looks_secret};
use crate::properties_file::PropertiesFile;

/// Lines about refusals are rate-limited in windows of this length, since anybody can cause a refusal. Refusals beyond
/// the two limits below are only counted.
const RATE_LIMIT_WINDOW: Duration = Duration::from_secs(10);
const MAX_IDENTICAL_LINES: u64 = 10;
const MAX_LINES_PER_WINDOW: usize = 1_000;
/// Longer names and field values are truncated in the log.
const MAX_FIELD_CHARS: usize = 300;
/// Longer reasons, remarks and descriptions of changes are truncated.
const MAX_TEXT_CHARS: usize = 4_000;

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Refusal {
    user: String,
    from: String,
    request: String,
    reason: String,
}

impl Refusal {
    /// For a summary line, `repeated` is the number of identical lines that were suppressed.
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

/// The refusals of one `RATE_LIMIT_WINDOW`. Dropping it logs how many lines were suppressed.
struct RefusalWindow {
    started_at: Instant,
    counts: BTreeMap<Refusal, u64>,
    logged_lines: usize,
    /// The number of refusals that were not logged because of `MAX_LINES_PER_WINDOW`.
    suppressed_count: u64,
}

impl Drop for RefusalWindow {
    fn drop(&mut self) {
        for (refusal, &count) in &self.counts {
            if count > MAX_IDENTICAL_LINES {
                refusal.write(Some(count - MAX_IDENTICAL_LINES));
            }
        }
        if self.suppressed_count > 0 {
            tracing::warn!(target: "audit", count = self.suppressed_count, "more refusals than the \
                {MAX_LINES_PER_WINDOW} that are logged in {RATE_LIMIT_WINDOW:?}");
        }
    }
}

#[derive(Default)]
pub(super) struct RefusalLog(Mutex<Option<RefusalWindow>>);

impl RefusalLog {
    pub(super) fn log_request(&self, user: &str, origin: RequestOrigin, reason: &str) {
        self.add(
            user,
            addresses_of(origin),
            request_name(origin.code),
            reason,
        );
    }

    fn add(&self, user: &str, from: String, request: String, reason: &str) {
        let refusal = Refusal {
            user: format!("{user:.MAX_FIELD_CHARS$}"),
            from,
            request,
            reason: format!("{reason:.MAX_TEXT_CHARS$}"),
        };
        self.end_window_if_due();
        let mut window = self.0.lock();
        let window = window.get_or_insert_with(|| RefusalWindow {
            started_at: Instant::now(),
            counts: BTreeMap::new(),
            logged_lines: 0,
            suppressed_count: 0,
        });
        let count = window.counts.get(&refusal).copied().unwrap_or(0);
        if count < MAX_IDENTICAL_LINES {
            if window.logged_lines == MAX_LINES_PER_WINDOW {
                window.suppressed_count += 1;
                return;
            }
            window.logged_lines += 1;
            refusal.write(None);
        }
        window.counts.insert(refusal, count + 1);
    }

    /// Drops an expired window, which logs its summary lines.
    pub(super) fn end_window_if_due(&self) {
        self.0
            .lock()
            .take_if(|window| window.started_at.elapsed() >= RATE_LIMIT_WINDOW);
    }
}

/// An administrative request that is being handled. Its audit line is written when this is dropped.
#[derive(Debug)]
pub struct AuditedChange {
    user: String,
    is_signed: bool,
    from: String,
    request: String,
    /// The parts of the change's description: the request's fields as `name=value`, and descriptions of its body.
    what: Vec<String>,
    result: String,
}

impl AuditedChange {
    /// The audit line of a request that a proxy has made for its client `caller`. It omits the request's fields, which
    /// are only the client's credentials.
    #[must_use]
    pub fn of_proxied(caller: &Caller) -> Self {
        Self::new(caller, addresses_of(caller.origin))
    }

    fn new(caller: &Caller, from: String) -> Self {
        Self {
            user: caller.name().to_owned(),
            is_signed: caller.secret_fingerprint.is_some(),
            from,
            request: request_name(caller.origin.code),
            what: Vec::new(),
            result: "unknown: the request was given up".to_owned(),
        }
    }

    /// Adds a description of the request body to the audit line. `what` must not contain secrets.
    pub fn add(&mut self, what: &str) {
        self.what.push(format!("{what:.MAX_TEXT_CHARS$}"));
    }

    /// Adds the `key=value` pairs in the body of a configuration update. Values of secret and unknown keys are masked.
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
        self.what.push(format!(
            "{name:.MAX_FIELD_CHARS$}={value:.MAX_FIELD_CHARS$}"
        ));
    }

    /// Writes the audit line, with the result that `answer` reports.
    pub fn answered(mut self, answer: &Command) {
        self.result = match answer.code {
            response::SUCCESS => "ok".to_owned(),
            code => format!(
                "failed with code {code}: {:.MAX_TEXT_CHARS$}",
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
        let what = format!("{:.MAX_TEXT_CHARS$}", what.join(" "));
        // `tracing` omits a field that is `None`, so only unsigned requests get the field `signed`.
        let signed = (!is_signed).then_some(false);
        tracing::info!(target: "audit", user, signed, from, request, what, result, "change");
    }
}

/// Begins the audit line of an administrative request that access control has allowed.
#[must_use]
pub fn audit_change_via(
    control: &AccessControl,
    request: &Command,
    source: Source,
) -> AuditedChange {
    let sender = control.sender_via(request, source);
    let mut change = AuditedChange::new(&sender, source.to_string());
    for (name, value) in request.ext.iter() {
        if name != ACCESS_KEY && !looks_secret(name) {
            change.add_field(name, value);
        }
    }
    change
}

impl AccessControl {
    /// Writes the audit line for a slave broker that is not allowed to replicate the commit log.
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

/// Writes the audit line for a change that the server made without a request, such as reloading a file.
pub(super) fn log_local_change(what: &str) {
    tracing::info!(target: "audit", from = "this server", what, result = "ok", "change");
}

fn addresses_of(origin: RequestOrigin) -> String {
    let peer = origin.peer.to_canonical();
    match origin.proxied_client() {
        Some(client) => format!("{client} via {peer}"),
        None => peer.to_string(),
    }
}

fn request_name(code: i32) -> String {
    format!("{} ({code})", request::name(code).unwrap_or("unknown"))
}
