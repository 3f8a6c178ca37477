//! The verbs of `mqadmin timer`.

pub(crate) mod pending;

use clap::Args;

use crate::syntax::command::{CommandSpec, Run};
use crate::syntax::noun::{Noun, Verb, positional};
use crate::timer::pending::{TimerListArgs, TimerRecallArgs, list, recall};

pub(crate) const NOUN: Noun = Noun {
    name: "timer",
    synonyms: &["timers"],
    verbs: &[
        Verb::Command(CommandSpec {
            name: "timer list",
            about: "List a topic's pending timed messages, the earliest due first",
            example: "timer list Orders --key order-17",
            confirmation: None,
            run: &Run::of(async |cx, args: &WithPositionalTopic<TimerListArgs>| {
                list(cx, &args.flat).await
            }),
        }),
        Verb::Command(CommandSpec {
            name: "timer recall",
            about: "Cancel timed messages, so that they are never delivered",
            example: "timer recall Orders --key order-17",
            confirmation: Some("keeps the messages from ever being delivered"),
            run: &Run::of(async |cx, args: &WithPositionalTopic<TimerRecallArgs>| {
                recall(cx, &args.flat).await
            }),
        }),
    ],
};

#[derive(Args)]
#[command(mut_arg("topic", positional))]
struct WithPositionalTopic<A: Args> {
    #[command(flatten)]
    flat: A,
}
