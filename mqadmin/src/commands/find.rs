//! `findMessages`: the newest messages of a selection.

use serde_json::json;

use super::shape::{message_json, message_line};
use crate::command::{CommandSpec, Kind, Outcome, long, word};
use crate::context::Context;
use crate::queries::search::{Search, Stop, readable};
use crate::queries::selection::{BEGIN, END, SQL, Selection, TAGS, TEXT};
use crate::report::{Form, Report};
use crate::screen;

pub(crate) const COMMANDS: &[CommandSpec] = &[CommandSpec {
    name: "findMessages",
    about: "Find the newest messages by time, tag, SQL expression or text in the body",
    example: "findMessages Orders --begin -2h --text \"order 17\"",
    options: &[
        word("TOPIC", "The topic"),
        BEGIN,
        END,
        TAGS,
        SQL,
        TEXT,
        long("max", Kind::Default("50"), "Most messages shown"),
        long(
            "limit",
            Kind::Default("1000000"),
            "Most messages searched; 0: no limit",
        ),
        long(
            "resume",
            Kind::Optional,
            "Goes on at the place where a search has stopped",
        ),
    ],
    danger: None,
    run: |cx| Box::pin(find(cx)),
}];

async fn find(cx: &Context) -> Outcome {
    let selection = Selection::of(cx)?;
    let max = cx.number_in("max", 1..=10_000)?;
    let limit = match cx.number_in("limit", 0..=i64::MAX)? {
        0 => i64::MAX,
        limit => limit,
    };
    cx.expect_sets_of(cx.text("TOPIC")?).await?;
    let search = Search {
        queues: &readable(cx, cx.text("TOPIC")?).await?,
        selection: &selection,
        max,
        limit,
        resume: cx.optional("resume").unwrap_or_default(),
    };
    let bar = screen::bar("{bar:40} {human_pos} of {human_len} messages searched, {eta} left");
    let advance = |examined: i64, most: i64| {
        bar.set_length(most as u64);
        bar.set_position(examined as u64);
        true
    };
    // A message itself would keep the whole answer of its pull in memory.
    let shown = |message| match cx.form {
        Form::Json => message_json(&message),
        Form::Text => message_line(&message, true).into(),
    };
    let found = search.run(cx, shown, advance).await;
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
    Ok(report.with_json(json).missing(found.missing))
}
