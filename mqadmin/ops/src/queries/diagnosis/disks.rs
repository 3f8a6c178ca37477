//! Checks the disk of a node. A full, slow or hung disk can make both the broker and the name server report several
//! problems, which are merged into one finding.

use minimq_protocol::report::health::{Impact, Problem, ProblemKind};

use super::{Finding, Severity, finding, reported};
use crate::queries::cluster::Node;
use crate::queries::disk;

/// Says first what the way out needs, because nobody can tell from its commands that it cannot work.
pub(super) fn free_space_remedy(node: &Node) -> &'static str {
    match node.config.get("archiveLocation") {
        Some(location) if !location.is_empty() => {
            "free disk space, or enlarge the disk. `mqadmin topic top` shows what fills it, and \"If one topic has \
             filled the disk\" in docs/operate/retain.md how to remove one topic's bytes without losing those of others"
        }
        _ => {
            "removing one topic's bytes needs an archive, which this broker lacks. Free disk space or enlarge the disk. \
             If `mqadmin topic top` shows that a topic fills it, you can instead restart the set with an \
             archiveLocation, which needs some free MB, and follow \"If one topic has filled the disk\" in \
             docs/operate/retain.md"
        }
    }
}

pub(super) fn examine(node: &Node) -> Option<Finding> {
    let problems = Vec::from_iter(
        node.problems()
            .filter(|problem| is_about_disk(node, problem)),
    );
    let reasons = Vec::from_iter(problems.iter().map(|problem| problem.reason.as_str())).join("; ");
    if let Some(limit) = disk::limit_if_near(node.broker.disk_usage(), &node.config) {
        let subject = format!("{}: {} used", node.title(), node.disk_text()?);
        let reason = if reasons.is_empty() {
            format!("at {:.0} % the broker refuses messages", limit * 100.0)
        } else {
            reasons
        };
        return Some(finding(
            Severity::Error,
            "disk near its limit",
            subject,
            reason,
            free_space_remedy(node),
        ));
    }
    // The worst impact sorts first.
    let impact = problems.iter().map(|problem| problem.impact).min()?;
    let mut disk_finding = reported::finding_from_problem(
        &node.title(),
        &Problem::new(impact, ProblemKind::Disk, reasons),
    );
    // A disk problem that is only a warning means low space.
    if impact == Impact::Warning {
        free_space_remedy(node).clone_into(&mut disk_finding.remedy);
    }
    Some(disk_finding)
}

/// Whether the disk's finding lists this problem as one of its reasons.
fn is_about_disk(node: &Node, problem: &Problem) -> bool {
    match problem.kind {
        // A low-space warning counts, unless the disk is already full and the broker reports that it refuses sends.
        ProblemKind::Disk if problem.impact == Impact::Warning => {
            !node.is_disk_full() || node.failure(ProblemKind::Sends).is_none()
        }
        ProblemKind::Disk => true,
        ProblemKind::Sends => node.is_disk_full(),
        _ => false,
    }
}

/// Whether a disk problem makes the node not ready, so that it cannot vote in elections or replicate.
pub(super) fn has_failed(node: &Node) -> bool {
    node.problems()
        .any(|problem| problem.impact == Impact::NotReady && is_about_disk(node, problem))
}

/// Whether the disk's finding covers this problem, which then needs no finding of its own.
pub(super) fn explains(node: &Node, problem: &Problem) -> bool {
    match problem.kind {
        ProblemKind::Disk => true,
        ProblemKind::Elections | ProblemKind::Replication | ProblemKind::Registration => {
            has_failed(node)
        }
        _ => is_about_disk(node, problem),
    }
}

#[cfg(test)]
mod tests {
    use minimq_protocol::report::health::ProblemList;

    use super::*;
    use crate::connection::context::BrokerAddress;
    use crate::queries::health::Health;

    /// `used` is a fraction of the disk. `limit` is a fraction or a percentage: 0.90 by default, and 100 for no limit.
    fn node(used: &str, limit: Option<&str>) -> Node {
        let mut node = Node::absent(BrokerAddress {
            cluster: "c".into(),
            broker_name: "b".into(),
            id: 0,
            addr: "b:1".into(),
        });
        node.broker.stats = Ok([("commitLogDiskRatio".into(), used.into())].into());
        node.config
            .extend(limit.map(|limit| ("diskSpaceWarningLevelRatio".to_owned(), limit.to_owned())));
        node
    }

    #[test]
    fn a_disk_near_its_limit_is_one_finding_with_the_brokers_reason() {
        let mut problems = ProblemList::default();
        problems.add(Impact::Warning, ProblemKind::Disk, Some("it fills up"));
        let mut node = node("0.86", None);
        node.broker.state = Health::Reported(problems);
        let found = examine(&node).unwrap();
        assert_eq!(
            (found.severity, &*found.reason),
            (Severity::Error, "it fills up")
        );
        assert!(node.problems().all(|problem| explains(&node, problem)));
    }

    #[test]
    fn a_disk_counts_as_near_its_limit_by_the_brokers_own_key() {
        assert!(examine(&node("0.86", None)).is_some());
        assert!(examine(&node("0.86", Some("0.95"))).is_none());
        assert!(examine(&node("0.99", Some("95"))).is_some());
        assert!(examine(&node("0.99", Some("100"))).is_none());
    }
}
