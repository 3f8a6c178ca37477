//! Moves a group in one queue: past the message that blocks it, or to any offset.

use minimq_client::Delivery;

use crate::command::{CommandSpec, Kind, Opt, Outcome, long, required};
use crate::context::Context;
use crate::queries::one_queue::{Position, named};

const GROUP: Opt = required('g', "group", "The consumer group");
const TOPIC: Opt = required('t', "topic", "The topic");
const BROKER: Opt = required('b', "brokerName", "The broker's name or address");
const QUEUE: Opt = required('i', "queueId", "The queue");

pub(crate) const COMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "skipMessage",
        about: "Move a group past the one message that blocks a queue",
        example: "skipMessage -g billing -t Orders -b broker-a -i 0 --offset 17 --dead-letter",
        options: &[
            GROUP,
            TOPIC,
            BROKER,
            QUEUE,
            long(
                "offset",
                Kind::Required,
                "The message's offset. Nothing changes if the group is elsewhere",
            ),
            long(
                "dead-letter",
                Kind::Flag,
                "Keeps the message as a dead letter of the group",
            ),
        ],
        danger: Some("moves the group past a message that it has not consumed"),
        run: |cx| Box::pin(skip(cx)),
    },
    CommandSpec {
        name: "setQueueOffset",
        about: "Set a group's offset in one queue",
        example: "setQueueOffset -g billing -t Orders -b broker-a -i 0 --from 17 --to 20",
        options: &[
            GROUP,
            TOPIC,
            BROKER,
            QUEUE,
            long(
                "from",
                Kind::Required,
                "The group's offset now. Nothing changes if the group is elsewhere",
            ),
            long("to", Kind::Required, "The next offset that it consumes"),
        ],
        danger: Some("moves the group: messages are consumed again or skipped"),
        run: |cx| Box::pin(set(cx)),
    },
];

async fn skip(cx: &Context) -> Outcome {
    let position = Position::of(cx).await?;
    let (offset, message) = position.skipped(cx).await?;
    let (admin, group, queue) = (&cx.admin, position.group, &position.queue);
    let what = if cx.flag("dead-letter") {
        admin.move_to_dead_letters(group, queue, offset).await?;
        "Moved to the dead letters"
    } else {
        let moved = admin.move_queue_offset(group, queue, offset, offset + 1);
        moved.await?;
        "Skipped"
    };
    let message = message.as_ref();
    let report = position.report((offset, offset + 1), message.map(Delivery::id));
    Ok(report.line(format!("{what}: {}", named(message, offset))))
}

async fn set(cx: &Context) -> Outcome {
    let position = Position::of(cx).await?;
    let (from, to) = position.moved(cx)?;
    let (group, queue) = (position.group, &position.queue);
    cx.admin.move_queue_offset(group, queue, from, to).await?;
    Ok(position.report((from, to), None))
}
