//! The users of ACL 2.0, with the commands and options of the stock tool of 5.5.

use std::collections::HashSet;

use minimq_client::Error;
use minimq_protocol::body::UserInfo;
use serde_json::json;

use super::access::{list, secret, targets};
use super::internals::{chosen, parts};
use crate::columns::same;
use crate::command::{CommandSpec, Opt, Outcome, optional, required};
use crate::context::Context;
use crate::failure::Failure;
use crate::report::Report;

pub(super) const BROKER: Opt = optional('b', "brokerAddr", "The broker, name or host:port");
pub(super) const MEMBERS: Opt = optional(
    'c',
    "clusterName",
    "All brokers of this cluster, with slaves",
);
pub(super) const MASTERS: Opt = optional(
    'c',
    "clusterName",
    "All masters of this cluster [default: of all clusters]",
);
pub(super) const FROM: Opt = required('f', "fromBroker", "The broker to read, name or host:port");
pub(super) const TO: Opt = required('t', "toBroker", "The broker to change, name or host:port");
const USER: Opt = required(
    'u',
    "username",
    "The user, which clients give as their access key",
);
const TYPE: Opt = optional('t', "userType", "Normal, or Super, which may do everything");
const PASSWORD_HELP: &str = "The secret key of its clients; - reads it from standard input";

pub(crate) const COMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "createUser",
        about: "Create a user on brokers",
        example: "createUser -c DefaultCluster -u billing -p secret123",
        options: &[
            BROKER,
            MEMBERS,
            USER,
            required('p', "password", PASSWORD_HELP),
            TYPE,
        ],
        danger: None,
        run: |cx| Box::pin(create(cx)),
    },
    CommandSpec {
        name: "updateUser",
        about: "Change the password, type or status of a user",
        example: "updateUser -c DefaultCluster -u billing -s disable",
        options: &[
            BROKER,
            MEMBERS,
            USER,
            optional('p', "password", PASSWORD_HELP),
            TYPE,
            optional('s', "userStatus", "enable or disable"),
        ],
        danger: None,
        run: |cx| Box::pin(update(cx)),
    },
    CommandSpec {
        name: "deleteUser",
        about: "Remove a user and its policies from brokers",
        example: "deleteUser -c DefaultCluster -u billing",
        options: &[BROKER, MEMBERS, USER],
        danger: Some("deletes the user and its policies"),
        run: |cx| Box::pin(delete(cx)),
    },
    CommandSpec {
        name: "getUser",
        about: "Show the type and status of a user",
        example: "getUser -c DefaultCluster -u billing",
        options: &[BROKER, MASTERS, USER],
        danger: None,
        run: |cx| Box::pin(get(cx)),
    },
    CommandSpec {
        name: "listUser",
        about: "List the users of brokers, without passwords",
        example: "listUser -c DefaultCluster",
        options: &[
            BROKER,
            MASTERS,
            optional('f', "filter", "Only names that contain this"),
        ],
        danger: None,
        run: |cx| Box::pin(list_users(cx)),
    },
    CommandSpec {
        name: "copyUser",
        about: "Copy users with their passwords from one broker to another",
        example: "copyUser -f broker-a -t broker-b",
        options: &[
            FROM,
            TO,
            optional('u', "usernames", "Only these users, separated by ,"),
        ],
        danger: None,
        run: |cx| Box::pin(copy(cx)),
    },
];

/// Makes a change at the chosen masters and slaves, and names those that miss it.
pub(super) async fn change_everywhere(
    cx: &Context,
    what: &str,
    change: impl AsyncFn(&str) -> Result<(), Error>,
) -> Outcome {
    let (brokers, absent) = targets(cx).await?;
    let (done, missing) = cx.each(&brokers, |addr| change(addr)).await?;
    let addrs: Vec<&str> = done.iter().map(|(addr, ())| *addr).collect();
    let lines = addrs
        .iter()
        .map(|addr| format!("{what} to {addr} success."));
    Ok(Report::new(json!({ "brokers": addrs }))
        .lines(lines)
        .missing(missing)
        .missing(absent))
}

/// Fails if each chosen broker says that it lacks what is to be deleted. As in RocketMQ, brokers answer such a deletion with success,
/// so a misspelt name would seem to withdraw a right.
pub(super) async fn check_exists(
    cx: &Context,
    what: &str,
    exists: impl AsyncFn(&str) -> Result<bool, Error>,
) -> Result<(), Failure> {
    let (brokers, _) = targets(cx).await?;
    for addr in &brokers {
        // An account may have the right to delete without the right to look.
        if exists(addr).await.unwrap_or(true) {
            return Ok(());
        }
    }
    Err(Failure::NotFound(format!(
        "no chosen broker has {what}, so nothing is deleted"
    )))
}

/// Keeps the items that an option lists, if it is given.
pub(super) fn keep_listed<T>(
    cx: &Context,
    option: &str,
    items: &mut Vec<T>,
    name_of: fn(&T) -> &String,
) -> Result<(), Failure> {
    let Some(names) = list(cx, option) else {
        return Ok(());
    };
    items.retain(|item| names.contains(name_of(item)));
    match names
        .iter()
        .find(|name| items.iter().all(|item| name_of(item) != *name))
    {
        Some(name) => Err(Failure::NotFound(format!(
            "{} has nothing to copy for {name}",
            cx.text("fromBroker")?
        ))),
        None => Ok(()),
    }
}

/// The addresses of the two brokers of a copy.
pub(super) async fn source_and_target(cx: &Context) -> Result<(String, String), Failure> {
    let from = cx.broker_addr(cx.text("fromBroker")?).await?;
    let to = cx.broker_addr(cx.text("toBroker")?).await?;
    if from == to {
        return Err(Failure::Usage(format!(
            "-f and -t are both {from}, so a copy has no effect: give a slave by its address"
        )));
    }
    Ok((from, to))
}

/// The report of a copy, from the result for each name.
pub(super) fn copied(
    kind: &str,
    from: &str,
    to: &str,
    results: Vec<(&String, Result<(), Error>)>,
) -> Report {
    let mut names = Vec::new();
    let mut missing = Vec::new();
    for (name, result) in results {
        match result {
            Ok(()) => names.push(name),
            Err(error) => missing.push(format!("{name}: {}", Failure::from(error).describe())),
        }
    }
    let lines = names
        .iter()
        .map(|name| format!("copy {kind} of {name} from {from} to {to} success."));
    Report::new(json!({ "from": from, "to": to, "copied": names }))
        .lines(lines)
        .missing(missing)
}

fn user_of_options(cx: &Context) -> Result<UserInfo, Failure> {
    let mut user = UserInfo::default();
    user.username = cx.text("username")?.to_owned();
    user.password = cx
        .verbatim("password")
        .map(|_| secret(cx, "password"))
        .transpose()?;
    user.user_type = cx.optional("userType").map(str::to_owned);
    user.user_status = cx.optional("userStatus").map(str::to_owned);
    Ok(user)
}

async fn create(cx: &Context) -> Outcome {
    let user = user_of_options(cx)?;
    change_everywhere(cx, "create user", async |addr| {
        cx.admin.create_user(addr, &user).await
    })
    .await
}

async fn update(cx: &Context) -> Outcome {
    let user = user_of_options(cx)?;
    if user.password.is_none() && user.user_type.is_none() && user.user_status.is_none() {
        return Err(Failure::Usage(
            "say what to change: --password, --userType or --userStatus".to_owned(),
        ));
    }
    change_everywhere(cx, "update user", async |addr| {
        cx.admin.update_user(addr, &user).await
    })
    .await
}

async fn delete(cx: &Context) -> Outcome {
    let name = cx.text("username")?;
    check_exists(cx, &format!("the user {name}"), async |addr| {
        Ok(cx.admin.user(addr, name).await?.is_some())
    })
    .await?;
    change_everywhere(cx, "delete user", async |addr| {
        cx.admin.delete_user(addr, name).await
    })
    .await
}

async fn get(cx: &Context) -> Outcome {
    let name = cx.text("username")?;
    let brokers = chosen(cx).await?;
    let (done, missing) = cx.each(&brokers, |addr| cx.admin.user(addr, name)).await?;
    let users = parts(done, Option::into_iter);
    if users.is_empty() && missing.is_empty() {
        return Err(Failure::NotFound(format!(
            "there is no user {name}; `mqadmin listUser` shows the users"
        )));
    }
    Ok(table(&users).missing(missing))
}

async fn list_users(cx: &Context) -> Outcome {
    let brokers = chosen(cx).await?;
    let (done, missing) = cx
        .each(&brokers, |addr| cx.admin.users(addr, cx.optional("filter")))
        .await?;
    Ok(table(&parts(done, Vec::into_iter)).missing(missing))
}

fn table(users: &[(&str, UserInfo)]) -> Report {
    Report::default().columns(
        users,
        &[
            ("#UserName", "username", |(_, user)| same(&*user.username)),
            ("#UserType", "userType", |(_, user)| {
                same(user.user_type.as_deref().unwrap_or_default())
            }),
            ("#UserStatus", "userStatus", |(_, user)| {
                same(user.user_status.as_deref().unwrap_or_default())
            }),
            ("#Addr", "addr", |(addr, _)| same(*addr)),
        ],
    )
}

async fn copy(cx: &Context) -> Outcome {
    let (from, to) = source_and_target(cx).await?;
    let mut users = cx.admin.users_with_passwords(&from).await?;
    keep_listed(cx, "usernames", &mut users, |user| &user.username)?;
    let existing = cx.admin.users(&to, None).await?.into_iter();
    let existing: HashSet<String> = existing.map(|user| user.username).collect();
    let mut results = Vec::new();
    for user in &users {
        let result = if existing.contains(&user.username) {
            cx.admin.update_user(&to, user).await
        } else {
            cx.admin.create_user(&to, user).await
        };
        results.push((&user.username, result));
    }
    Ok(copied("user", &from, &to, results))
}
