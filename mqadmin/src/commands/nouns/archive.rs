//! The verbs of `mqadmin archive`.

use clap::Args;

use super::{Noun, Verb, positional};
use crate::commands::minimq::retention::{ArchivesArgs, status};
use crate::syntax::command::{CommandSpec, Run};

pub(super) const NOUN: Noun = Noun {
    name: "archive",
    synonyms: &["archives"],
    verbs: &[
        Verb::Alias("list", "archiveList"),
        Verb::Command(CommandSpec {
            name: "archive describe",
            about: "Show how far back each topic has messages, and whether archiving works",
            example: "archive describe Orders",
            confirmation: None,
            run: &Run::of(async |cx, args: &DescribeArgs| status(cx, &args.flat).await),
        }),
        Verb::Alias("verify", "archiveVerify"),
        Verb::Alias("export", "archiveExport"),
        Verb::Alias("recover", "archiveRecover"),
        Verb::Alias("adopt", "archiveAdopt"),
        Verb::Alias("orphans", "archiveOrphans"),
        Verb::Alias("clean", "archiveClean"),
    ],
};

#[derive(Args)]
#[command(mut_arg("topic", positional))]
struct DescribeArgs {
    #[command(flatten)]
    flat: ArchivesArgs,
}
