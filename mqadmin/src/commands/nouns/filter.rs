//! The verbs of `mqadmin filter`.

use clap::Args;
use serde_json::json;

use super::{Noun, Verb};
use crate::commands::minimq::filter_deploy::{attachments_table, versions_table};
use crate::commands::minimq::{filter_deploy, filter_new, filter_servers, filter_test};
use crate::connection::context::Context;
use crate::connection::reachability::Needs;
use crate::failure::Failure;
use crate::output::report::Report;
use crate::queries::filter_deploy::{attachments, broker_error_lines, versions};
use crate::syntax::command::{CommandSpec, Outcome, Run};

pub(super) const NOUN: Noun = Noun {
    name: "filter",
    synonyms: &["filters"],
    verbs: &[
        Verb::Command(filter_servers::LIST),
        Verb::Command(filter_deploy::VERSIONS),
        Verb::Command(CommandSpec {
            name: "filter describe",
            about: "Show the versions of a deployed filter, and the groups that use it",
            example: "filter describe affordable",
            confirmation: None,
            run: &Run::of(describe),
        }),
        Verb::Command(filter_deploy::DEPLOY),
        Verb::Command(filter_deploy::ATTACH),
        Verb::Command(filter_deploy::DETACH),
        Verb::Command(filter_deploy::DELETE),
        Verb::Command(filter_new::NEW),
        Verb::Command(filter_test::TEST),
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
