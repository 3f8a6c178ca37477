//! The commands that move queues between broker sets: `topic resize`, `broker drain`, `broker resume` and
//! `broker retire`.

use std::collections::{BTreeMap, BTreeSet};

use clap::Args;
use minimq_ops::connection::context::{BrokerAddress, Context};
use minimq_ops::failure::Failure;
use minimq_ops::operations::scaling::drain::Direction;
use minimq_ops::operations::scaling::moves::TopicMove;
use minimq_ops::operations::scaling::resize::ResizeRequest;
use minimq_ops::operations::scaling::session::{ScalingArgs, Session};
use minimq_ops::operations::scaling::{drain, resize, retire};
use minimq_ops::options::values::WrongValue;
use minimq_ops::output::columns::{formatted_cell, plain_cell};
use minimq_ops::output::report::Report;
use minimq_ops::output::text;
use minimq_protocol::catalog::entries::SetState;
use minimq_protocol::report::remains::{RemainingMessages, RemainsKind, RemainsQuery};
use serde_json::json;

use crate::syntax::command::{CommandSpec, Outcome, Run};

pub(crate) const RESIZE: CommandSpec = CommandSpec {
    name: "topic resize",
    about: "Change a topic's queues or broker sets, and keep the order of its messages",
    example: "topic resize Orders --queues 8 --sets broker-a,broker-b",
    confirmation: None,
    run: &Run::of(resize),
};

pub(crate) const DRAIN: CommandSpec = CommandSpec {
    name: "broker drain",
    about: "Move a set's producers to the other sets, and keep the order of messages",
    example: "broker drain broker-a",
    confirmation: Some("pauses the set's ordered topics, and keeps producers away from it"),
    run: &Run::of(async |cx, args: &SetArgs| drain_or_resume(cx, args, Direction::Drain).await),
};

pub(crate) const RESUME: CommandSpec = CommandSpec {
    name: "broker resume",
    about: "Let a drained set take messages again",
    example: "broker resume broker-a",
    confirmation: None,
    run: &Run::of(async |cx, args: &SetArgs| drain_or_resume(cx, args, Direction::Resume).await),
};

pub(crate) const RETIRE: CommandSpec = CommandSpec {
    name: "broker retire",
    about: "Take a drained set out of its cluster, if no message is left there",
    example: "broker retire broker-a --abandon dead-letters",
    confirmation: Some("takes the set out of all routes"),
    run: &Run::of(retire),
};

#[derive(Args)]
struct ResizeArgs {
    #[command(flatten)]
    wanted: ResizeRequest,
    /// Undoes an unfinished resize whose topic is still paused
    #[arg(long, conflicts_with_all = ["queues", "sets", "ordered", "ignore_group", "ignore_unread", "max_lag"])]
    abort: bool,
    #[command(flatten)]
    scaling: ScalingArgs,
}

#[derive(Args)]
struct SetArgs {
    /// The name of a set
    set: String,
    /// Treats this topic as ordered, and pauses it to keep its order; may be repeated
    #[arg(long, value_name = "TOPIC")]
    ordered: Vec<String>,
    #[command(flatten)]
    scaling: ScalingArgs,
}

impl SetArgs {
    async fn begin_session<'c>(&'c self, cx: &'c Context) -> Result<Session<'c>, Failure> {
        if self.scaling.without.contains(&self.set) {
            return Err(Failure::Usage(format!(
                "--without is for other sets: if this one is lost for good, run `mqadmin broker retire {} --abandon \
                 all`",
                self.set
            )));
        }
        let mut session = Session::begin(cx, &self.scaling).await?;
        session.ordered_topics = &self.ordered;
        Ok(session)
    }
}

#[derive(Args)]
struct RetireArgs {
    #[command(flatten)]
    target: SetArgs,
    /// The kinds of remaining messages to give up: all, or some of
    /// lag,retries,in-flight,delays,timers,transactions,dead-letters,archived
    #[arg(long, value_parser = parse_remains_kinds)]
    abandon: Option<BTreeSet<RemainsKind>>,
}

fn parse_remains_kinds(text: &str) -> Result<BTreeSet<RemainsKind>, WrongValue> {
    if text == "all" {
        return Ok(RemainsKind::ALL.iter().copied().collect());
    }
    let known = Vec::from_iter(RemainsKind::ALL.iter().map(|kind| kind.as_str())).join(",");
    let parse_kind = |name: &str| {
        RemainsKind::from_name(name.trim())
            .ok_or_else(|| WrongValue::new(name, format!("all, or some of {known}")))
    };
    text.split(',').map(parse_kind).collect()
}

async fn resize(cx: &Context, args: &ResizeArgs) -> Outcome {
    let topic = &args.wanted.topic;
    let session = Session::begin(cx, &args.scaling).await?;
    let resized = if args.abort {
        resize::abort(&session, topic).await?
    } else {
        resize::resize(&session, &args.wanted).await?
    };
    let old_queues_failure = resized.unfinished_message();
    let result = if args.abort { "as before" } else { "resized" };
    Ok(headline(cx, "topic", topic, result)
        .section("topics", moves_table(&[resized.change]))
        .with_failures(old_queues_failure))
}

async fn drain_or_resume(cx: &Context, args: &SetArgs, direction: Direction) -> Outcome {
    let session = args.begin_session(cx).await?;
    let moves = drain::drain_or_resume(&session, &args.set, direction).await?;
    let report = headline(cx, "set", &args.set, direction.state().as_str())
        .section("topics", moves_table(&moves));
    Ok(match direction {
        Direction::Drain => report.section(
            "left",
            remains_table(&retire::count_remains(&session, &args.set).await?),
        ),
        Direction::Resume => report,
    })
}

async fn retire(cx: &Context, args: &RetireArgs) -> Outcome {
    let set = &args.target.set;
    let session = args.target.begin_session(cx).await?;
    let abandoned = retire::retire(session, set, &args.abandon.clone().unwrap_or_default()).await?;
    let table = remains_table(&abandoned);
    let table = if abandoned.is_empty() {
        table.without_text()
    } else {
        table
    };
    Ok(headline(cx, "set", set, SetState::Retired.as_str()).section("abandoned", table))
}

/// The sections of `broker describe` with a set's state and the messages left at its master. Empty unless the set is in
/// a catalog.
pub(crate) async fn describe_set(
    cx: &Context,
    master: &BrokerAddress,
) -> Vec<(&'static str, Report)> {
    let standing = cx.admin.catalog_standing(&master.addr).await;
    let Some(entry) = standing
        .ok()
        .and_then(|mut standing| standing.sets.remove(&master.broker_name))
    else {
        return Vec::new();
    };
    let state = Report::new(json!(entry.state.as_str()))
        .line(format!("Set {} is {}.", master.broker_name, entry.state));
    let mut query = RemainsQuery::default();
    query.with_removed_queues = entry.state == SetState::Retired;
    let remains = cx.admin.count_remains(&master.addr, &query).await;
    let remains_section = match remains.map_err(Failure::from) {
        Ok(remains) => remains_table(&remains.items),
        Err(failure) if failure.is_denied() => {
            Report::default().line("Only an admin account sees what is left.")
        }
        Err(failure) => Report::failed(failure),
    };
    vec![("state", state), ("left", remains_section)]
}

fn headline(cx: &Context, noun: &str, name: &str, result: &str) -> Report {
    let report = Report::new(json!({ noun: name, "result": result, "dryRun": cx.dry_run }));
    report.line(match cx.dry_run {
        true => format!("Nothing was changed. The {noun} {name} would be {result}."),
        false => format!("The {noun} {name} is {result}."),
    })
}

fn moves_table(moves: &[TopicMove]) -> Report {
    let table = Report::default().columns(
        moves,
        &[
            ("Topic", "topic", |change| plain_cell(&*change.topic)),
            ("With Pause", "withPause", |change| {
                plain_cell(change.pauses())
            }),
            ("Write Queues", "writeQueues", |change| {
                let counts = BTreeMap::from_iter(
                    change
                        .target()
                        .iter()
                        .map(|(set, placement)| (set, placement.write)),
                );
                let parts =
                    Vec::from_iter(counts.iter().map(|(set, count)| format!("{set}:{count}")));
                formatted_cell(json!(counts), parts.join(" "))
            }),
        ],
    );
    if moves.is_empty() {
        table.without_text()
    } else {
        table
    }
}

fn remains_table(items: &[RemainingMessages]) -> Report {
    if items.is_empty() {
        return Report::new(json!([])).line("No message is left.");
    }
    Report::default().columns(
        items,
        &[
            ("Left", "kind", |item| plain_cell(item.kind.as_str())),
            ("Messages", "messages", |item| match item.is_count_unknown {
                true => formatted_cell(None::<i64>, "unknown"),
                false => plain_cell(item.count),
            }),
            ("Topic", "topic", |item| plain_cell(item.topic.clone())),
            ("Group", "group", |item| plain_cell(item.group.clone())),
            ("Ends", "ends", |item| {
                formatted_cell(item.ends_ms, text::time_or_na(item.ends_ms.unwrap_or(0)))
            }),
        ],
    )
}
