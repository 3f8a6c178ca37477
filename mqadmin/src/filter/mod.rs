//! The verbs of `mqadmin filter`.

pub(crate) mod deploy;
pub(crate) mod new;
pub(crate) mod servers;
pub(crate) mod trial;

use clap::Args;
use minimq_ops::connection::context::Context;
use minimq_ops::connection::reachability::Needs;
use minimq_ops::failure::Failure;
use minimq_ops::output::report::Report;
use minimq_ops::queries::filter_deploy::{attachments, broker_error_lines, versions};
use serde_json::json;

use crate::filter::deploy::{attachments_table, versions_table};
use crate::syntax::command::{CommandSpec, Outcome, Run};
use crate::syntax::noun::{Noun, Verb};

pub(crate) const NOUN: Noun = Noun {
    name: "filter",
    synonyms: &["filters"],
    verbs: &[
        Verb::Command(servers::LIST),
        Verb::Command(deploy::VERSIONS),
        Verb::Command(CommandSpec {
            name: "filter describe",
            about: "Show the versions of a deployed filter, and the groups that use it",
            example: "filter describe affordable",
            confirmation: None,
            run: &Run::of(describe),
        }),
        Verb::Command(deploy::DEPLOY),
        Verb::Command(deploy::ATTACH),
        Verb::Command(deploy::DETACH),
        Verb::Command(deploy::DELETE),
        Verb::Command(new::NEW),
        Verb::Command(trial::TEST),
    ],
};

#[derive(Args)]
struct DescribeArgs {
    /// The filter's name
    name: String,
}

async fn describe(cx: &Context, DescribeArgs { name }: &DescribeArgs) -> Outcome {
    cx.record_all_unreached_sets(Needs::AnyMember).await?;
    let deployed = cx.admin.deployed_filters().await?;
    let (mut versions, mut attachments) = (versions(&deployed), attachments(&deployed));
    versions.retain(|row| row.version.name == *name);
    attachments.retain(|row| row.totals.attachment.name == *name);
    let all_brokers_answered = deployed.missed.is_empty();
    if versions.is_empty() && all_brokers_answered {
        return Err(Failure::NotFound(format!(
            "there is no filter {name}; `mqadmin filter versions` shows the filters"
        )));
    }
    Ok(Report::new(json!({ "filter": name }))
        .section("versions", versions_table(&versions))
        .section("attachments", attachments_table(&attachments))
        .with_failures(broker_error_lines(&deployed.missed)))
}
