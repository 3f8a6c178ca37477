//! The verbs of `mqadmin archive`.

pub(crate) mod files;
pub(crate) mod upkeep;

use clap::Args;

use crate::archive::upkeep::{ArchivesArgs, status};
use crate::syntax::command::{CommandSpec, Run};
use crate::syntax::noun::{Noun, Verb, positional};

pub(crate) const NOUN: Noun = Noun {
    name: "archive",
    synonyms: &["archives"],
    verbs: &[
        Verb::Command(files::LIST),
        Verb::Command(CommandSpec {
            name: "archive describe",
            about: "Show how far back each topic has messages, and whether archiving works",
            example: "archive describe Orders",
            confirmation: None,
            run: &Run::of(async |cx, args: &DescribeArgs| status(cx, &args.flat).await),
        }),
        Verb::Command(upkeep::VERIFY),
        Verb::Command(files::EXPORT),
        Verb::Command(upkeep::RECOVER),
        Verb::Command(upkeep::ADOPT),
        Verb::Command(upkeep::ORPHANS),
        Verb::Command(upkeep::CLEAN),
    ],
};

#[derive(Args)]
#[command(mut_arg("topic", positional))]
struct DescribeArgs {
    #[command(flatten)]
    flat: ArchivesArgs,
}
