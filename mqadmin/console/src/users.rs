//! The web console's page of users and their rights. The brokers decide who may list them.

use std::collections::BTreeMap;

use maud::{Markup, html};
use minimq_client::RefusalKind;
use minimq_ops::failure::Failure;
use minimq_ops::failure::plain::USERS_OFF;
use minimq_ops::queries::answers::is_unsupported_request;
use minimq_ops::queries::settings::policy_type;
use minimq_protocol::body::{AclInfo, PolicyInfo, UserInfo};

use super::page::{Fields, Page, Table, badge, count, empty, matches_search, paginate};
use super::prose::with_code_spans;
use super::search_form::name_search;
use super::site::Site;

/// A user without the password, which RocketMQ brokers include in their answer.
#[derive(PartialEq, Eq)]
struct User {
    name: String,
    is_super: bool,
    is_disabled: bool,
    policies: Vec<PolicyInfo>,
}

/// A user, and the brokers that have exactly this definition of it.
struct Row<'r> {
    user: User,
    brokers: Vec<&'r str>,
}

fn with_policies(users: Vec<UserInfo>, acls: Vec<AclInfo>) -> Vec<User> {
    let mut policies = BTreeMap::from_iter(acls.into_iter().map(|acl| (acl.subject, acl.policies)));
    let users = users.into_iter().map(|user| User {
        is_super: user.user_type.as_deref() == Some("Super"),
        is_disabled: user.user_status.as_deref() == Some("disable"),
        policies: policies
            .remove(&format!("User:{}", user.username))
            .unwrap_or_default(),
        name: user.username,
    });
    users.collect()
}

/// One row for each user, or several rows if brokers define the user differently.
fn merge_answers(answers: Vec<(&str, Vec<User>)>) -> Vec<Row<'_>> {
    let mut by_name = BTreeMap::<String, Vec<Row<'_>>>::new();
    for (addr, users) in answers {
        for user in users {
            let rows = by_name.entry(user.name.clone()).or_default();
            match rows.iter_mut().find(|row| row.user == user) {
                Some(row) => row.brokers.push(addr),
                None => rows.push(Row {
                    user,
                    brokers: vec![addr],
                }),
            }
        }
    }
    by_name.into_values().flatten().collect()
}

fn rights(user: &User) -> Markup {
    html! {
        @if user.is_super { "All, as a Super user" }
        @else if user.policies.iter().all(|policy| policy.entries.is_empty()) { "None" }
        @else {
            @for policy in &user.policies {
                @for entry in &policy.entries {
                    div {
                        b { (entry.decision) } " " (entry.actions.join(", ")) " on " code { (entry.resource) }
                        @if !entry.source_ips.is_empty() { " from " (entry.source_ips.join(", ")) }
                        // A policy of type `Default` applies only if none of the user's other entries matches.
                        @if policy_type(policy) == "Default" { ", if no other rule fits" }
                    }
                }
            }
        }
    }
}

pub(super) async fn list(site: &Site, fields: &Fields) -> Result<Page, Failure> {
    let cx = &site.cx;
    let masters = cx.master_addrs().await?;
    let answers = cx.fan_out(&masters, async |addr| {
        let no_filter = None;
        let users = cx.admin.users(addr, no_filter).await?;
        Ok(with_policies(
            users,
            cx.admin.acls(addr, no_filter, no_filter).await?,
        ))
    });
    let (answers, broker_errors) = match answers.await {
        Err(Failure::Client(error))
            if is_unsupported_request(&error)
                || error.refusal_kind() == Some(RefusalKind::AccessControlOff) =>
        {
            let body = html! { p.empty { (with_code_spans(USERS_OFF)) } };
            return Ok(Page::new("/users", "Users", body));
        }
        answers => answers?,
    };
    let answered_brokers = answers.len();
    let mut rows = merge_answers(answers);
    rows.retain(|row| matches_search(&row.user.name, fields));
    let user_count = rows.chunk_by(|a, b| a.user.name == b.user.name).count();
    let search_param = "q";
    let (page_rows, page_links) = paginate(&rows, fields, "/users", &[search_param]);
    let table = Table::of(page_rows)
        .text("User", |row| &row.user.name)
        .text("Status", |row| {
            html! {
                @if row.user.is_disabled { (badge("warn", "disabled")) } @else { (badge("good", "enabled")) }
                @if row.brokers.len() < answered_brokers { " only at " (row.brokers.join(", ")) }
            }
        })
        .text("Rights", |row| rights(&row.user));
    let body = html! {
        (name_search("/users", fields, "User name", html! {}))
        p { (count(user_count as i64, "user")) }
        @if page_rows.is_empty() { (empty("No user found.")) } @else { (table) }
        (page_links)
        p.dim {
            "Change users with " code { "mqadmin user create" } ", " code { "grant" } " and " code { "revoke" } "."
        }
    };
    Ok(Page::new("/users", "Users", body).notices(broker_errors))
}
