//! `mqadmin topic search`. A key or an id is looked up in the brokers' index; any other search scans the topic.

use clap::Args;
use minimq_client::Delivery;
use minimq_client::admin::MessageLookup;
use minimq_ops::connection::context::Context;
use minimq_ops::connection::reachability::Needs;
use minimq_ops::connection::target::Target;
use minimq_ops::failure::Failure;
use minimq_ops::output::report::{OutputFormat, Report};
use minimq_ops::output::text;
use minimq_ops::queries::locate::{
    KeyMatches, KeySearch, Located, blocking_text, consumption_text, group_states,
};
use minimq_ops::queries::messages::MAX_LOOKUP_RESULTS;
use minimq_ops::queries::selection::Selection;
use minimq_protocol::message::id::OffsetId;
use minimq_protocol::report::locate::{GroupState, Stage};
use serde_json::{Value, json};

use crate::stock::message_queries::{Track, tracks};
use crate::syntax::command::{CommandSpec, Outcome, Run};
use crate::topic::find::{ScanArgs, find};
use crate::views::formats::{Charset, record_json};

const TRUNCATED_HINT: &str = "There may be more: --end shows older ones.";

pub(crate) const SEARCH: CommandSpec = CommandSpec {
    name: "topic search",
    about: "Find messages by key, id, time or content, and show their bodies",
    example: "topic search --key order-17",
    confirmation: None,
    run: &Run::of(search),
};

#[derive(Args)]
#[command(mut_arg("sql", |arg| arg.conflicts_with_all(["key", "id"])))]
#[command(mut_arg("limit", |arg| arg.conflicts_with_all(["key", "id"])))]
#[command(mut_arg("resume", |arg| arg.conflicts_with_all(["key", "id"])))]
struct SearchArgs {
    /// The topic; if omitted, --key and --id search all topics
    topic: Option<String>,
    /// Only messages with this key
    #[arg(short, long, conflicts_with = "id")]
    key: Option<String>,
    /// Only the message with this producer-assigned id; a broker-assigned id works too if you name the topic
    #[arg(short, long)]
    id: Option<String>,
    #[command(flatten)]
    scan: ScanArgs,
}

async fn search(cx: &Context, args: &SearchArgs) -> Outcome {
    let scan = &args.scan;
    let topic = args.topic.as_deref();
    let Some(key) = args.key.as_deref().or(args.id.as_deref()) else {
        let topic = topic.ok_or_else(|| {
            Failure::Usage("name a topic, or search all topics with --key or --id".to_owned())
        })?;
        return find(cx, topic, scan).await;
    };
    let selection = &Selection::new(&scan.period, &scan.content)?;
    let search_everywhere = KeySearch {
        key,
        topic,
        selection,
        max: scan.max,
    };
    let Some(topic) = topic else {
        cx.record_all_unreached_sets(Needs::AnyMember).await?;
        return Ok(locations_report(
            search_everywhere.run(cx).await?,
            selection,
        ));
    };
    cx.record_unreached_sets_of_topic(topic).await?;
    // `search_queues` looks only in the topic's queues. `search_everywhere` also finds timed messages, retries and dead
    // letters, with their locations, but not all brokers support it.
    match search_everywhere
        .run(cx)
        .await
        .ok()
        .filter(|found| !found.is_unsupported)
    {
        Some(found) if cx.writes_for_people() && args.key.is_some() => {
            Ok(locations_report(found, selection))
        }
        Some(found) => Ok(with_locations(
            search_queues(cx, args, topic, key).await?,
            found,
            cx.form,
        )),
        None => {
            let warning = "timed messages, retries and dead letters could not be searched: see `mqadmin timer list` \
                           and `mqadmin dlq list`";
            let report = search_queues(cx, args, topic, key).await?;
            Ok(report.with_warnings([warning.to_owned()]))
        }
    }
}

fn locations_report(found: KeyMatches, selection: &Selection) -> Report {
    let json = json!({
        "locations": Vec::from_iter(found.messages.iter().map(location_json)),
        "stopped": found.is_truncated.then_some("max"),
    });
    Report::new(json)
        .lines(found.messages.iter().flat_map(location_lines))
        .line(format!("{} found", found.messages.len()))
        .lines(found.is_truncated.then(|| TRUNCATED_HINT.to_owned()))
        .with_warnings(selection.take_warning())
        .with_failures(found.unsearched)
}

fn location_lines(located: &Located) -> Vec<String> {
    let Located {
        message, location, ..
    } = located;
    let tag = message.tag().map(|tag| format!(", tag {tag}"));
    let mut lines = vec![
        Charset::Utf8.decode(message.body()),
        format!("  topic {}: {}", location.topic, located.stage_text()),
        format!(
            "  stored {}{}, id {}",
            text::time(message.stored_ms()),
            tag.unwrap_or_default(),
            message.id()
        ),
    ];
    lines.extend(location.groups.iter().map(group_line));
    lines.push(String::new());
    lines
}

fn group_line(state: &GroupState) -> String {
    let offline = if state.is_online { "" } else { " (offline)" };
    let blocked = blocking_text(state)
        .map(|reason| format!("; {reason}"))
        .unwrap_or_default();
    format!(
        "  group {}{offline}: {}{blocked}",
        state.group,
        consumption_text(state.state)
    )
}

fn location_json(
    Located {
        broker,
        message,
        location,
    }: &Located,
) -> Value {
    let groups = location.groups.iter().map(|state| {
        json!({
            "group": state.group,
            "state": state.state.as_str(),
            "online": state.is_online,
            "blockingFilter": state.blocking_filter,
        })
    });
    json!({
        "topic": location.topic, "stage": location.stage.as_str(), "due": location.due_ms, "group": location.owner,
        "groups": Vec::from_iter(groups), "message": record_json(message.record(), &broker.broker_name, message.body()),
    })
}

/// Adds where each message is to the report of `search_queues`, as JSON and warnings only. The report's text and exit
/// status stay the same.
fn with_locations(report: Report, found: KeyMatches, output_format: OutputFormat) -> Report {
    let mut warnings = found.unsearched;
    warnings.retain(|warning| !report.failures().contains(warning));
    if found.is_truncated && report.json()["stopped"].is_null() {
        warnings.push(TRUNCATED_HINT.to_owned());
    }
    for located in &found.messages {
        if output_format == OutputFormat::Text && located.location.stage != Stage::Queued {
            let id = located.message.id();
            warnings.push(format!("message {id} is {}", located.stage_text()));
        }
    }
    let locations = found.messages.iter().map(location_json).collect();
    report
        .with_field("locations", locations)
        .with_warnings(warnings)
}

/// Looks up a key or an id in each broker's index of the topic.
async fn search_queues(cx: &Context, args: &SearchArgs, topic: &str, key: &str) -> Outcome {
    let scan = &args.scan;
    let selection = Selection::new(&scan.period, &scan.content)?;
    let range = scan.period.range();
    let lookup = MessageLookup {
        topic,
        key,
        max: MAX_LOOKUP_RESULTS as i32,
        begin_ms: range.begin_ms.unwrap_or(0),
        end_ms: range.end_ms.unwrap_or(i64::MAX),
    };
    let is_by_id = args.id.is_some();
    let addrs = Target::default()
        .brokers_with_topic(cx, lookup.topic)
        .await?;
    let route = cx.admin.topic_route(lookup.topic).await?;
    let (answers, failures) = cx
        .fan_out(&addrs, async |addr| {
            let mut found = cx.admin.query_at(addr, lookup, is_by_id).await?;
            if found.is_empty() && is_by_id {
                found.extend(find_by_offset_id(cx, addr, lookup).await);
            }
            Ok(found)
        })
        .await?;
    let is_truncated = answers
        .iter()
        .any(|(_, found)| found.len() >= MAX_LOOKUP_RESULTS);
    let mut found = Vec::new();
    for (addr, messages) in &answers {
        let set = route.each_broker().find(|(_, set_addr)| set_addr == addr);
        found.extend(
            messages
                .iter()
                .map(|message| (set.map_or(*addr, |(name, _)| name), message)),
        );
    }
    let searched = found.len();
    found.retain(|(_, message)| selection.matches(message));
    found.sort_by_key(|(_, message)| {
        std::cmp::Reverse((message.stored_ms(), message.queue_offset()))
    });
    let has_more = is_truncated || found.len() > scan.max;
    found.truncate(scan.max);
    let (mut messages, mut lines) = (Vec::new(), Vec::new());
    for (set, message) in &found {
        let mut value = record_json(message.record(), set, message.body());
        let with_body = true;
        lines.push(Charset::Utf8.line_with_broker(set, message, with_body));
        if is_by_id {
            match tracks(cx, message).await {
                Ok(tracks) => {
                    lines.extend(track_lines(cx, message, &tracks).await);
                    value["tracks"] = json!(tracks);
                }
                Err(error_text) => lines.push(format!("  {error_text}")),
            }
        }
        messages.push(value);
    }
    // The JSON has the same fields as that of a scan, although an index lookup cannot be resumed.
    let json = json!({
        "messages": messages,
        "searched": searched,
        "left": 0,
        "stopped": has_more.then_some("max"),
        "resume": null,
    });
    Ok(Report::new(json)
        .lines(lines)
        .line(format!("{} found", found.len()))
        .lines(has_more.then(|| TRUNCATED_HINT.to_owned()))
        .with_warnings(selection.take_warning())
        .with_failures(failures))
}

/// One line per group that says whether the group has consumed the message.
async fn track_lines(cx: &Context, message: &Delivery, tracks: &[Track]) -> Vec<String> {
    let states = if cx.writes_for_people() {
        group_states(cx, message).await
    } else {
        Vec::new()
    };
    let lines = tracks.iter().map(|track| {
        let state = states.iter().find(|state| state.group == track.group);
        let line = state.map_or_else(
            || format!("  group {}: {}", track.group, track.state),
            group_line,
        );
        match &track.error {
            Some(reason) => format!("{line}; {reason}"),
            None => line,
        }
    });
    lines.collect()
}

/// Treats `lookup.key` as an offset id, and reads that message at `addr`. The address inside the id may be outdated
/// after a failover, so the request does not go there.
async fn find_by_offset_id(
    cx: &Context,
    addr: &str,
    lookup: MessageLookup<'_>,
) -> Option<Delivery> {
    let id: OffsetId = lookup.key.parse().ok()?;
    let message = cx.admin.message_at(addr, id.physical_offset).await.ok()?;
    let is_match = message.offset_id().eq_ignore_ascii_case(lookup.key)
        && message.record().topic() == lookup.topic;
    is_match.then_some(message)
}
