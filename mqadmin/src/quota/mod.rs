//! The verbs of `mqadmin quota`. A quota is stored as an attribute of its owner: a topic, a consumer group or a user.

pub(crate) mod usage;

use clap::{Args, ValueEnum};
use minimq_ops::connection::context::Context;
use minimq_ops::connection::reachability::Needs;
use minimq_ops::connection::target::Target;
use minimq_ops::failure::Failure;
use minimq_ops::options::values::variant;
use minimq_ops::queries::settings::{account_quotas, settings_from_attributes};
use minimq_protocol::settings::attributes::{CONSUME_RATE, LOG_BYTES, SEND_BYTES, SEND_RATE};

use super::settings::{Changes, Setting};
use super::{group, topic};
use crate::quota::usage::{UpdateAccountQuotaArgs, update_account};
use crate::settings::differences::with_value_diff;
use crate::syntax::command::{CommandSpec, Outcome, Run};
use crate::syntax::noun::{Noun, Verb, optional_cluster};

pub(crate) const NOUN: Noun = Noun {
    name: "quota",
    synonyms: &["quotas"],
    verbs: &[
        Verb::Command(usage::LIST),
        Verb::Command(CommandSpec {
            name: "quota set",
            about: "Limit the rate of a topic, group or user at each broker, or the size of a topic",
            example: "quota set user shop send.rate=1000 consume.rate=2000",
            confirmation: None,
            run: &Run::of(async |cx, args: &SetArgs| {
                change_quotas(cx, &args.owner, Changes::new(&args.limits, &[])?).await
            }),
        }),
        Verb::Command(CommandSpec {
            name: "quota unset",
            about: "Remove quotas of a topic, group or user",
            example: "quota unset topic Orders send.rate",
            confirmation: None,
            run: &Run::of(async |cx, args: &UnsetArgs| {
                change_quotas(cx, &args.owner, Changes::new(&[], &args.quotas)?).await
            }),
        }),
    ],
};

#[derive(Args)]
#[command(mut_arg("cluster", optional_cluster))]
struct Owner {
    /// topic, group or user
    #[arg(value_parser = variant::<OwnerKind>)]
    kind: OwnerKind,
    /// The name of the topic, group, user, or account in plain_acl.yml
    name: String,
    #[command(flatten)]
    target: Target,
}

#[derive(Args)]
struct SetArgs {
    #[command(flatten)]
    owner: Owner,
    /// QUOTA=N. Limits per second are send.rate and send.bytes for topics and users, and consume.rate for groups and
    /// users. log.bytes limits the size of a topic
    #[arg(required = true)]
    limits: Vec<Setting>,
}

#[derive(Args)]
struct UnsetArgs {
    #[command(flatten)]
    owner: Owner,
    /// send.rate, send.bytes, consume.rate or log.bytes
    #[arg(required = true)]
    quotas: Vec<String>,
}

#[derive(Clone, Copy, ValueEnum)]
enum OwnerKind {
    Topic,
    Group,
    /// `quota list` calls a user an account.
    #[value(alias = "account")]
    User,
}

impl OwnerKind {
    fn supported_quotas(self) -> &'static [&'static str] {
        match self {
            Self::Topic => &[SEND_RATE.key, SEND_BYTES.key, LOG_BYTES.key],
            Self::Group => &[CONSUME_RATE.key],
            Self::User => &[SEND_RATE.key, SEND_BYTES.key, CONSUME_RATE.key],
        }
    }
}

async fn change_quotas(cx: &Context, owner: &Owner, changes: Changes) -> Outcome {
    let Owner { kind, name, target } = owner;
    if let Some(key) = changes
        .keys()
        .iter()
        .find(|key| !kind.supported_quotas().contains(&key.as_str()))
    {
        return Err(Failure::Usage(format!(
            "{name} can have no quota {key}: choose {}",
            kind.supported_quotas().join(" or ")
        )));
    }
    match kind {
        OwnerKind::Topic => topic::change(cx, name, changes, target).await,
        OwnerKind::Group => {
            let result_verb = "changed";
            group::change(cx, name, changes, target, result_verb).await
        }
        OwnerKind::User => change_account(cx, name, &changes, target).await,
    }
}

async fn change_account(cx: &Context, name: &str, changes: &Changes, target: &Target) -> Outcome {
    let args = UpdateAccountQuotaArgs {
        target: target.or_only_cluster(cx).await?,
        account: name.to_owned(),
        attributes: changes.attributes()?.unwrap_or_default(),
    };
    let read_current_quotas = async |cx: &Context| {
        let brokers = args.target.settings_sources(cx, Needs::Master).await?;
        let (answers, _) = cx
            .fan_out(&brokers, |addr| account_quotas(cx, addr))
            .await?;
        Ok(Vec::from_iter(answers.iter().map(|(_, accounts)| {
            settings_from_attributes(accounts.get(name))
        })))
    };
    with_value_diff(
        cx,
        &changes.keys(),
        read_current_quotas,
        update_account(cx, &args),
    )
    .await
}
