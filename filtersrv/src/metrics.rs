//! The readiness check, health problems and Prometheus metrics.

use std::fmt;

use minimq_common::monitoring::{Monitored, Quantile, Series, Trouble, tls_warning};
use minimq_protocol::body::FilterStats;
use minimq_protocol::report::health::{Impact, ProblemKind, ProblemList};

use crate::state::{LACKS_ACCESS_CONTROL, State};

fn labels(filter: &FilterStats) -> [(&str, &str); 3] {
    [
        ("topic", &filter.topic),
        ("consumer_group", &filter.consumer_group),
        ("class_name", &filter.class_name),
    ]
}

impl Monitored for State {
    fn ready(&self) -> Result<(), String> {
        Trouble::readiness(Trouble::worst_of(&self.problems()))
    }

    fn problems(&self) -> ProblemList {
        let mut problems = ProblemList::default();
        let stopping = self
            .stop
            .is_cancelled()
            .then_some("the filter server is stopping");
        let access = self.access.as_deref();
        for (kind, reason) in [
            (ProblemKind::Server, stopping.map(str::to_owned)),
            (ProblemKind::Tls, minimq_common::tls::trouble(&*self.config)),
            (
                ProblemKind::Access,
                access.and_then(|access| access.trouble()),
            ),
            (ProblemKind::Registration, self.registration.problem()),
        ] {
            problems.add(Impact::NotReady, kind, reason);
        }
        // Only a warning, because deployed filters still run.
        let refusal = self.lacks_access_control().then_some(LACKS_ACCESS_CONTROL);
        problems.add(Impact::Warning, ProblemKind::Access, refusal);
        problems.extend(tls_warning(&self.config.client_tls()));
        problems
    }

    fn figures(&self, series: &mut Series<'_>) -> fmt::Result {
        let stats = self.statistics();
        for (name, help, value) in [
            ("minimq_filter_pulls", "Pulls under way", stats.pulls),
            (
                "minimq_filter_instances",
                "Sandboxes of filters",
                stats.instances,
            ),
            (
                "minimq_filter_memory_bytes",
                "Memory of all sandboxes",
                stats.instance_memory,
            ),
        ] {
            series.one(name, help, value)?;
        }
        write_message_counts(series, &stats.filters)?;
        let mut family = series.family(
            "minimq_filter_message_seconds",
            "Time for one message, half and 99 % of which took no longer",
        )?;
        for filter in &stats.filters {
            for (quantile, nanos) in [("0.5", filter.p50_nanos), ("0.99", filter.p99_nanos)] {
                let [topic, group, class] = labels(filter);
                let labels = [topic, group, class, ("quantile", quantile)];
                family.add(labels, Quantile(nanos as f64 / 1e9))?;
            }
        }
        Ok(())
    }
}

fn write_message_counts(series: &mut Series<'_>, filters: &[FilterStats]) -> fmt::Result {
    type Count = fn(&FilterStats) -> i64;
    let counts: [(&str, &str, Count); 3] = [
        (
            "minimq_filter_kept_messages",
            "Messages a filter kept",
            |filter| filter.matched,
        ),
        (
            "minimq_filter_dropped_messages",
            "Messages a filter dropped",
            |filter| filter.dropped,
        ),
        (
            "minimq_filter_failures",
            "Messages at which a filter failed",
            |filter| filter.failed,
        ),
    ];
    for (name, help, count) in counts {
        let mut family = series.family(name, help)?;
        for filter in filters {
            family.add(labels(filter), u64::try_from(count(filter)).unwrap_or(0))?;
        }
    }
    Ok(())
}
