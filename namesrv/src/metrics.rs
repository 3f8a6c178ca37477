//! The Prometheus metrics and health checks of a name server.

use std::fmt;
use std::sync::atomic::Ordering;

use minimq_common::monitoring::{Monitored, Series, Trouble, tls_warning};
use minimq_protocol::report::health::{Impact, ProblemKind, ProblemList};

use crate::catalog::CommandLog;
use crate::handler::State;

impl State {
    /// The name server's own health problems. If it shares a `minimq node` process with a broker, that process's
    /// problems are left out, because admin tools get them from the broker.
    pub(crate) fn own_problems(&self) -> ProblemList {
        let mut problems = ProblemList::default();
        let stopping = self
            .stopping
            .load(Ordering::Relaxed)
            .then_some("the name server is stopping");
        problems.add(Impact::NotReady, ProblemKind::Server, stopping);
        let warming_up = self
            .is_warming_up()
            .then_some("the name server waits for the masters to register");
        problems.add(Impact::NotReady, ProblemKind::Registration, warming_up);
        let config = self.config.to_arc();
        problems.add(
            Impact::NotReady,
            ProblemKind::Tls,
            minimq_common::tls::trouble(&*config),
        );
        if let Some(consensus) = &self.consensus {
            problems.add(
                Impact::NotReady,
                ProblemKind::Elections,
                consensus
                    .ending()
                    .map(|why_it_left_raft| why_it_left_raft.to_string()),
            );
            problems.add(
                Impact::NotReady,
                ProblemKind::Disk,
                consensus.disk_full_problem(),
            );
            let is_disk_hung =
                consensus.disk_full_problem().is_none() && consensus.has_missed_election();
            let hung_disk = is_disk_hung.then_some(
                "the disk of this name server hangs, so the others have elected a master without it: check the volume \
                 of its controllerStorePath",
            );
            problems.add(Impact::NotReady, ProblemKind::Disk, hung_disk);
            let is_joining = consensus.leader().is_some() && !consensus.is_voter();
            let joining = is_joining
                .then_some("this name server has no vote yet: it copies the log of the others");
            problems.add(Impact::NotReady, ProblemKind::Elections, joining);
            // Without a leader, the name server is only degraded, because it still serves routes. If it reported "not
            // ready", a deployment that starts the next name server only when this one is ready would never reach a
            // majority.
            let leaderless = consensus
                .leader()
                .is_none()
                .then_some("this name server knows no leader, so it takes no part in elections");
            problems.add(Impact::Degraded, ProblemKind::Elections, leaderless);
        }
        problems.extend(tls_warning(&config.client_tls()));
        problems
    }
}

impl Monitored for State {
    fn ready(&self) -> Result<(), String> {
        Trouble::readiness(self.trouble())
    }

    fn trouble(&self) -> Option<Trouble> {
        Trouble::worst_of(&self.problems())
    }

    fn problems(&self) -> ProblemList {
        let mut problems = self.own_problems();
        // Include the problems of the enclosing `minimq node`: while its broker starts or stops, a health probe can
        // reach only the name server's port.
        if let Some(node_problems) = &self.node_problems {
            problems.extend(node_problems.borrow().problems.clone());
        }
        problems
    }

    fn figures(&self, series: &mut Series<'_>) -> fmt::Result {
        let topics = i64::try_from(self.view.topic_count()).unwrap_or(i64::MAX);
        series.one("minimq_nameserver_topics", "Topics of all brokers", topics)?;
        let consensus = self.consensus.as_ref();
        let leaderless = consensus.is_some_and(|consensus| consensus.leader().is_none());
        let help = "1 while this name server should elect masters with others, but knows no leader";
        series.one("minimq_nameserver_leaderless", help, i64::from(leaderless))?;
        let bytes = consensus.map_or(0, |consensus| consensus.catalogs().borrow().bytes());
        let bytes = i64::try_from(bytes).unwrap_or(i64::MAX);
        series.one(
            "minimq_nameserver_catalog_bytes",
            "Size of the catalogs of all clusters",
            bytes,
        )?;
        let help = "1 for each registered broker";
        let mut family = series.family("minimq_nameserver_broker", help)?;
        for (name, broker) in self.view.cluster_info().broker_addr_table {
            for id in broker.broker_addrs.keys() {
                let labels = [
                    ("cluster", broker.cluster.as_deref().unwrap_or_default()),
                    ("broker_name", &name),
                    ("broker_id", &id.to_string()),
                ];
                family.add(labels, 1_i64)?;
            }
        }
        Ok(())
    }
}
