//! `mqadmin broker`.

use clap::Args;
use serde_json::json;

use super::settings::Setting;
use super::{Noun, Verb};
use crate::command::{CommandSpec, Outcome, Run};
use crate::commands::brokers::{MembersArgs, UpdateBrokerConfigArgs, get_config, update_config};
use crate::commands::overview::BROKER_COLUMNS;
use crate::commands::scaling;
use crate::context::Context;
use crate::queries::overview::{BrokerState, broker_states};
use crate::report::Report;
use crate::target::Target;

pub(super) const NOUN: Noun = Noun {
    name: "broker",
    synonyms: &["brokers", "server"],
    verbs: &[
        Verb::Alias("list", "clusterList"),
        Verb::Own(CommandSpec {
            name: "broker describe",
            about: "Show a broker's settings, its set's health, and the messages left there",
            example: "broker describe broker-a",
            danger: None,
            run: &Run::of(describe),
        }),
        Verb::Own(CommandSpec {
            name: "broker alter",
            about: "Change settings of a running broker",
            example: "broker alter broker-a --set maxMessageSize=1048576",
            danger: None,
            run: &Run::of(async |cx, args: &AlterArgs| {
                alter(cx, args.broker.target(), &args.set).await
            }),
        }),
        Verb::Own(scaling::DRAIN),
        Verb::Own(scaling::RESUME),
        Verb::Own(scaling::RETIRE),
    ],
};

#[derive(Args)]
struct BrokerArgs {
    /// The name of a set, which means its master, or host:port
    broker: String,
}

#[derive(Args)]
struct AlterArgs {
    #[command(flatten)]
    broker: BrokerArgs,
    /// KEY=VALUE; may be repeated
    #[arg(long, required = true)]
    set: Vec<Setting>,
}

impl BrokerArgs {
    fn target(&self) -> Target {
        Target {
            broker: Some(self.broker.clone()),
            cluster: None,
        }
    }
}

async fn describe(cx: &Context, args: &BrokerArgs) -> Outcome {
    let settings = get_config(
        cx,
        &MembersArgs {
            target: args.target(),
        },
    )
    .await?;
    let mut members = broker_states(cx).await?;
    members.retain(|member| member.place.broker == args.broker || member.place.addr == args.broker);
    let report = Report::new(json!({ "broker": args.broker }))
        .section("settings", settings)
        .section(
            "members",
            Report::default().columns(&members, BROKER_COLUMNS),
        )
        .lines(members.iter().filter_map(BrokerState::notice));
    Ok(match members.iter().find(|member| member.place.id == 0) {
        Some(master) => scaling::describe_set(cx, report, &master.place).await,
        None => report,
    })
}

/// Changes one key after the other. A cluster includes its slaves.
pub(super) async fn alter(cx: &Context, target: Target, settings: &[Setting]) -> Outcome {
    let mut report = Report::new(json!({}));
    for (index, Setting { key, value }) in settings.iter().enumerate() {
        let args = UpdateBrokerConfigArgs {
            target: target.clone(),
            key: key.clone(),
            value: value.clone(),
            update_all_broker: target.cluster.is_some(),
        };
        report = match update_config(cx, &args).await {
            Ok(done) => report.section(key, done),
            Err(failure) if index == 0 => return Err(failure),
            Err(failure) => report.partly(format!("{key} is not changed: {}", failure.describe())),
        };
    }
    Ok(report)
}
