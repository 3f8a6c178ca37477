//! `mqadmin topic purge`.

use clap::Args;
use minimq_ops::connection::context::Context;
use minimq_ops::connection::target::Target;
use minimq_ops::failure::Failure;
use minimq_ops::options::times::Moment;
use minimq_ops::output::report::Report;
use minimq_ops::output::text;
use minimq_ops::queries::disk::estimate_reclaim;
use minimq_ops::queries::effects::{count_before, waiting_for};
use minimq_ops::queries::ranking::TopicTotal;
use serde_json::json;

use crate::syntax::command::Outcome;

#[derive(Args)]
#[command(mut_arg("broker", |arg| arg.help(Target::BROKER_OR_ALL)))]
pub(crate) struct PurgeTopicArgs {
    /// The topic
    #[arg(short, long)]
    topic: String,
    /// Only the messages that were stored before this time
    #[arg(long)]
    before: Option<Moment>,
    #[command(flatten)]
    target: Target,
}

/// The brokers that `target` selects. Unless `-b` names a broker, `topic` limits them to the masters that have it.
pub(crate) async fn selected_brokers(
    cx: &Context,
    target: &Target,
    topic: Option<&str>,
) -> Result<Vec<String>, Failure> {
    let (Some(topic), None) = (topic, target.broker.as_deref()) else {
        let brokers = target.masters_or_all(cx).await?;
        if brokers.is_empty() {
            return Err(Failure::Unreached("no master is registered".to_owned()));
        }
        return Ok(brokers);
    };
    let mut masters = cx.masters(target.cluster.as_deref()).await?;
    let route = cx.admin.topic_route(topic).await?;
    masters.retain(|master| {
        route
            .each_broker()
            .any(|(name, _)| name == master.broker_name)
    });
    if masters.is_empty() {
        let why = format!(
            "none of these masters has topic {topic}: `mqadmin topic describe {topic}` shows its brokers"
        );
        return Err(if cx.reach.unreached_count() > 0 {
            Failure::Unreached(why)
        } else {
            Failure::NotFound(why)
        });
    }
    Ok(masters.into_iter().map(|master| master.addr).collect())
}

pub(crate) async fn purge(cx: &Context, args: &PurgeTopicArgs) -> Outcome {
    let topic = &args.topic;
    let before = args.before.as_ref().map(|time| time.ms);
    if before.is_some_and(|before| before < 0) {
        return Err(Failure::Usage(
            "--before is earlier than 1970: give a time such as -1h or -1d".to_owned(),
        ));
    }
    let now = text::now_ms();
    let until = before.unwrap_or(now).min(now);
    // The report suggests this command if a set is unreached. The command's time is absolute, so that a later run
    // purges no newer messages.
    cx.reach.set_retry_command(&format!(
        "topic purge {topic} --before {until}{}",
        args.target.as_option()
    ));
    let brokers = selected_brokers(cx, &args.target, Some(topic)).await?;
    // A purge frees disk space only when the log file of the newest purged message expires. To report when that is,
    // estimate that message's store time before purging.
    let totals = cx
        .map_concurrently(&brokers, |addr| TopicTotal::fetch(cx, addr, topic))
        .await;
    let newest = totals
        .iter()
        .flatten()
        .map(|total| total.last_ms)
        .filter(|ms| *ms > 0)
        .max();
    let newest_purged_ms = newest.unwrap_or(until).min(until);
    let (done, failures) = cx
        .fan_out(&brokers, |addr| cx.admin.purge_topic(addr, topic, before))
        .await?;
    let counts = done
        .iter()
        .map(|(addr, count)| json!({ "addr": addr, "messages": count }));
    let lines = done.iter().map(|(addr, count)| {
        format!(
            "{addr}: purged {} of topic {topic}",
            text::count(count, "message")
        )
    });
    let purged_brokers = Vec::from_iter(done.iter().filter(|(_, count)| *count > 0));
    let reclaim_estimates = cx
        .map_concurrently(&purged_brokers, |(addr, _)| {
            estimate_reclaim(cx, addr, newest_purged_ms)
        })
        .await;
    let latest_reclaim = reclaim_estimates
        .into_iter()
        .flatten()
        .max_by_key(|reclaim| reclaim.expires_ms);
    let json = json!({
        "topic": topic, "before": before, "brokers": Vec::from_iter(counts),
        "spaceBackAfter": latest_reclaim.as_ref().map(|reclaim| reclaim.expires_ms),
    });
    let reclaim_note = latest_reclaim.map(|reclaim| reclaim.explanation());
    let effect = match cx.dry_run {
        true => purge_effect(cx, &brokers, topic, before).await.ok(),
        false => None,
    };
    Ok(Report::new(json)
        .lines(lines)
        .lines(reclaim_note)
        .with_effect(effect)
        .with_failures(failures))
}

async fn purge_effect(
    cx: &Context,
    masters: &[String],
    topic: &str,
    before: Option<i64>,
) -> Result<String, Failure> {
    let purged = text::count(count_before(cx, masters, topic, before).await?, "message");
    Ok(match waiting_for(cx, masters, topic).await {
        Some(waiting) => {
            format!("The purge removes {purged}. It leaves {waiting}, to arrive later")
        }
        None => format!("The purge removes {purged}"),
    })
}
