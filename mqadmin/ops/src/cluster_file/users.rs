//! Plans the `users` and `quotas` sections. Each change of a user is first applied to a scratch `Users` table. Brokers
//! use the same type, so the change is validated and normalized as at a broker.

use minimq_common::acl::{UserError, Users};
use minimq_protocol::body::{AclInfo, Attributes, PolicyEntryInfo, PolicyInfo, UserInfo};
use minimq_protocol::settings::attributes::Owner;
use serde_json::json;

use super::format::{ClusterFile, PolicyEntry, User};
use super::plan::{Plan, Request};
use super::state::SetState;
use crate::connection::context::Context;
use crate::operations::topics::prefixed_changes;
use crate::process;
use crate::queries::settings::{Settings, policy_type, settings_from_attributes, user_settings};

pub(super) fn plan(cx: &Context, plan: &mut Plan, sets: &[SetState], name: &str, entry: &User) {
    if let Some(set) = sets.iter().find(|set| !set.access.authentication_enabled) {
        return plan.add_error(
            &["users", name],
            format!("{}: {}", set.master.broker_name, UserError::switched_off()),
        );
    }
    let set_with_user = sets.iter().find(|set| set.access.users.contains_key(name));
    let password_variable = entry.password_variable.as_ref();
    let password = password_variable.and_then(|variable| process::variable(variable));
    if let Some(variable) = password_variable.filter(|_| password.is_none()) {
        cx.reach.warn(format!(
            "{variable} is not set, so user {name} keeps its password"
        ));
    }
    for set in sets {
        // A set that lacks the user copies it from a set that has it.
        let base = set_with_user
            .filter(|_| !set.access.users.contains_key(name))
            .unwrap_or(set);
        let mut user = base.access.users.get(name).cloned().unwrap_or_default();
        name.clone_into(&mut user.username);
        user.user_type = entry.user_type.clone().or(user.user_type);
        user.user_status = entry.user_status.clone().or(user.user_status);
        user.password = password.clone().or(user.password);
        if let Some(scratch_users) = plan_user(plan, set, user, password_variable) {
            plan_policies(plan, set, base, name, entry, scratch_users);
        }
    }
}

/// Plans the creation or update of a user, without policies. Returns a scratch table with only this user, or `None` if
/// the user is invalid.
fn plan_user(
    plan: &mut Plan,
    set: &SetState,
    user: UserInfo,
    password_variable: Option<&String>,
) -> Option<Users> {
    let name = &user.username;
    let before = set.access.users.get(name);
    let path = ["users", name, "passwordVariable"];
    match (before, &user.password) {
        (None, None) => plan.add_error(
            &path,
            format!(
                "a new user needs a password: set {}",
                password_variable.map_or("this key", String::as_str)
            ),
        ),
        // The broker withholds passwords from callers that are not Super users.
        (Some(before), Some(_)) if before.password.is_none() => {
            plan.add_error(&path, "only a Super user can compare passwords")
        }
        _ => {}
    }
    let mut scratch_users = Users::default();
    // `create` needs a password, so use a placeholder if it is unknown.
    let mut with_password = user.clone();
    with_password
        .password
        .get_or_insert_with(|| "unknown".to_owned());
    let by_super_user = true;
    plan.ok_or_add_error(
        &["users", name],
        scratch_users.create(&with_password, by_super_user),
    )?;
    let mut after = scratch_users.get(name).ok()??;
    let mut old_settings = before.map(user_settings);
    let mut new_settings = user_settings(&after);
    // `Users::get` omits the password. Add it only if it changes, and show placeholders for it in the diff.
    if before.is_none_or(|before| before.password != user.password) {
        after.password.clone_from(&user.password);
        if let Some(old_settings) = &mut old_settings {
            old_settings.insert("password".to_owned(), json!("(old)"));
            new_settings.insert("password".to_owned(), json!("(new)"));
        }
    }
    let request = if before.is_some() {
        Request::UpdateUser(after)
    } else {
        Request::CreateUser(after)
    };
    plan.add_change(
        Some(set),
        format!("user {name}"),
        old_settings,
        &new_settings,
        request,
    );
    Some(scratch_users)
}

/// Plans the user's policies at `set`: the file's entries merged into the policies at `base`. `base` is `set` itself,
/// or another set if `set` lacks the user.
fn plan_policies(
    plan: &mut Plan,
    set: &SetState,
    base: &SetState,
    name: &str,
    entry: &User,
    mut scratch_users: Users,
) {
    let mut acl = AclInfo::default();
    acl.subject = format!("User:{name}");
    // Validate each entry alone first, so that an error points to its line in the file.
    for (index, policy) in entry.policies.iter().enumerate() {
        acl.policies = vec![policy_info(policy)];
        plan.ok_or_add_error(
            &["users", name, "policies", &index.to_string(), "resource"],
            scratch_users.clone().merge_acl(&acl),
        );
    }
    if !plan.errors.is_empty() {
        return;
    }
    acl.policies = entry.policies.iter().map(policy_info).collect();
    // Merge the existing policies first, so that the file's entries replace those for the same resource.
    for part in base
        .access
        .acls
        .get(&acl.subject)
        .into_iter()
        .chain([&acl])
        .filter(|part| !part.policies.is_empty())
    {
        plan.ok_or_add_error(&["users", name, "policies"], scratch_users.merge_acl(part));
    }
    if let Ok(Some(after)) = scratch_users.acl(&acl.subject) {
        let before = set.access.acls.get(&acl.subject).map(policy_settings);
        plan.add_change(
            Some(set),
            format!("policies of {name}"),
            before,
            &policy_settings(&after),
            Request::Policies(after),
        );
    }
}

fn policy_info(given: &PolicyEntry) -> PolicyInfo {
    let mut entry = PolicyEntryInfo::default();
    entry.resource.clone_from(&given.resource);
    entry.actions.clone_from(&given.actions);
    entry.decision.clone_from(&given.decision);
    entry.source_ips.clone_from(&given.source_ips);
    let mut policy = PolicyInfo::default();
    policy.policy_type.clone_from(&given.policy_type);
    policy.entries.push(entry);
    policy
}

/// The policies in a form that can be diffed: one key per resource and policy type, with its rules as the value.
fn policy_settings(acl: &AclInfo) -> Settings {
    let mut rules = Attributes::new();
    for policy in &acl.policies {
        for entry in &policy.entries {
            let rule = rules
                .entry(format!("{} ({})", entry.resource, policy_type(policy)))
                .or_default();
            let extended_rule = format!(
                "{rule} {} {} {}",
                entry.decision,
                entry.actions.join("+"),
                entry.source_ips.join("+")
            );
            extended_rule.trim().clone_into(rule);
        }
    }
    settings_from_attributes(Some(&rules))
}

pub(super) fn plan_quotas(plan: &mut Plan, sets: &[SetState], file: &ClusterFile) {
    for (account, given) in &file.quotas {
        let path = ["quotas", account];
        let quotas = plan.checked_attributes(&path, Owner::Account, given);
        for set in sets {
            let before = set.access.quotas.get(account);
            let Some(changes) = prefixed_changes(before, Some(quotas.clone())) else {
                continue;
            };
            // An account must be a user, unless the broker reads accounts from `plain_acl.yml`.
            if !set.access.has_acl_file
                && !set.access.users.contains_key(account)
                && !file.users.contains_key(account)
            {
                plan.add_error(
                    &path,
                    format!(
                        "neither the file nor {} has this user",
                        set.master.broker_name
                    ),
                );
            }
            let mut after = settings_from_attributes(before);
            after.extend(settings_from_attributes(Some(&quotas)));
            let request = Request::Quotas {
                account: account.clone(),
                changes,
            };
            plan.add_change(
                Some(set),
                format!("quotas of {account}"),
                before.map(|before| settings_from_attributes(Some(before))),
                &after,
                request,
            );
        }
    }
}
