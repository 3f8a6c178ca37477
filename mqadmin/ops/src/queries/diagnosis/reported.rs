//! Turns the problems that servers report about themselves into findings with a remedy.

use minimq_protocol::report::health::{Impact, Problem, ProblemKind};

use super::{Finding, KIND_AT_RISK, KIND_NOT_EXAMINED, KIND_UNHEALTHY, Severity, finding};
use crate::queries::health::{Health, NEEDS_ACCOUNT};

pub(super) fn findings_from_health(subject: &str, health: &Health) -> Vec<Finding> {
    if *health == Health::NeedsAccount {
        return vec![finding(
            Severity::Error,
            KIND_NOT_EXAMINED,
            subject,
            NEEDS_ACCOUNT,
            "use an admin account",
        )];
    }
    Vec::from_iter(
        health
            .problems()
            .iter()
            .map(|problem| finding_from_problem(subject, problem)),
    )
}

pub(super) fn finding_from_problem(subject: &str, problem: &Problem) -> Finding {
    let (severity, kind) = match problem.impact {
        Impact::NotReady | Impact::Degraded => (Severity::Error, KIND_UNHEALTHY),
        Impact::Warning => (Severity::Warning, KIND_AT_RISK),
    };
    finding(
        severity,
        kind,
        subject,
        &problem.reason,
        remedy(problem.kind),
    )
}

/// The advice for each kind of problem. It must be valid for nodes, for separate roles and for a single process.
fn remedy(kind: ProblemKind) -> &'static str {
    match kind {
        ProblemKind::Server | ProblemKind::Timers => "read this server's log",
        ProblemKind::Proxy => {
            "correct the setting if one is named above, and read this server's log"
        }
        ProblemKind::Access => "correct the account, file or setting that is named above",
        ProblemKind::Archive => {
            "check the archive's storage; `mqadmin archive describe` shows what waits"
        }
        ProblemKind::Catalog => "`mqadmin cluster status` shows what each set waits for",
        ProblemKind::Disk => {
            "check this machine's disk: free space if it is full, and replace it if it stays slow or hangs"
        }
        ProblemKind::Elections | ProblemKind::Registration => {
            "check that the other machines run, and that this one reaches them"
        }
        ProblemKind::Filters => {
            "`mqadmin filter list` shows the filters, and `filter test` tries one on stored messages"
        }
        ProblemKind::Offsets => {
            "check that every broker set has a master, and that this one reaches them"
        }
        ProblemKind::Replication => {
            "`mqadmin broker replicas` shows whether the copies catch up; if not, check the network between the \
             machines"
        }
        ProblemKind::Retention => "check this machine's clock and disk",
        ProblemKind::Sends => {
            "bring back the disk space or the members that it lacks, or change the setting that is named above"
        }
        ProblemKind::Standby => {
            "read the log of `mqadmin standby follow` at the second site. If the standby is gone for good, run \
             `mqadmin standby forget -b SET`"
        }
        ProblemKind::Store => "check this machine's disk, and read this server's log",
        ProblemKind::Tls => "correct the certificate or the TLS setting that is named above",
    }
}
