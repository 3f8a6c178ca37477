//! The verbs for the archive of a running broker. The archive keeps messages in objects called *segments*. An
//! *orphan* is an object there that the broker does not use.

use clap::Args;
use minimq_ops::connection::context::Context;
use minimq_ops::connection::target::Target;
use minimq_ops::options::times;
use minimq_ops::options::values::WrongValue;
use minimq_ops::output::columns::{Cell, Column, formatted_cell, json_rows, plain_cell};
use minimq_ops::output::report::{Colour, Report};
use minimq_ops::output::text;
use minimq_ops::queries::overview::size;
use minimq_protocol::body::{ArchiveOrphans, ArchiveStatus, TopicRetention};
use serde_json::json;

use crate::syntax::command::{CommandSpec, Outcome, Run};
use crate::topic::purge::selected_brokers;

pub(crate) const VERIFY: CommandSpec = CommandSpec {
    name: "archive verify",
    about: "Read the archive, and list the segments that are missing or damaged",
    example: "archive verify -b broker-a",
    confirmation: None,
    run: &Run::of(verify),
};

pub(crate) const ADOPT: CommandSpec = CommandSpec {
    name: "archive adopt",
    about: "Make a restored broker the owner of its archive",
    example: "archive adopt -b broker-a",
    confirmation: Some(
        "takes the archive from its present owner, lets this broker delete from it, and gives up missing segments",
    ),
    run: &Run::of(adopt),
};

pub(crate) const RECOVER: CommandSpec = CommandSpec {
    name: "archive recover",
    about: "Bring back a topic's expired messages that the archive still has",
    example: "archive recover -t Orders --keep 400d",
    confirmation: None,
    run: &Run::of(recover),
};

pub(crate) const ORPHANS: CommandSpec = CommandSpec {
    name: "archive orphans",
    about: "List the objects in the archive that a broker does not use",
    example: "archive orphans -b broker-a",
    confirmation: None,
    run: &Run::of(list_orphans),
};

pub(crate) const CLEAN: CommandSpec = CommandSpec {
    name: "archive clean",
    about: "Delete the objects that `archive orphans` lists",
    example: "archive clean -b broker-a",
    confirmation: Some("deletes the objects in the archive that this broker does not use"),
    run: &Run::of(remove_orphans),
};

#[derive(Args)]
#[command(mut_arg("broker", |arg| arg.help(Target::BROKER_OR_ALL)))]
pub(crate) struct ArchivesArgs {
    /// Only this topic
    #[arg(short, long)]
    topic: Option<String>,
    #[command(flatten)]
    target: Target,
}

#[derive(Args)]
struct MasterArgs {
    /// The master's name or host:port
    #[arg(short, long = "brokerAddr")]
    broker: String,
}

#[derive(Args)]
#[command(mut_arg("broker", |arg| arg.help(Target::BROKER_OR_ALL)))]
struct ArchiveRecoverArgs {
    /// The topic
    #[arg(short, long)]
    topic: String,
    /// First raises the topic's reserve.time to this, such as 36h, 30d or 52w
    #[arg(long, value_parser = parse_hours)]
    keep: Option<i64>,
    #[command(flatten)]
    target: Target,
}

fn time_cell(ms: Option<i64>) -> Cell {
    formatted_cell(ms, ms.map_or("-".to_owned(), text::time_or_na))
}

const COLUMNS: &[Column<TopicRetention>] = &[
    ("Topic", "topic", |retention| {
        plain_cell(retention.topic.as_str())
    }),
    ("Keeps", "hours", |retention| {
        formatted_cell(retention.hours, text::hours(retention.hours))
    }),
    ("", "archived", |retention| {
        plain_cell(retention.is_archived)
    }),
    ("On Disk Since", "localFirst", |retention| {
        time_cell(retention.local_first_ms)
    }),
    ("In Archive Since", "archiveFirst", |retention| {
        time_cell(retention.archive_first_ms)
    }),
    ("", "archiveLast", |retention| {
        time_cell(retention.archive_last_ms)
    }),
    ("Segments", "segments", |retention| {
        plain_cell(retention.segments)
    }),
    ("", "expiredSegments", |retention| {
        plain_cell(retention.expired_segments)
    }),
    ("Archived", "messages", |retention| {
        plain_cell(retention.messages)
    }),
    ("Size", "bytes", |retention| {
        formatted_cell(retention.bytes, size(retention.bytes))
    }),
    ("Waiting", "waitingMessages", |retention| {
        plain_cell(retention.waiting_messages)
    }),
    ("", "waitingSince", |retention| {
        time_cell(retention.waiting_since_ms)
    }),
    ("Lost", "lostMessages", |retention| {
        plain_cell(retention.lost_messages).colour_row_if(retention.lost_messages > 0, Colour::Red)
    }),
];

pub(crate) async fn status(cx: &Context, args: &ArchivesArgs) -> Outcome {
    let brokers = selected_brokers(cx, &args.target, args.topic.as_deref()).await?;
    let (answers, failures) = cx
        .fan_out(&brokers, |addr| {
            cx.admin.archive_status(addr, args.topic.as_deref())
        })
        .await?;
    let mut report = Report::default();
    let mut json = Vec::new();
    for (addr, status) in &answers {
        report = add_status(report, addr, status);
        json.push(json!({
            "addr": addr,
            "location": status.location,
            "readOnly": status.is_read_only,
            "trouble": status.trouble,
            "heldBytes": status.held_bytes,
            "localHours": status.local_hours,
            "topics": json_rows(&status.topics, COLUMNS),
        }));
    }
    Ok(report.with_json(json.into()).with_failures(failures))
}

fn add_status(report: Report, addr: &str, status: &ArchiveStatus) -> Report {
    let archive = match &status.location {
        Some(location) if status.is_read_only => format!("archive in {location} (read-only)"),
        Some(location) => format!("archive in {location}"),
        None => "no archive (archiveLocation)".to_owned(),
    };
    let heading = format!(
        "{addr}: {} on disk, {archive}",
        text::hours(status.local_hours)
    );
    let mut report = report.coloured_line(Colour::Bold, heading);
    if let Some(problem) = &status.trouble {
        report = report.coloured_line(Colour::Red, format!("TROUBLE: {problem}"));
    }
    if status.held_bytes > 0 {
        let held = format!(
            "{} of old log files wait for the archive.",
            size(status.held_bytes)
        );
        report = report.coloured_line(Colour::Yellow, held);
    }
    if status.topics.is_empty() {
        return report.line("No topic has a reserve.time.");
    }
    let expired = status
        .topics
        .iter()
        .filter(|topic| topic.expired_segments > 0);
    report
        .columns(&status.topics, COLUMNS)
        .lines(expired.map(|topic| {
            format!(
                "`mqadmin archive recover -t {}` can still bring back {}.",
                text::quoted(&topic.topic),
                text::count(topic.expired_segments, "expired segment")
            )
        }))
}

async fn verify(cx: &Context, args: &ArchivesArgs) -> Outcome {
    let brokers = selected_brokers(cx, &args.target, args.topic.as_deref()).await?;
    let (answers, failures) = cx
        .fan_out(&brokers, |addr| {
            cx.admin.verify_archive(addr, args.topic.as_deref())
        })
        .await?;
    let mut report = Report::default();
    let mut json = Vec::new();
    for (addr, check) in &answers {
        report = report.line(format!(
            "{addr}: checked {} with {} ({}), {}",
            text::count(check.segments, "segment"),
            text::count(check.messages, "message"),
            size(check.bytes),
            text::count(check.faults.len(), "fault"),
        ));
        let mut faults = Vec::new();
        for fault in &check.faults {
            report =
                report.coloured_line(Colour::Red, format!("  {}: {}", fault.object, fault.reason));
            faults.push(json!({ "object": fault.object, "reason": fault.reason }));
        }
        if !faults.is_empty() {
            report = report.with_failure(format!(
                "the archive of {addr} has {}: put the objects back from a copy, or give their messages up: delete \
                 them, and run `mqadmin archive adopt -b {addr}`",
                text::count(faults.len(), "fault")
            ));
        }
        json.push(json!({
            "addr": addr,
            "sound": faults.is_empty(),
            "segments": check.segments,
            "messages": check.messages,
            "bytes": check.bytes,
            "faults": faults,
        }));
    }
    Ok(report.with_json(json.into()).with_failures(failures))
}

/// Makes the broker its archive's *owner*, the only broker that may write there. This is needed after a restore.
async fn adopt(cx: &Context, args: &MasterArgs) -> Outcome {
    let addr = cx.broker_addr(&args.broker).await?;
    let adopted = cx.admin.adopt_archive(&addr).await?;
    let json = json!({
        "addr": addr,
        "added": adopted.added,
        "dropped": adopted.dropped,
        "abandoned": adopted.abandoned,
        "lostMessages": adopted.lost_messages,
        "skippedTopics": adopted.skipped_topics,
    });
    let skipped = adopted.skipped_topics.iter().map(|topic| {
        format!("the segments of topic {topic} are left as orphans: to read them, create it with its reserve.time and \
                 repeat this command")
    });
    let line = format!(
        "{addr} owns its archive: {} added, {} no longer there",
        text::count(adopted.added, "segment"),
        adopted.dropped
    );
    let lost = (adopted.lost_messages > 0).then(|| {
        format!(
            "gave up {}: if the objects turn up, put them back and repeat this command",
            text::count(adopted.lost_messages, "message")
        )
    });
    let abandoned = (adopted.abandoned > 0).then(|| {
        format!(
            "left out {} of the former owner: to get them, stop the broker before producers send, and run `mqbroker \
             --restore-archive`",
            text::count(adopted.abandoned, "later segment")
        )
    });
    Ok(Report::new(json)
        .line(line)
        .with_warnings(skipped.chain(lost).chain(abandoned)))
}

fn parse_hours(time: &str) -> Result<i64, WrongValue> {
    let hours = times::whole_hours(time).and_then(|hours| i64::try_from(hours).ok());
    hours.ok_or_else(|| {
        WrongValue(format!(
            "is {time}, it must be whole hours with a unit: use 36h, 30d or 52w"
        ))
    })
}

async fn recover(cx: &Context, args: &ArchiveRecoverArgs) -> Outcome {
    let topic = &args.topic;
    let brokers = selected_brokers(cx, &args.target, Some(topic)).await?;
    let (done, failures) = cx
        .fan_out(&brokers, |addr| {
            cx.admin.recover_expired(addr, topic, args.keep)
        })
        .await?;
    let mut report = Report::default();
    let mut json = Vec::new();
    for (addr, recovery) in &done {
        report = report.line(format!(
            "{addr}: brought back {} of topic {topic}, which keeps them for {}",
            text::count(recovery.messages, "message"),
            text::hours(recovery.hours)
        ));
        if let Some(needed) = recovery.hours_for_all {
            let advice = format!(
                "{addr} has older messages, which would expire again: add `--keep {needed}h` or more"
            );
            report = if recovery.messages == 0 {
                report.with_failure(advice)
            } else {
                report.with_warnings([advice])
            };
        }
        json.push(json!({
            "addr": addr,
            "messages": recovery.messages,
            "hours": recovery.hours,
            "hoursForAll": recovery.hours_for_all,
        }));
    }
    Ok(report.with_json(json.into()).with_failures(failures))
}

async fn list_orphans(cx: &Context, args: &MasterArgs) -> Outcome {
    let addr = cx.broker_addr(&args.broker).await?;
    Ok(orphans_report(
        &addr,
        "found",
        &cx.admin.archive_orphans(&addr).await?,
    ))
}

async fn remove_orphans(cx: &Context, args: &MasterArgs) -> Outcome {
    let addr = cx.broker_addr(&args.broker).await?;
    Ok(orphans_report(
        &addr,
        "deleted",
        &cx.admin.remove_archive_orphans(&addr).await?,
    ))
}

fn orphans_report(addr: &str, verb: &str, orphans: &ArchiveOrphans) -> Report {
    let objects = orphans
        .objects
        .iter()
        .map(|object| json!({ "name": object.name, "bytes": object.bytes }));
    let kept = orphans
        .kept
        .iter()
        .map(|kept| json!({ "object": kept.object, "reason": kept.reason }));
    let json = json!({
        "addr": addr,
        "count": orphans.count,
        "bytes": orphans.bytes,
        "objects": Vec::from_iter(objects),
        "kept": Vec::from_iter(kept),
    });
    let lines = orphans
        .objects
        .iter()
        .map(|object| format!("  {} ({})", object.name, size(object.bytes)));
    let unlisted = orphans.count.saturating_sub(orphans.objects.len() as i64);
    Report::new(json)
        .line(format!(
            "{addr}: {verb} {} ({})",
            text::count(orphans.count, "orphan"),
            size(orphans.bytes)
        ))
        .lines(lines)
        .lines((unlisted > 0).then(|| format!("  and {unlisted} more")))
        .lines(
            orphans
                .kept
                .iter()
                .map(|kept| format!("  {} stays: {}", kept.object, kept.reason)),
        )
}
