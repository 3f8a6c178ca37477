//! The verbs of `mqadmin standby`.

mod present;
mod resend;

use crate::backup::standby::{describe, drill, follow, forget, promote};
use crate::standby::resend::resend;
use crate::syntax::command::{CommandSpec, Mode, Run};
use crate::syntax::noun::{Noun, Verb};

pub(crate) const NOUN: Noun = Noun {
    name: "standby",
    synonyms: &["standbys"],
    verbs: &[
        Verb::Command(CommandSpec {
            name: "standby follow",
            about: "Keep a current copy of a broker set in a folder at a second site",
            example: "standby follow minimq-data/broker-a",
            confirmation: None,
            run: &Run::in_mode(Mode::Endless("--once"), follow),
        }),
        Verb::Command(CommandSpec {
            name: "standby describe",
            about: "Show the time and log offset up to which a standby has copied",
            example: "standby describe minimq-data/broker-a",
            confirmation: None,
            run: &Run::offline(describe),
        }),
        Verb::Command(CommandSpec {
            name: "standby drill",
            about: "Copy a standby into a store for a trial, without changing either site",
            example: "standby drill minimq-data/broker-a drill/broker-a",
            confirmation: None,
            run: &Run::offline(drill),
        }),
        Verb::Command(CommandSpec {
            name: "standby promote",
            about: "Fence the first site, finish copying, and turn the standby into a broker's store",
            example: "standby promote minimq-data/broker-a",
            confirmation: Some("closes the first site for all applications"),
            run: &Run::of(promote),
        }),
        Verb::Command(CommandSpec {
            name: "standby resend",
            about: "Send the messages that only a store of the lost site has to this site",
            example: "standby resend old/broker-a --from 1048576",
            confirmation: Some("sends the messages, and each run sends them again"),
            run: &Run::of(resend),
        }),
        Verb::Command(CommandSpec {
            name: "standby forget",
            about: "Tell a set that it no longer has a standby",
            example: "standby forget -b broker-a",
            confirmation: None,
            run: &Run::of(forget),
        }),
    ],
};
