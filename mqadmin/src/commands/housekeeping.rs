//! Starts clean-ups at once that a broker does regularly.

use serde_json::json;

use crate::command::{CommandSpec, Outcome, optional};
use crate::context::Context;
use crate::failure::Failure;
use crate::report::Report;

pub(crate) const COMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "cleanExpiredCQ",
        about: "Delete the files of queues whose messages have all expired; their offsets go on",
        example: "cleanExpiredCQ -b 127.0.0.1:10911",
        options: &[
            optional('b', "brokerAddr", "The broker, name or host:port"),
            optional(
                'c',
                "cluster",
                "All brokers of this cluster; without -b and -c: all clusters",
            ),
        ],
        danger: None,
        run: |cx| Box::pin(clean(cx, Clean::ExpiredQueues)),
    },
    CommandSpec {
        name: "cleanUnusedTopic",
        about: "Delete the consume queues of topics that a broker no longer has",
        example: "cleanUnusedTopic -b 127.0.0.1:10911",
        options: &[
            optional('b', "brokerAddr", "The broker, name or host:port"),
            optional(
                'c',
                "cluster",
                "All brokers of this cluster; without -b and -c: all clusters",
            ),
        ],
        danger: Some("deletes the queues of topics that no broker has any more"),
        run: |cx| Box::pin(clean(cx, Clean::UnusedTopics)),
    },
    CommandSpec {
        name: "deleteExpiredCommitLog",
        about: "Delete commit log files older than fileReservedTime now",
        example: "deleteExpiredCommitLog -b 127.0.0.1:10911",
        options: &[
            optional('b', "brokerAddr", "The broker, name or host:port"),
            optional(
                'c',
                "cluster",
                "All brokers of this cluster; without -b and -c: all clusters",
            ),
        ],
        danger: Some("deletes commit-log files older than fileReservedTime now"),
        run: |cx| Box::pin(clean(cx, Clean::ExpiredLog)),
    },
];

#[derive(Clone, Copy)]
enum Clean {
    ExpiredQueues,
    UnusedTopics,
    ExpiredLog,
}

async fn clean(cx: &Context, what: Clean) -> Outcome {
    let everywhere = cx.optional("brokerAddr").is_none() && cx.optional("cluster").is_none();
    let brokers = if everywhere {
        let places = cx.members(None).await?.into_iter();
        places.map(|place| place.addr).collect()
    } else {
        cx.brokers_and_slaves().await?
    };
    if brokers.is_empty() {
        return Err(Failure::NotFound("no broker is registered".to_owned()));
    }
    let (done, missing) = cx
        .each(&brokers, |addr| async move {
            match what {
                Clean::ExpiredQueues => cx.admin.clean_expired_queues(addr).await,
                Clean::UnusedTopics => cx.admin.clean_unused_topics(addr).await,
                Clean::ExpiredLog => cx.admin.delete_expired_commit_log(addr).await,
            }
        })
        .await?;
    let addrs: Vec<&str> = done.iter().map(|(addr, ())| *addr).collect();
    let lines = addrs.iter().map(|addr| format!("success {addr}"));
    Ok(Report::new(json!({ "brokers": addrs }))
        .lines(lines)
        .line(if missing.is_empty() {
            "success"
        } else {
            "false"
        })
        .missing(missing))
}
