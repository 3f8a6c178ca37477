//! The verbs of `mqadmin broker`.

pub(crate) mod diagnostics;
pub(crate) mod keys;
pub(crate) mod listing;

use clap::Args;
use minimq_ops::connection::context::Context;
use minimq_ops::connection::target::Target;
use minimq_ops::queries::overview::{BrokerState, broker_states};
use serde_json::json;

use super::scaling;
use super::settings::Setting;
use crate::broker::keys::KeyListing;
use crate::cluster::overview::members_table;
use crate::stock::election::{ElectMasterArgs, elect};
use crate::syntax::command::{CommandSpec, Outcome, Run};
use crate::syntax::noun::{Noun, Verb, describe_report, positional};

pub(crate) const NOUN: Noun = Noun {
    name: "broker",
    synonyms: &["brokers", "server"],
    verbs: &[
        Verb::Stock("list", "clusterList"),
        Verb::Command(CommandSpec {
            name: "broker describe",
            about: "Show a broker's settings, its set's health, and the messages left there",
            example: "broker describe broker-a",
            confirmation: None,
            run: &Run::of(describe),
        }),
        Verb::Command(CommandSpec {
            name: "broker alter",
            about: "Change local settings of a running broker",
            example: "broker alter broker-a --set maxMessageSize=1048576",
            confirmation: None,
            run: &Run::of(async |cx, args: &AlterArgs| match &args.unset[..] {
                [] => keys::alter_broker(cx, &args.broker.target(), &args.set).await,
                unset => keys::unset_at_broker(cx, &args.broker.broker, unset).await,
            }),
        }),
        Verb::Command(CommandSpec {
            name: "broker elect",
            about: "Make a slave the master of its set",
            example: "broker elect broker-a",
            confirmation: Some("changes which broker takes the messages"),
            run: &Run::of(async |cx, args: &ElectArgs| elect(cx, &args.flat).await),
        }),
        Verb::Stock("replicas", "haStatus"),
        Verb::Stock("elections", "getSyncStateSet"),
        Verb::Command(scaling::DRAIN),
        Verb::Command(scaling::RESUME),
        Verb::Command(scaling::RETIRE),
    ],
};

#[derive(Args)]
struct BrokerArgs {
    /// A set's name (for its master), a node's name, or host:port
    broker: String,
}

#[derive(Args)]
struct DescribeArgs {
    #[command(flatten)]
    broker: BrokerArgs,
    /// Lists all settings (the default in JSON)
    #[arg(long)]
    all: bool,
    /// Lists only non-default settings, and where each comes from (the default in text)
    #[arg(long, conflicts_with = "all")]
    changed: bool,
}

#[derive(Args)]
#[command(group = clap::ArgGroup::new("change").args(["set", "unset"]).required(true))]
struct AlterArgs {
    #[command(flatten)]
    broker: BrokerArgs,
    /// KEY=VALUE; may be repeated
    #[arg(long)]
    set: Vec<Setting>,
    /// Ends a change of this command, so that the cluster's or the broker's own value counts; may be repeated
    #[arg(long, value_name = "KEY")]
    unset: Vec<String>,
}

// Reuses the options of `electMaster`. The options `set` and `cluster`, which RocketMQ 5's syntax needs, still work,
// but are hidden from the help.
#[derive(Args)]
#[command(mut_arg("broker", positional))]
#[command(mut_arg("set", |arg| arg.hide(true)), mut_arg("cluster", |arg| arg.hide(true)))]
struct ElectArgs {
    #[command(flatten)]
    flat: ElectMasterArgs,
}

impl BrokerArgs {
    fn target(&self) -> Target {
        Target {
            broker: Some(self.broker.clone()),
            cluster: None,
        }
    }
}

async fn describe(cx: &Context, args: &DescribeArgs) -> Outcome {
    let listing = match args.changed || cx.writes_for_people() && !args.all {
        true => KeyListing::Changed,
        false => KeyListing::All,
    };
    let args = &args.broker;
    let (settings, origins) = keys::describe(cx, &args.target(), listing).await?;
    let mut members = broker_states(cx).await?;
    members.retain(|member| {
        member.address.broker_name == args.broker || member.address.addr == args.broker
    });
    let table = members_table(&members).lines(members.iter().filter_map(BrokerState::notice));
    let mut sections = vec![("members", table)];
    if let Some(master) = members.iter().find(|member| member.address.id == 0) {
        sections.extend(scaling::describe_set(cx, &master.address).await);
    }
    let states = members
        .iter()
        .map(|member| format!("{} {}", member.role(), member.health_label()));
    let summary = match Vec::from_iter(states).join(", ") {
        states if states.is_empty() => format!(
            "Broker {} answers, but no name server lists it.",
            args.broker
        ),
        states => format!("Broker {}: {states}.", args.broker),
    };
    Ok(describe_report(
        json!({ "broker": args.broker, "origins": origins.unwrap_or_default() }),
        summary,
        settings,
        sections,
    ))
}
