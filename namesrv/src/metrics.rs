//! Metrics and health of a name server.

use std::fmt;
use std::sync::atomic::Ordering;

use minimq_common::monitoring::{Monitored, Series, Trouble};

use crate::catalog::CommandLog;
use crate::handler::State;

impl Monitored for State {
    fn ready(&self) -> Result<(), String> {
        Trouble::readiness(self.trouble())
    }

    fn trouble(&self) -> Option<Trouble> {
        if self.stopping.load(Ordering::Relaxed) {
            return Some(Trouble::new("the name server is stopping"));
        }
        if self.warms_up() {
            return Some(Trouble::new(
                "the name server waits for the masters to register",
            ));
        }
        if let Some(expired) = minimq_common::tls::trouble(&*self.config.to_arc()) {
            return Some(Trouble::new(expired));
        }
        let consensus = self.consensus.as_ref()?;
        // It still answers clients, and a leader needs the others, which may be started only when this one is ready.
        let leaderless = || {
            Trouble::new("this name server knows no leader, so it takes no part in elections")
                .waiting()
        };
        consensus
            .failure()
            .map(Trouble::new)
            .or_else(|| consensus.leader().is_none().then(leaderless))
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
