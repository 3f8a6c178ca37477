//! The verbs of `mqadmin cluster`.

use clap::Args;

use super::settings::Setting;
use super::{Noun, Verb, broker_keys, cluster_catalog};
use crate::commands::minimq::{cluster_wait, diagnosis, status};
use crate::connection::context::Context;
use crate::connection::target::Target;
use crate::syntax::command::{CommandSpec, Outcome, Run};

pub(super) const NOUN: Noun = Noun {
    name: "cluster",
    synonyms: &["clusters"],
    verbs: &[
        Verb::Stock("list", "clusterList"),
        Verb::Command(status::DESCRIBE),
        Verb::Command(diagnosis::HEALTH),
        Verb::Command(super::cluster_clients::CLIENTS),
        Verb::Command(CommandSpec {
            name: "cluster alter",
            about: "Change settings of all brokers; a catalog also applies them to new brokers",
            example: "cluster alter --set maxMessageSize=1048576",
            confirmation: None,
            run: &Run::of(alter),
        }),
        Verb::Command(cluster_wait::WAIT),
        Verb::Command(cluster_catalog::INIT),
        Verb::Command(cluster_catalog::JOIN),
        Verb::Command(cluster_catalog::STATUS),
        Verb::Command(super::cluster_fence::FENCE),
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
    broker_keys::alter_cluster(cx, &target, &args.set, &args.unset).await
}
