//! The verbs of `mqadmin cluster`.

pub(crate) mod catalog;
pub(crate) mod clients;
pub(crate) mod config_check;
pub(crate) mod fence;
pub(crate) mod file;
pub(crate) mod health;
pub(crate) mod import_metadata;
pub(crate) mod metadata_check;
pub(crate) mod overview;
pub(crate) mod wait;

use clap::Args;
use minimq_ops::connection::context::Context;
use minimq_ops::connection::target::Target;

use super::settings::Setting;
use crate::broker::keys;
use crate::syntax::command::{CommandSpec, Outcome, Run};
use crate::syntax::noun::{Noun, Verb};

pub(crate) const NOUN: Noun = Noun {
    name: "cluster",
    synonyms: &["clusters"],
    verbs: &[
        Verb::Stock("list", "clusterList"),
        Verb::Command(overview::DESCRIBE),
        Verb::Command(health::HEALTH),
        Verb::Command(crate::cluster::clients::CLIENTS),
        Verb::Command(CommandSpec {
            name: "cluster alter",
            about: "Change settings of all brokers; a catalog also applies them to new brokers",
            example: "cluster alter --set maxMessageSize=1048576",
            confirmation: None,
            run: &Run::of(alter),
        }),
        Verb::Command(wait::WAIT),
        Verb::Command(catalog::INIT),
        Verb::Command(catalog::JOIN),
        Verb::Command(catalog::STATUS),
        Verb::Command(crate::cluster::fence::FENCE),
    ],
};

#[derive(Args)]
struct AlterArgs {
    /// The cluster; needed only if there are several
    #[arg(short, long = "clusterName", alias = "cluster")]
    cluster: Option<String>,
    /// KEY=VALUE; may be repeated
    #[arg(long, required_unless_present = "unset")]
    set: Vec<Setting>,
    /// Removes a setting from the catalog, so that each broker uses its own value; may be repeated
    #[arg(long, value_name = "KEY")]
    unset: Vec<String>,
}

async fn alter(cx: &Context, args: &AlterArgs) -> Outcome {
    let target = Target::of_cluster(args.cluster.as_deref());
    let target = target.or_only_cluster(cx).await?;
    keys::alter_cluster(cx, &target, &args.set, &args.unset).await
}
