//! `mqadmin topic search`: scans a topic for the newest messages that match a period, tag, expression or text. A search
//! that stops at a limit can be resumed.

use clap::Args;
use minimq_ops::connection::context::Context;
use minimq_ops::options::period::Period;
use minimq_ops::options::values::within;
use minimq_ops::output::report::{OutputFormat, Report};
use minimq_ops::output::terminal;
use minimq_ops::queries::search::{Search, Stop, readable_queues};
use minimq_ops::queries::selection::{Content, Selection};
use serde_json::json;

use crate::syntax::command::Outcome;
use crate::views::formats::{message_json, message_line};

#[derive(Args)]
struct FindMessagesArgs {
    /// The topic
    topic: String,
    #[command(flatten)]
    scan: ScanArgs,
}

#[derive(Args)]
pub(crate) struct ScanArgs {
    #[command(flatten)]
    pub(crate) period: Period,
    #[command(flatten)]
    pub(crate) content: Content,
    /// Shows the newest N messages that match
    #[arg(long, visible_alias = "last", default_value = "50", value_parser = within::<usize>(1..=10_000))]
    pub(crate) max: usize,
    /// Maximum number of messages to search; 0: no limit
    #[arg(long, default_value = "1000000", value_parser = within::<i64>(0..=i64::MAX))]
    limit: i64,
    /// Continues a stopped search from the position that it printed
    #[arg(long)]
    resume: Option<String>,
}

pub(crate) async fn find(cx: &Context, topic: &str, args: &ScanArgs) -> Outcome {
    let selection = Selection::new(&args.period, &args.content)?;
    let max = args.max;
    let limit = match args.limit {
        0 => i64::MAX,
        limit => limit,
    };
    cx.record_unreached_sets_of_topic(topic).await?;
    let search = Search {
        queues: &readable_queues(cx, topic).await?,
        selection: &selection,
        max,
        limit,
        resume: args.resume.as_deref().unwrap_or_default(),
    };
    let bar = terminal::bar("{bar:40} {human_pos} of {human_len} messages searched, {eta} left");
    let show_progress_and_continue = |examined: i64, total: i64| {
        bar.set_length(total as u64);
        bar.set_position(examined as u64);
        true
    };
    let with_body = true;
    // Render each match at once: keeping the message would keep the whole buffer of its pull in memory.
    let render = |message| match cx.form {
        OutputFormat::Json => message_json(&message),
        OutputFormat::Text => message_line(&message, with_body).into(),
    };
    let found = search.run(cx, render, show_progress_and_continue).await;
    bar.finish_and_clear();
    let found = found?;
    let stop = found.stop.map(|stop| match stop {
        Stop::Max => ("max", format!("at --max {max}")),
        Stop::Limit => ("limit", format!("at --limit {limit}")),
        Stop::Error => ("error", "where queues could not be read".to_owned()),
    });
    let lines = found.matches.iter().filter_map(|line| line.as_str());
    let report = Report::default()
        .lines(lines.map(str::to_owned))
        .line(format!(
            "{} found, {} searched, {} not searched",
            found.matches.len(),
            found.searched,
            found.left
        ))
        .lines(stop.as_ref().map(|(_, why)| {
            let resume = &found.resume;
            format!("The search has stopped {why}. To go on, repeat it with --resume {resume}")
        }));
    let json = json!({
        "messages": found.matches, "searched": found.searched, "left": found.left,
        "stopped": stop.as_ref().map(|(name, _)| name), "resume": stop.as_ref().map(|_| &found.resume),
    });
    Ok(report
        .with_json(json)
        .with_warnings(selection.take_warning())
        .with_failures(found.errors))
}
