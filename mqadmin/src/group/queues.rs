//! `mqadmin group skip`, `group move` and `group mode`, which wrap flat commands.

use crate::group::queue_offset::{
    SetQueueOffsetArgs, SkipMessageArgs, run_set_queue_offset, run_skip_message,
};
use crate::stock::consume_mode::{SetConsumeModeArgs, set_mode_at};
use crate::syntax::command::{CommandSpec, Run};
use crate::syntax::noun::WithPositionalGroup;

pub(crate) const SKIP: CommandSpec = CommandSpec {
    name: "group skip",
    about: "Move a group past the one message that blocks a queue",
    example: "group skip billing -t Orders -b broker-a --queue 0 --offset 17 --dead-letter",
    confirmation: Some("moves the group past a message that it has not consumed"),
    run: &Run::of(async |cx, args: &WithPositionalGroup<SkipMessageArgs>| {
        run_skip_message(cx, &args.flat).await
    }),
};

pub(crate) const MOVE: CommandSpec = CommandSpec {
    name: "group move",
    about: "Move a group to an offset in one queue",
    example: "group move billing -t Orders -b broker-a --queue 0 --from 17 --to 20",
    confirmation: Some("moves the group: messages are consumed again or skipped"),
    run: &Run::of(async |cx, args: &WithPositionalGroup<SetQueueOffsetArgs>| {
        run_set_queue_offset(cx, &args.flat).await
    }),
};

pub(crate) const MODE: CommandSpec = CommandSpec {
    name: "group mode",
    about: "Switch a group's stock Java consumers between pull and receive (POP) mode",
    example: "group mode billing -t Orders --mode pop",
    confirmation: None,
    run: &Run::of(async |cx, args: &WithPositionalGroup<SetConsumeModeArgs>| {
        let target = args.flat.target.or_only_cluster(cx).await?;
        set_mode_at(cx, &args.flat, &target).await
    }),
};
