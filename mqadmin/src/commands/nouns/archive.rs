//! The verbs of `mqadmin archive`.

use clap::Args;

use super::{Noun, Verb, positional};
use crate::commands::minimq::retention::{ArchivesArgs, status};
use crate::commands::minimq::{archive_files, retention};
use crate::syntax::command::{CommandSpec, Run};

pub(super) const NOUN: Noun = Noun {
    name: "archive",
    synonyms: &["archives"],
    verbs: &[
        Verb::Command(archive_files::LIST),
        Verb::Command(CommandSpec {
            name: "archive describe",
            about: "Show how far back each topic has messages, and whether archiving works",
            example: "archive describe Orders",
            confirmation: None,
            run: &Run::of(async |cx, args: &DescribeArgs| status(cx, &args.flat).await),
        }),
        Verb::Command(retention::VERIFY),
        Verb::Command(archive_files::EXPORT),
        Verb::Command(retention::RECOVER),
        Verb::Command(retention::ADOPT),
        Verb::Command(retention::ORPHANS),
        Verb::Command(retention::CLEAN),
    ],
};

#[derive(Args)]
#[command(mut_arg("topic", positional))]
struct DescribeArgs {
    #[command(flatten)]
    flat: ArchivesArgs,
}
