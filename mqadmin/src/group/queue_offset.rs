//! `group skip` and `group move`, which change a consumer group's offset in one queue: past the message that
//! blocks it, or to any offset. Both work like a compare-and-set: the user states the group's current offset, and
//! nothing changes if the group has moved since.

use clap::Args;
use minimq_client::Delivery;
use minimq_ops::connection::context::Context;
use minimq_ops::failure::Failure;
use minimq_ops::operations::one_queue::{OffsetChange, Position};
use minimq_ops::options::values::integer;
use minimq_ops::output::report::Report;
use minimq_ops::queries::effects::SeekEffect;
use minimq_ops::queries::one_queue::describe_message;
use serde_json::json;

use crate::syntax::command::Outcome;

#[derive(Args)]
struct GroupInQueue {
    /// The consumer group
    #[arg(short, long)]
    group: String,
    /// The topic
    #[arg(short, long)]
    topic: String,
    /// The broker's name or address
    #[arg(short, long = "brokerName")]
    broker: String,
    /// The queue
    #[arg(short = 'i', long = "queueId", value_parser = integer::<i32>)]
    queue_id: i32,
}

#[derive(Args)]
pub(crate) struct SkipMessageArgs {
    #[command(flatten)]
    queue: GroupInQueue,
    /// The message's offset. Nothing changes unless the group is at this offset
    #[arg(long, value_parser = integer::<i64>)]
    offset: i64,
    /// Keeps the message as a dead letter of the group
    #[arg(long)]
    dead_letter: bool,
}

#[derive(Args)]
pub(crate) struct SetQueueOffsetArgs {
    #[command(flatten)]
    queue: GroupInQueue,
    /// The group's current offset. Nothing changes unless it matches
    #[arg(long, value_parser = integer::<i64>)]
    from: i64,
    /// The offset at which the group will continue
    #[arg(long, value_parser = integer::<i64>)]
    to: i64,
}

impl GroupInQueue {
    async fn position(&self, cx: &Context) -> Result<Position<'_>, Failure> {
        Position::read(cx, &self.group, &self.topic, &self.broker, self.queue_id).await
    }
}

pub(crate) async fn run_skip_message(cx: &Context, args: &SkipMessageArgs) -> Outcome {
    let position = args.queue.position(cx).await?;
    let change = position
        .plan_skip(cx, args.offset, args.dead_letter)
        .await?;
    position.apply(cx, &change).await?;
    let action = if args.dead_letter {
        "Moved to the dead letters"
    } else {
        "Skipped"
    };
    let message = describe_message(change.skipped.as_ref(), change.from);
    Ok(offset_change_report(&position, &change).line(format!("{action}: {message}")))
}

pub(crate) async fn run_set_queue_offset(cx: &Context, args: &SetQueueOffsetArgs) -> Outcome {
    let position = args.queue.position(cx).await?;
    let change = position.plan_move(args.from, args.to)?;
    position.apply(cx, &change).await?;
    let mut effect = SeekEffect::default();
    effect.add_move(change.from, change.to);
    Ok(offset_change_report(&position, &change).with_effect(effect.sentences()))
}

pub(crate) fn offset_change_report(position: &Position<'_>, change: &OffsetChange) -> Report {
    let OffsetChange { from, to, .. } = change;
    let id = change.skipped.as_ref().map(Delivery::id);
    let (group, queue) = (position.group, &position.queue);
    let json = json!({
        "group": group, "topic": queue.topic, "broker": queue.broker_name, "queueId": queue.queue_id,
        "from": from, "to": to, "online": position.has_members, "id": id,
    });
    let effect = match position.has_members {
        // In receive mode, the broker keeps the group's position, so no member has to learn the new offset.
        true if position.uses_pop => "Its members follow at once.",
        true => "Its member may take 10 s to follow.",
        false => "No member is connected.",
    };
    Report::new(json).line(format!(
        "Group {group} continues at offset {to} in queue {} of {} at {}. {effect}",
        queue.queue_id, queue.topic, queue.broker_name
    ))
}
