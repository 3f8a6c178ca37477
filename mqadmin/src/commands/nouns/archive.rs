//! The subcommands of `mqadmin archive`, which inspect and maintain the archive: the messages that brokers have copied
//! to a folder or to S3.
//!
//! Commands have the form `mqadmin NOUN VERB`. Each verb here reuses a single-word (*flat*) command:
//! `Verb::Alias("list", "archiveList")` makes `archive list` run `archiveList`. `describe` is not a plain alias,
//! because it takes the topic as a positional argument.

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
            about: "Show how far back topics reach, and whether the archive works",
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
