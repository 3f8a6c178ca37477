//! The broker's health check. A `NotReady` problem fails the readiness probe, while `Degraded` and `Warning` problems
//! are only reported.
//!
//! Startup needs an exception. An orchestrator such as Kubernetes may start each member only when the previous one is
//! ready. But the first member may be unable to store messages without the others, which would then never start. So
//! until this broker has once been able to store messages (`has_worked`), problems caused by absent members are only
//! `Degraded`.

use std::sync::atomic::Ordering;

use minimq_common::monitoring::tls_warning;
use minimq_protocol::perm;
use minimq_protocol::report::health::Impact::{Degraded, NotReady, Warning};
use minimq_protocol::report::health::{
    DEPLOYMENT, Impact, Problem, ProblemKind as Kind, ProblemList, SYNC_MICROS,
};
use minimq_store::patch::log_losses;
use minimq_store::repair::check::deleted_log_file;
use minimq_store::{AppendError, Shut};

use crate::base::name_servers_of;
use crate::ha::{MachineFault, duplicate_master_message};
use crate::services::Broker;

impl Broker {
    pub(crate) fn check_health(&self) -> ProblemList {
        let mut problems = ProblemList::default();
        // Return early if the disk hangs, because the other checks would block on it.
        if self.replication.disk_hangs() {
            problems.extend([self.replication.describe_fault(MachineFault::HungDisk)]);
            return problems;
        }
        if self.stopping.is_cancelled() {
            problems.add(NotReady, Kind::Server, Some("the broker is stopping"));
            return problems;
        }
        let damage = self.log.refuse_while_damaged().err();
        problems.add(NotReady, Kind::Store, damage.map(|refusal| refusal.remark));
        problems.add(
            NotReady,
            Kind::Access,
            self.replication.missing_users_problem(),
        );
        // Refresh the disk usage: the cleaner's last check can be 10 s old.
        self.store.cleaner().check_disks();
        problems.extend(self.write_problem());
        problems.add(NotReady, Kind::Replication, self.replication.lag_problem());

        let is_healthy = problems.problems.is_empty();
        self.has_worked.fetch_or(is_healthy, Ordering::Relaxed);
        // Each problem above is `NotReady`, unless the exception for startup applies. So a broker that has a problem
        // and is still ready is waiting for other members to start. Their absence can make the next checks fail too, so
        // the exception covers those checks as well.
        let waits_for_others = !is_healthy && problems.is_ready();
        self.check_essential_parts(
            &mut problems,
            if waits_for_others { Degraded } else { NotReady },
        );
        // A Service of Kubernetes leads only to ready brokers, and the fence is lifted through it.
        problems.add(Degraded, Kind::Catalog, self.log.fence_notice());
        let fault = self.replication.machine_fault();
        problems.extend(fault.map(|fault| self.replication.describe_fault(fault)));
        if let Some(node_problems) = self.node_problems.get() {
            problems.extend(node_problems.borrow().problems.clone());
        }
        self.check_nonessential_parts(&mut problems);
        self.check_risks(&mut problems);
        problems
    }

    /// The extra fields that admin tools show for this broker. Does no disk I/O.
    pub(crate) fn node_fields(&self) -> Vec<(&'static str, String)> {
        let mut fields = Vec::new();
        if let Some(deployment) = self.role.deployment() {
            fields.push((DEPLOYMENT, deployment.to_field()));
        }
        if let Some(time) = self.store.sync_monitor().latest_time() {
            fields.push((SYNC_MICROS, time.as_micros().to_string()));
        }
        fields
    }

    /// Checks the components that all clients need.
    fn check_essential_parts(&self, problems: &mut ProblemList, impact: Impact) {
        let config = self.config.to_arc();
        let duplicate_broker = self
            .role
            .duplicate_master
            .lock()
            .as_deref()
            .map(duplicate_master_message);
        let permission = config.broker.broker_permission;
        let consumers_refused = (!perm::is_readable(permission))
            .then(|| format!("consumers are refused (brokerPermission={permission})"));
        let access_problem = self.access.as_ref().and_then(|access| access.trouble());
        let registration = self.registration.problem(&name_servers_of(&config));
        for (kind, reason) in [
            (Kind::Store, self.log.journal_problem()),
            (Kind::Catalog, self.catalog.why_closed()),
            (Kind::Timers, self.waiting.state.problem()),
            (Kind::Replication, duplicate_broker),
            (Kind::Access, consumers_refused),
            (Kind::Access, access_problem),
            (Kind::Tls, minimq_common::tls::trouble(&*config)),
            (Kind::Registration, registration),
        ] {
            problems.add(impact, kind, reason);
        }
    }

    /// Checks the components whose failure affects only some clients.
    fn check_nonessential_parts(&self, problems: &mut ProblemList) {
        // Warnings about records that recovery found missing at the start or the end of the log.
        let losses = log_losses(&self.store);
        let mut archive_failure = self.archiver.problem();
        // A store that was restored from a backup may only read the archive. While that does no harm, only warn.
        if self.archiver.only_reads_without_harm() {
            problems.add(Warning, Kind::Archive, archive_failure.take());
        }
        let log_damage = self.replication.repair_problem.lock().clone();
        for (kind, reason) in [
            // Only consumers of the damaged records are blocked.
            (Kind::Store, log_damage),
            (Kind::Store, self.scrub.error()),
            (Kind::Access, self.replication.unsaved_users_problem()),
            (Kind::Catalog, self.catalog.warning()),
            // All members share the archive. If its outage made them unready, every topic would stop.
            (Kind::Archive, archive_failure),
            (Kind::Archive, self.archiver.damage_problem()),
            (Kind::Archive, self.archive_reads.failure()),
            (Kind::Retention, self.retention.problem()),
            (Kind::Standby, self.log.standby_problem()),
            (Kind::Offsets, self.positions.new_sets.problem()),
            // An orchestrator may start a filter server only once its broker is ready, so readiness must not depend on
            // it.
            (Kind::Filters, self.filters.problem()),
            (Kind::Archive, self.archive_reads.cache_warning()),
            (Kind::Access, self.replication.users_warning()),
            (Kind::Store, deleted_log_file(&self.store)),
            (Kind::Store, losses.end),
            (Kind::Store, losses.start),
        ] {
            problems.add(Degraded, kind, reason);
        }
        problems.extend(self.catalog.paused_topics_problem());
        if let Some(Some(proxy)) = self.proxy.get() {
            for problem in proxy.problems().problems {
                problems.add(problem.impact, Kind::Proxy, Some(problem.reason));
            }
        }
    }

    fn check_risks(&self, problems: &mut ProblemList) {
        for warning in self.filters.mismatch_warnings() {
            problems.add(Warning, Kind::Filters, Some(warning));
        }
        problems.add(Warning, Kind::Disk, self.store.disk_warning());
        problems.add(Warning, Kind::Store, self.scrub.warning(&self.store));
        problems.add(Warning, Kind::Replication, self.role.warning(&self.config));
        let tls = self.config.get().client_tls();
        problems.extend(tls_warning(&tls));
    }

    /// Why this broker cannot store messages: from producers or, on a slave, from its master.
    pub(crate) fn write_problem(&self) -> Option<Problem> {
        let config = self.config.get();
        let gate = self.store.log_store().gate();
        let effect = if config.is_slave() {
            "copying has stopped"
        } else {
            "sends are refused"
        };
        let refused = |impact, why: &dyn std::fmt::Display| {
            Some(Problem::new(
                impact,
                Kind::Sends,
                format!("{effect}: {why}"),
            ))
        };
        if config.is_slave() {
            return match gate.check_replica() {
                Err(AppendError::Refused(why)) => refused(NotReady, &why),
                Err(error) => refused(NotReady, &error),
                Ok(()) => self
                    .replication_problem()
                    .map(|problem| self.with_effect_on_consumers(problem)),
            };
        }
        if let Err(error) = gate.check() {
            return match gate.shut() {
                Some((Shut::FewCopies, why)) => refused(self.impact_of_absent_members(), &why),
                Some((_, why)) => refused(NotReady, &why),
                None => refused(NotReady, &error),
            };
        }
        if let Some(why) = self.store.no_space_reason() {
            return refused(NotReady, &why);
        }
        let permission = config.broker.broker_permission;
        let accepts_from_ms = config.broker.start_accept_send_request_time_stamp;
        if !perm::is_writable(permission) {
            let why =
                format!("routes say that the broker is read-only (brokerPermission={permission})");
            return refused(NotReady, &why);
        }
        (self.clock.now_ms() < accepts_from_ms).then(|| {
            let reason = format!(
                "sends are refused before {accepts_from_ms} (startAcceptSendRequestTimeStamp)"
            );
            Problem::new(NotReady, Kind::Sends, reason)
        })
    }

    fn with_effect_on_consumers(&self, mut problem: Problem) -> Problem {
        if self.log.has_yet_to_catch_up() {
            problem.reason += ". It serves no consumers until it has caught up with a master";
        }
        problem
    }

    fn replication_problem(&self) -> Option<Problem> {
        if self.role.is_known() {
            return self.master.replication_problem();
        }
        if let Some(reason) = self.role.election_problem.lock().clone() {
            return Some(Problem::new(NotReady, Kind::Elections, reason));
        }
        // This broker has no role yet. If its set has had a master before, the next election may have to wait for other
        // members. The first election of a new set needs only broker 0, so in a new set a missing role is a real
        // failure.
        let epochs = self.store.log_store().epochs();
        let is_new_set = epochs.is_none_or(|epochs| epochs.newest_seen == 0);
        let impact = if is_new_set {
            NotReady
        } else {
            self.impact_of_absent_members()
        };
        let reason = "this broker has no role: the name servers have elected no master of its set";
        Some(Problem::new(impact, Kind::Elections, reason))
    }

    fn impact_of_absent_members(&self) -> Impact {
        if self.has_worked.load(Ordering::Relaxed) {
            NotReady
        } else {
            Degraded
        }
    }

    pub(crate) fn update_has_worked(&self) {
        if !self.has_worked.load(Ordering::Relaxed) && self.write_problem().is_none() {
            self.has_worked.store(true, Ordering::Relaxed);
        }
    }
}
