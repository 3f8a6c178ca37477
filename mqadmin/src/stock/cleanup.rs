//! The commands that make brokers run a periodic cleanup now: of expired consume queues, unused topics, or expired
//! commit log files.

use clap::Args;
use minimq_ops::connection::context::Context;
use minimq_ops::connection::target::Target;
use minimq_ops::failure::Failure;
use minimq_ops::output::report::Report;
use serde_json::json;

use crate::syntax::command::{CommandSpec, Outcome, Run};

pub(crate) const COMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "cleanExpiredCQ",
        about: "Delete the files of queues whose messages have all expired, and keep their offsets",
        example: "cleanExpiredCQ -b 127.0.0.1:10911",
        confirmation: None,
        run: &Run::of(async |cx, args: &CleanArgs| clean(cx, args, Cleanup::ExpiredQueues).await),
    },
    CommandSpec {
        name: "cleanUnusedTopic",
        about: "Delete the consume queues of topics that a broker no longer has",
        example: "cleanUnusedTopic -b 127.0.0.1:10911",
        confirmation: Some("deletes the queues of topics that no broker has any more"),
        run: &Run::of(async |cx, args: &CleanArgs| clean(cx, args, Cleanup::UnusedTopics).await),
    },
    CommandSpec {
        name: "deleteExpiredCommitLog",
        about: "Delete commit log files older than fileReservedTime now",
        example: "deleteExpiredCommitLog -b 127.0.0.1:10911",
        confirmation: Some("deletes commit-log files older than fileReservedTime now"),
        run: &Run::of(async |cx, args: &CleanArgs| clean(cx, args, Cleanup::ExpiredLog).await),
    },
];

#[derive(Args)]
#[command(mut_arg("cluster", |arg| {
    arg.long("cluster").help("All brokers of this cluster; without -b and -c: all clusters")
}))]
struct CleanArgs {
    #[command(flatten)]
    target: Target,
}

#[derive(Clone, Copy)]
enum Cleanup {
    ExpiredQueues,
    UnusedTopics,
    ExpiredLog,
}

async fn clean(cx: &Context, args: &CleanArgs, cleanup: Cleanup) -> Outcome {
    let brokers = if args.target.is_given() {
        args.target.members(cx).await?
    } else {
        let all_brokers = cx.members(None).await?.into_iter();
        all_brokers.map(|broker| broker.addr).collect()
    };
    if brokers.is_empty() {
        return Err(Failure::NotFound("no broker is registered".to_owned()));
    }
    let (answers, failures) = cx
        .fan_out(&brokers, |addr| async move {
            match cleanup {
                Cleanup::ExpiredQueues => cx.admin.clean_expired_queues(addr).await,
                Cleanup::UnusedTopics => cx.admin.clean_unused_topics(addr).await,
                Cleanup::ExpiredLog => cx.admin.delete_expired_commit_log(addr).await,
            }
        })
        .await?;
    let addrs: Vec<&str> = answers.iter().map(|(addr, ())| *addr).collect();
    let lines = addrs.iter().map(|addr| format!("success {addr}"));
    Ok(Report::new(json!({ "brokers": addrs }))
        .lines(lines)
        .line(if failures.is_empty() {
            "success"
        } else {
            "false"
        })
        .with_failures(failures))
}
