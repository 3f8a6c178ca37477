//! The users of ACL 2.0, with the commands and options of the stock tool of 5.5.

use minimq_client::Error;
use minimq_protocol::body::UserInfo;
use serde_json::json;

use super::access::secret;
use super::internals::{chosen, parts};
use super::user_copies::copy_users;
use crate::columns::same;
use crate::command::{CommandSpec, Opt, Outcome, optional, required};
use crate::context::Context;
use crate::failure::Failure;
use crate::queries::replication::absent_members;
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
        run: |cx| Box::pin(copy_users(cx)),
    },
];

/// Makes a change at the chosen masters and slaves, and names those that miss it. Slaves of earlier releases and of RocketMQ do
/// not get it from their master.
pub(super) async fn change_everywhere(
    cx: &Context,
    what: &str,
    change: impl AsyncFn(&str) -> Result<(), Error>,
) -> Outcome {
    let brokers = cx.brokers_and_slaves().await?;
    let (done, missing) = cx.each(&brokers, |addr| change(addr)).await?;
    let addrs: Vec<&str> = done.iter().map(|(addr, ())| *addr).collect();
    let lines = addrs
        .iter()
        .map(|addr| format!("{what} to {addr} success."));
    Ok(Report::new(json!({ "brokers": addrs }))
        .lines(lines)
        .missing(missing)
        .with_warnings(absent_warnings(cx).await))
}

async fn absent_warnings(cx: &Context) -> Vec<String> {
    if cx.optional("brokerAddr").is_some() {
        return Vec::new();
    }
    let absent = absent_members(cx, cx.optional("clusterName")).await;
    let warning = |member| {
        format!(
            "{member} was not reached, and takes its master's users when it is back. If it runs 0.1.3, repeat the command then"
        )
    };
    absent.into_iter().flatten().map(warning).collect()
}

/// Fails if each chosen broker says that it lacks what is to be deleted. As in RocketMQ, brokers answer such a deletion with success,
/// so a misspelt name would seem to withdraw a right.
pub(super) async fn check_exists(
    cx: &Context,
    what: &str,
    exists: impl AsyncFn(&str) -> Result<bool, Error>,
) -> Result<(), Failure> {
    let brokers = cx.brokers_and_slaves().await?;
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
