//! `mqadmin user grant` and `user revoke`, which edit a user's access policy. Each *entry* of the policy allows or
//! denies actions on one resource. A broker replaces all entries for a resource at once, so both verbs read the
//! entries, change their actions, and write them back.

use std::collections::BTreeSet;

use clap::Args;
use minimq_client::Error;
use minimq_common::acl::Actions;
use minimq_ops::connection::context::{BrokerAddress, Context};
use minimq_ops::connection::target::Target;
use minimq_ops::options::values::{List, WrongValue};
use minimq_ops::queries::settings::policy_type;
use minimq_protocol::body::{AclInfo, PolicyEntryInfo, PolicyInfo};

use crate::stock::users::{change_everywhere, check_exists};
use crate::syntax::command::{CommandSpec, Outcome, Run};
use crate::syntax::noun::optional_cluster;
use crate::views::replaced_acl_entries::normalized;

/// A user may also have a `Default` policy, which these verbs leave alone.
const POLICY_TYPE: &str = "Custom";
const ALL: &str = "All";

pub(crate) const GRANT: CommandSpec = CommandSpec {
    name: "user grant",
    about: "Allow or deny actions to a user, and keep its other rights",
    example: "user grant shop Pub,Sub Topic:Orders Group:shop",
    confirmation: None,
    run: &Run::of(grant),
};

pub(crate) const REVOKE: CommandSpec = CommandSpec {
    name: "user revoke",
    about: "Take back actions that were granted, and keep the others",
    example: "user revoke shop Pub Topic:Orders",
    confirmation: Some("changes what the user may do"),
    run: &Run::of(revoke),
};

type ActionNames = BTreeSet<&'static str>;

#[derive(Args)]
#[command(mut_arg("cluster", optional_cluster))]
struct RightArgs {
    /// The user
    user: String,
    /// Pub, Sub, Create, Update, Delete, Get, List or All, separated by ,
    #[arg(value_parser = parse_actions)]
    actions: ActionNames,
    /// The resources, such as Topic:Orders, Group:billing-*, Cluster:NAME or *
    #[arg(required = true)]
    resources: Vec<List>,
    /// Adds or removes a Deny entry instead of an Allow entry
    #[arg(long)]
    deny: bool,
    #[command(flatten)]
    target: Target,
}

#[derive(Args)]
struct GrantArgs {
    #[command(flatten)]
    right: RightArgs,
    /// Only for clients at these addresses or CIDR blocks, separated by ,
    #[arg(short = 'i', long = "sourceIp")]
    source_ip: Option<List>,
}

/// Yields the action of this name, every action for `All`, and nothing for an unknown name.
fn expand_action(name: &str) -> impl Iterator<Item = &'static str> {
    let is_match = move |known: &&str| {
        [*known, ALL]
            .iter()
            .any(|accepted| accepted.eq_ignore_ascii_case(name.trim()))
    };
    Actions::ALL.names().filter(is_match)
}

fn parse_actions(text: &str) -> Result<ActionNames, WrongValue> {
    match text
        .split(',')
        .find(|name| expand_action(name).next().is_none())
    {
        Some(wrong) => Err(WrongValue::new(
            wrong,
            "Pub, Sub, Create, Update, Delete, Get, List or All",
        )),
        None => Ok(text.split(',').flat_map(expand_action).collect()),
    }
}

fn actions_of(entry: &PolicyEntryInfo) -> ActionNames {
    entry
        .actions
        .iter()
        .flat_map(|name| expand_action(name))
        .collect()
}

fn collapse_actions(actions: &ActionNames) -> Vec<String> {
    if actions.len() == Actions::NAMED.len() {
        return vec![ALL.to_owned()];
    }
    let names = Actions::ALL.names().filter(|name| actions.contains(name));
    names.map(str::to_owned).collect()
}

impl RightArgs {
    fn resources(&self) -> impl Iterator<Item = &str> {
        self.resources
            .iter()
            .flat_map(|list| &list.0)
            .map(String::as_str)
    }

    fn subject(&self) -> String {
        format!("User:{}", self.user)
    }

    fn decision(&self) -> &'static str {
        if self.deny { "Deny" } else { "Allow" }
    }

    fn has_same_decision(&self, entry: &PolicyEntryInfo) -> bool {
        entry.decision.eq_ignore_ascii_case(self.decision())
    }

    fn rule_text(&self, resources: &str) -> String {
        format!(
            "{} {} on {resources}",
            self.decision(),
            collapse_actions(&self.actions).join(",")
        )
    }

    async fn fetch_entries(&self, cx: &Context, addr: &str) -> Result<Vec<PolicyEntryInfo>, Error> {
        let acl = cx
            .admin
            .acl(addr, &self.subject())
            .await?
            .unwrap_or_default();
        Ok(acl
            .policies
            .into_iter()
            .filter(|policy| policy_type(policy) == POLICY_TYPE)
            .flat_map(|policy| policy.entries)
            .collect())
    }

    /// Applies `edit` to the entries of each resource, at each broker. Entries left without actions are deleted.
    async fn edit_entries(
        &self,
        cx: &Context,
        past_tense_verb: &str,
        edit: impl Fn(&str, &mut Vec<PolicyEntryInfo>),
    ) -> Outcome {
        let target = self.target.or_only_cluster(cx).await?;
        // Ignore errors: a broker given by its address must work without a name server.
        let brokers = cx.list_brokers(None).await.unwrap_or_default();
        let change = async |addr: &str| {
            // Read from the master: a lagging slave's entries could bring back a revoked right.
            let current_entries = self
                .fetch_entries(cx, master_of(&brokers, addr).unwrap_or(addr))
                .await?;
            let (mut kept_entries, mut emptied_resources) = (Vec::new(), Vec::new());
            for resource in self.resources() {
                let mut entries =
                    Vec::from_iter(entries_for_resource(&current_entries, resource).cloned());
                edit(resource, &mut entries);
                entries.retain(|entry| !entry.actions.is_empty());
                if entries.is_empty() {
                    emptied_resources.push(resource);
                }
                kept_entries.append(&mut entries);
            }
            self.write_entries(cx, addr, kept_entries, &emptied_resources)
                .await
        };
        let report = change_everywhere(cx, &target, past_tense_verb, change).await?;
        let rule = self.rule_text(&Vec::from_iter(self.resources()).join(", "));
        Ok(report
            .without_text()
            .line(format!("user {}: {past_tense_verb} {rule}", self.user)))
    }

    async fn write_entries(
        &self,
        cx: &Context,
        addr: &str,
        entries: Vec<PolicyEntryInfo>,
        emptied_resources: &[&str],
    ) -> Result<(), Error> {
        let mut acl = AclInfo::default();
        acl.subject = self.subject();
        if !entries.is_empty() {
            let mut policy = PolicyInfo::default();
            policy.policy_type = Some(POLICY_TYPE.to_owned());
            policy.entries = entries;
            acl.policies.push(policy);
            cx.admin.update_acl(addr, &acl).await?;
        }
        for resource in emptied_resources {
            cx.admin
                .delete_acl_entry(addr, &acl.subject, POLICY_TYPE, resource)
                .await?;
        }
        Ok(())
    }

    /// A warning for each revoked action that is still allowed, because of a broader policy entry or the user's type.
    async fn still_allowed_warnings(&self, cx: &Context, addr: &str) -> Vec<String> {
        let mut warnings = Vec::new();
        for resource in self.resources() {
            for action in &self.actions {
                // Skip the warning if the check fails: brokers cannot check a resource pattern, and mqadmin's account
                // may lack the right to request the check.
                if let Ok(verdict) = cx
                    .admin
                    .check_access(addr, &self.user, action, resource, None)
                    .await
                    && verdict.allowed
                {
                    warnings.push(format!(
                        "{} may still {action} {resource}: {}",
                        self.user, verdict.rule
                    ));
                }
            }
        }
        warnings
    }
}

fn master_of<'p>(brokers: &'p [BrokerAddress], addr: &str) -> Option<&'p str> {
    let member = brokers.iter().find(|broker| broker.addr == addr)?;
    let master = brokers
        .iter()
        .find(|broker| broker.broker_name == member.broker_name && broker.id == 0)?;
    Some(&master.addr)
}

fn entries_for_resource<'e>(
    entries: &'e [PolicyEntryInfo],
    resource: &str,
) -> impl Iterator<Item = &'e PolicyEntryInfo> + use<'e> {
    let resource = normalized(resource);
    entries
        .iter()
        .filter(move |entry| normalized(&entry.resource) == resource)
}

async fn grant(cx: &Context, GrantArgs { right, source_ip }: &GrantArgs) -> Outcome {
    let addresses = source_ip.clone().unwrap_or_default().0;
    // Only entries with the same source addresses are changed. Those with the same decision (Allow or Deny) are merged
    // into one new entry. Those with the opposite decision lose the granted actions.
    let add = |resource: &str, entries: &mut Vec<PolicyEntryInfo>| {
        let mut granted = right.actions.clone();
        for entry in entries.iter_mut() {
            if BTreeSet::from_iter(&entry.source_ips) != BTreeSet::from_iter(&addresses) {
                continue;
            }
            if right.has_same_decision(entry) {
                granted.append(&mut actions_of(entry));
                entry.actions.clear();
            } else {
                entry.actions = collapse_actions(&(&actions_of(entry) - &right.actions));
            }
        }
        let mut entry = PolicyEntryInfo::default();
        entry.actions = collapse_actions(&granted);
        entry.decision = right.decision().to_owned();
        entry.resource = resource.to_owned();
        entry.source_ips.clone_from(&addresses);
        entries.push(entry);
    };
    right.edit_entries(cx, "granted", add).await
}

async fn revoke(cx: &Context, right: &RightArgs) -> Outcome {
    let target = right.target.or_only_cluster(cx).await?;
    let is_match = |entry: &PolicyEntryInfo| {
        right.has_same_decision(entry) && !actions_of(entry).is_disjoint(&right.actions)
    };
    for resource in right.resources() {
        let what = format!(
            "an entry `{}` of user {} (see `mqadmin user describe`)",
            right.rule_text(resource),
            right.user
        );
        let exists = async |addr: &str| {
            Ok(entries_for_resource(&right.fetch_entries(cx, addr).await?, resource).any(is_match))
        };
        check_exists(cx, &target, &what, exists).await?;
    }
    let remove = |_: &str, entries: &mut Vec<PolicyEntryInfo>| {
        for entry in entries.iter_mut().filter(|entry| is_match(entry)) {
            entry.actions = collapse_actions(&(&actions_of(entry) - &right.actions));
        }
    };
    let report = right.edit_entries(cx, "revoked", remove).await?;
    // After revoking an Allow, ask one of the changed brokers whether another rule still allows the actions.
    let changed_broker = report.json()["brokers"][0].as_str().map(str::to_owned);
    Ok(
        match changed_broker.filter(|_| !right.deny && !cx.dry_run) {
            Some(addr) => report.with_warnings(right.still_allowed_warnings(cx, &addr).await),
            None => report,
        },
    )
}
