//! Whether this broker can do its job. `/readyz`, the metrics, `mqadmin` and the console all get the answer from here.

use std::sync::atomic::{AtomicBool, Ordering};

use minimq_common::monitoring::Trouble;
use minimq_protocol::perm;
use minimq_store::Shut;
use parking_lot::Mutex;

use crate::broker::Broker;

/// What the tasks of a broker have found out about its health.
#[derive(Debug, Default)]
pub(crate) struct Health {
    /// Whether its set has worked since this start.
    has_worked: AtomicBool,
    /// Another master with the same name.
    pub(crate) rival: Mutex<Option<String>>,
    /// Why it cannot take part in elections.
    pub(crate) elections: Mutex<Option<String>>,
}

pub(crate) fn rival_text(other: &str) -> String {
    format!(
        "the broker at {other} has the name of this one and is master too: clients reach now one, now the other. Give them \
         different brokerNames, or make one the slave of the other"
    )
}

impl Broker {
    /// Why this broker cannot do its job, if it cannot.
    pub(crate) fn trouble(&self) -> Option<Trouble> {
        if self.stopping.is_cancelled() {
            return Some(Trouble::new("the broker is stopping"));
        }
        if let Some(gap) = self.journal.gap() {
            return Some(Trouble::new(gap.trouble()));
        }
        match (self.why_no_messages(), self.why_behind()) {
            (Some(trouble), _) if !trouble.is_waiting => return Some(trouble),
            (_, Some(behind)) => return Some(Trouble::new(behind)),
            (Some(waiting), None) => return Some(waiting),
            (None, None) => {}
        }
        self.health.has_worked.store(true, Ordering::Relaxed);
        let rival = self.health.rival.lock().as_deref().map(rival_text);
        let permission = self.config.get().broker.broker_permission;
        let unreadable = (!perm::is_readable(permission))
            .then(|| format!("consumers are refused (brokerPermission={permission})"));
        let timers = self.waits.trouble();
        let reason = self.journal_trouble().or(timers).or(rival).or(unreadable);
        reason
            .or_else(|| minimq_common::tls::trouble(&*self.config.to_arc()))
            .or_else(|| self.registration.trouble(&self.name_servers()))
            .map(Trouble::new)
            // A filter server may be started only when its broker is ready.
            .or_else(|| Some(Trouble::new(self.deployed_trouble()?).waiting()))
    }

    /// Why this broker takes no messages: from producers, or as a slave from its master.
    pub(crate) fn why_no_messages(&self) -> Option<Trouble> {
        let (config, gate) = (self.config.get(), self.store.log_store().gate());
        let refused =
            |why: &dyn std::fmt::Display| Trouble::new(format!("no messages are taken: {why}"));
        if config.is_slave() {
            return gate
                .check_replica()
                .err()
                .map(|error| refused(&error))
                .or_else(|| self.why_no_copy());
        }
        if let Err(error) = gate.check() {
            return Some(match gate.shut() {
                Some((Shut::FewCopies, _)) => self.while_the_set_starts(refused(&error)),
                _ => refused(&error),
            });
        }
        let (permission, opens) = (
            config.broker.broker_permission,
            config.broker.start_accept_send_request_time_stamp,
        );
        if !perm::is_writable(permission) {
            return Some(refused(&format!(
                "routes say that the broker is read-only (brokerPermission={permission})"
            )));
        }
        (self.clock.now_ms() < opens).then(|| {
            Trouble::new(format!(
                "no messages are taken before {opens} (startAcceptSendRequestTimeStamp)"
            ))
        })
    }

    fn why_no_copy(&self) -> Option<Trouble> {
        if !self.role.is_known() {
            if let Some(reason) = self.health.elections.lock().clone() {
                return Some(Trouble::new(reason));
            }
            let trouble = Trouble::new(
                "this broker has no role: the name servers have elected no master of its set",
            );
            // A new set needs its broker 0, and no other one.
            let is_new = self
                .store
                .log_store()
                .epochs()
                .is_none_or(|part| part.newest_seen == 0);
            return Some(if is_new {
                trouble
            } else {
                self.while_the_set_starts(trouble)
            });
        }
        self.master.why_no_copy()
    }

    /// Members may be started one at a time, each when the one before is ready. So lacking the others does not make it unready.
    fn while_the_set_starts(&self, trouble: Trouble) -> Trouble {
        match self.health.has_worked.load(Ordering::Relaxed) {
            true => trouble,
            false => trouble.waiting(),
        }
    }

    /// To be called from time to time.
    pub(crate) fn note_health(&self) {
        if !self.health.has_worked.load(Ordering::Relaxed) && self.why_no_messages().is_none() {
            self.health.has_worked.store(true, Ordering::Relaxed);
        }
    }
}
