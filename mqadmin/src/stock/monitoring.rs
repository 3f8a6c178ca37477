//! `mqadmin startMonitoring`: checks all consumer groups at an interval, and reports those that lag, make no progress,
//! or have members with different subscriptions.

use std::time::Duration;

use clap::Args;
use minimq_ops::connection::context::Context;
use minimq_ops::failure::Failure;
use minimq_ops::options::values::{rounds, within};
use minimq_ops::output::report::{Colour, Report, warn};
use minimq_ops::output::text;
use minimq_ops::queries::answers::may_be_unsupported;
use minimq_ops::queries::diagnosis::is_lasting;
use minimq_ops::queries::progress::{GroupProgress, all_groups};
use serde_json::json;

use crate::syntax::command::{CommandSpec, Mode, Outcome, Run};
use crate::views::repeat::after_rounds;

const MAX_INTERVAL_S: u64 = 86_400;

pub(crate) const COMMANDS: &[CommandSpec] = &[CommandSpec {
    name: "startMonitoring",
    about: "Watch all consumer groups, and report those that lag or stall",
    example: "startMonitoring --interval 60 --behind 10000",
    confirmation: None,
    run: &Run::in_mode(Mode::Endless("--times"), watch),
}];

#[derive(Args)]
struct StartMonitoringArgs {
    /// Seconds between rounds
    #[arg(long, default_value = "60", value_parser = within::<u64>(1..=MAX_INTERVAL_S))]
    interval: u64,
    /// Stops after this many rounds
    #[arg(long, value_parser = rounds)]
    times: Option<u64>,
    /// The lag, in messages, at which a group counts as behind
    #[arg(long, default_value = "100000", value_parser = within::<i64>(1..=i64::MAX))]
    behind: i64,
}

/// The problems of a group, each as (kind, description).
fn problems_of(group: &GroupProgress, lag_threshold: i64) -> Vec<(&'static str, String)> {
    let mut found = Vec::new();
    let lag_text = text::count_as(group.lag_messages, "message waits", "messages wait");
    if group.lag_messages >= lag_threshold {
        found.push((
            "behind",
            format!(
                "group {} is {} behind",
                group.group,
                text::count(group.lag_messages, "message")
            ),
        ));
    }
    if group.clients.is_empty() && group.lag_messages > 0 {
        found.push((
            "no consumer",
            format!(
                "group {} has no member connected and {lag_text}",
                group.group
            ),
        ));
    }
    if !group.clients.is_empty() && group.lag_messages > 0 && group.tps == 0.0 {
        found.push((
            "standing still",
            format!(
                "group {} has {} connected, {lag_text} and none is consumed",
                group.group,
                text::count(group.clients.len(), "member")
            ),
        ));
    }
    found
}

/// Checks all groups once and prints their problems. Returns whether all brokers have answered.
async fn run_round(cx: &Context, lag_threshold: i64) -> Result<bool, Failure> {
    let masters = cx.masters(None).await?;
    let (groups, mut failures) = all_groups(cx).await?;
    // Each problem as (group, kind, description).
    let mut found: Vec<(String, &'static str, String)> = Vec::new();
    for group in &groups {
        let problems = problems_of(group, lag_threshold);
        found.extend(
            problems
                .into_iter()
                .map(|(kind, text)| (group.group.clone(), kind, text)),
        );
    }
    let subscription_mismatches = cx
        .map_concurrently(&masters, |master| {
            cx.admin.mixed_subscriptions(&master.addr)
        })
        .await;
    for (master, answer) in masters.iter().zip(subscription_mismatches) {
        let answer = match answer {
            Ok(answer) => answer,
            Err(error) if may_be_unsupported(&error) => continue,
            Err(error) => {
                failures.push(cx.reach.describe(&master.addr, &error.into()));
                continue;
            }
        };
        let groups = answer.groups.into_iter();
        for (group, members) in groups.filter(|(_, members)| is_lasting(members)) {
            let ids: Vec<String> = members.into_iter().map(|member| member.client_id).collect();
            let text = format!(
                "members of group {group} subscribe otherwise than it: {}",
                ids.join(", ")
            );
            found.push((group, "mixed subscriptions", text));
        }
    }
    let now = text::now_ms();
    for (group, kind, text) in found {
        let report =
            Report::new(json!({ "time": now, "group": group, "kind": kind, "text": text }))
                .coloured_line(
                    Colour::Yellow,
                    format!("{} [MONITOR] {text}", text::time_or_na(now)),
                );
        cx.show(&report)?;
    }
    let summary = json!({ "time": now, "kind": "round", "groups": groups.len() });
    let line = format!(
        "{} [MONITOR] {} looked at",
        text::time_or_na(now),
        text::count(groups.len(), "group")
    );
    cx.show(&Report::new(summary).line(line))?;
    failures.extend(cx.reach.take_unreached());
    for failure in &failures {
        warn(&format!("mqadmin startMonitoring: {failure}"));
    }
    Ok(failures.is_empty())
}

async fn watch(cx: &Context, args: &StartMonitoringArgs) -> Outcome {
    let lag_threshold = args.behind;
    let interval = Duration::from_secs(args.interval);
    let times = args.times;
    // An error in the first round ends the command. A later error only makes its round count as incomplete, so that
    // monitoring survives an outage.
    let mut incomplete_rounds = u64::from(!run_round(cx, lag_threshold).await?);
    let mut rounds_done = 1;
    while times.is_none_or(|times| rounds_done < times) {
        tokio::time::sleep(interval).await;
        match run_round(cx, lag_threshold).await {
            Err(output_closed @ Failure::ReaderGone) => return Err(output_closed),
            Err(failure) => {
                warn(&format!("mqadmin startMonitoring: {}", failure.describe()));
                incomplete_rounds += 1;
            }
            Ok(is_complete) => incomplete_rounds += u64::from(!is_complete),
        }
        rounds_done += 1;
    }
    Ok(after_rounds(incomplete_rounds))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_is_told_of_for_each_thing_that_is_wrong() {
        let kinds = |group: &GroupProgress| -> Vec<&str> {
            problems_of(group, 100)
                .iter()
                .map(|(kind, _)| *kind)
                .collect()
        };
        let mut group = GroupProgress {
            group: "g".to_owned(),
            ..GroupProgress::default()
        };
        assert!(kinds(&group).is_empty());
        group.lag_messages = 99;
        assert_eq!(kinds(&group), ["no consumer"]);
        group.lag_messages = 100;
        group.clients.insert("c".to_owned());
        assert_eq!(kinds(&group), ["behind", "standing still"]);
        group.tps = 1.0;
        assert_eq!(kinds(&group), ["behind"]);
    }
}
