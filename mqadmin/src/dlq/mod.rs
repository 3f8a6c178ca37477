//! The verbs of `mqadmin dlq`.

pub(crate) mod letters;

use minimq_ops::operations::dead_letters::DeadLetterAction;

use crate::dlq::letters::{DeadLetterListArgs, HandleArgs, list, replay_or_discard, show};
use crate::syntax::command::{CommandSpec, Run};
use crate::syntax::noun::{Noun, Verb, WithPositionalGroup};

pub(crate) const NOUN: Noun = Noun {
    name: "dlq",
    synonyms: &["dead-letters", "dead-letter", "deadletters", "deadletter"],
    verbs: &[
        Verb::Command(CommandSpec {
            name: "dlq list",
            about: "List a group's dead letters with their errors, or count those of all groups",
            example: "dlq list billing --begin -2h",
            confirmation: None,
            run: &Run::of(async |cx, args: &WithPositionalGroup<DeadLetterListArgs>| {
                list(cx, &args.flat).await
            }),
        }),
        Verb::Command(CommandSpec {
            name: "dlq show",
            about: "Show dead letters with their properties and bodies",
            example: "dlq show billing -k order-17",
            confirmation: None,
            run: &Run::of(show),
        }),
        Verb::Command(CommandSpec {
            name: "dlq replay",
            about: "Send dead letters to their group again",
            example: "dlq replay billing --all",
            confirmation: Some("delivers dead letters to the group again"),
            run: &Run::of(async |cx, args: &WithPositionalGroup<HandleArgs>| {
                replay_or_discard(cx, &args.flat, DeadLetterAction::Replay).await
            }),
        }),
        Verb::Command(CommandSpec {
            name: "dlq discard",
            about: "Take dead letters off the list without delivering them",
            example: "dlq discard billing -k order-17",
            confirmation: Some("takes dead letters off the list without delivering them"),
            run: &Run::of(async |cx, args: &WithPositionalGroup<HandleArgs>| {
                replay_or_discard(cx, &args.flat, DeadLetterAction::Discard).await
            }),
        }),
    ],
};
