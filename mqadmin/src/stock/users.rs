//! The commands for the users of RocketMQ 5's access control (ACL 2.0). Names and options match RocketMQ 5.5's mqadmin.

use clap::Args;
use minimq_client::Error;
use minimq_ops::connection::context::Context;
use minimq_ops::connection::reachability::Needs;
use minimq_ops::connection::target::Target;
use minimq_ops::failure::Failure;
use minimq_ops::failure::cause::is_denied;
use minimq_ops::operations::catalog::applied::{ApplyOutcome, ChangedEntries};
use minimq_ops::operations::catalog::change_setting;
use minimq_ops::options::values::List;
use minimq_ops::output::columns::plain_cell;
use minimq_ops::output::report::Report;
use minimq_ops::queries::replication::absent_members;
use minimq_ops::wording;
use minimq_protocol::body::UserInfo;
use minimq_protocol::catalog::setting::Kind;
use serde_json::json;

use super::acl_accounts::read_secret;
use super::user_copies::{Direction, copy_users};
use crate::broker::diagnostics::flatten_answers;
use crate::syntax::command::{CommandSpec, Outcome, Run};

pub(crate) const COMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "createUser",
        about: "Create a user on brokers",
        example: "createUser -c DefaultCluster -u billing -p secret123",
        confirmation: None,
        run: &Run::of(create),
    },
    CommandSpec {
        name: "updateUser",
        about: "Change the password, type or status of a user",
        example: "updateUser -c DefaultCluster -u billing -s disable",
        confirmation: None,
        run: &Run::of(update),
    },
    CommandSpec {
        name: "deleteUser",
        about: "Remove a user and its policies from brokers",
        example: "deleteUser -c DefaultCluster -u billing",
        confirmation: Some("deletes the user and its policies"),
        run: &Run::of(delete),
    },
    CommandSpec {
        name: "getUser",
        about: "Show the type and status of a user",
        example: "getUser -c DefaultCluster -u billing",
        confirmation: None,
        run: &Run::of(get),
    },
    CommandSpec {
        name: "listUser",
        about: "List the users of brokers, without passwords",
        example: "listUser -c DefaultCluster",
        confirmation: None,
        run: &Run::of(list_users),
    },
    CommandSpec {
        name: "copyUser",
        about: "Copy users with their passwords from one broker to another",
        example: "copyUser -f broker-a -t broker-b",
        confirmation: None,
        run: &Run::of(async |cx, args: &CopyUserArgs| {
            copy_users(cx, &args.direction, args.usernames.as_ref()).await
        }),
    },
];

#[derive(Args, Clone)]
#[command(mut_arg("cluster", |arg| arg.help(Target::WITH_SLAVES)))]
pub(crate) struct CreateUserArgs {
    #[command(flatten)]
    pub(crate) target: Target,
    /// The user, which clients give as their access key
    #[arg(short, long)]
    username: String,
    /// The user's secret key; - reads it from standard input
    #[arg(short, long)]
    password: String,
    /// Normal, or Super, which may do everything
    #[arg(short = 't', long = "userType")]
    user_type: Option<String>,
}

#[derive(Args, Clone)]
#[command(mut_arg("cluster", |arg| arg.help(Target::WITH_SLAVES)))]
pub(crate) struct UpdateUserArgs {
    #[command(flatten)]
    pub(crate) target: Target,
    /// The user, which clients give as their access key
    #[arg(short, long)]
    pub(crate) username: String,
    /// The user's secret key; - reads it from standard input
    #[arg(short, long)]
    pub(crate) password: Option<String>,
    /// Normal, or Super, which may do everything
    #[arg(short = 't', long = "userType")]
    pub(crate) user_type: Option<String>,
    /// enable or disable
    #[arg(short = 's', long = "userStatus")]
    pub(crate) user_status: Option<String>,
}

#[derive(Args, Clone)]
#[command(mut_arg("cluster", |arg| arg.help(Target::WITH_SLAVES)))]
pub(crate) struct DeleteUserArgs {
    #[command(flatten)]
    pub(crate) target: Target,
    /// The user, which clients give as their access key
    #[arg(short, long)]
    username: String,
}

#[derive(Args)]
#[command(mut_arg("cluster", |arg| arg.help("All masters of this cluster [default: of all clusters]")))]
pub(crate) struct GetUserArgs {
    #[command(flatten)]
    pub(crate) target: Target,
    /// The user, which clients give as their access key
    #[arg(short, long)]
    pub(crate) username: String,
}

#[derive(Args)]
#[command(mut_arg("cluster", |arg| arg.help("All masters of this cluster [default: of all clusters]")))]
struct ListUserArgs {
    #[command(flatten)]
    target: Target,
    /// Only names that contain this text
    #[arg(short, long)]
    filter: Option<String>,
}

#[derive(Args)]
struct CopyUserArgs {
    #[command(flatten)]
    direction: Direction,
    /// Only these users, separated by commas
    #[arg(short, long)]
    usernames: Option<List>,
}

/// Applies a change of users at the targeted brokers. Without a catalog, slaves get it too, because RocketMQ and older
/// mini-MQ releases do not replicate users. `operation` names the change in the output.
pub(crate) async fn change_everywhere(
    cx: &Context,
    target: &Target,
    operation: &str,
    change: impl AsyncFn(&str) -> Result<(), Error>,
) -> Outcome {
    let ApplyOutcome {
        brokers: addrs,
        failures,
    } = change_setting(
        cx,
        target,
        Needs::AnyMember,
        ChangedEntries::Kinds(&[Kind::User]),
        change,
    )
    .await?;
    let lines = addrs
        .iter()
        .map(|addr| wording::success_message(operation, addr));
    Ok(Report::new(json!({ "brokers": addrs }))
        .lines(lines)
        .with_failures(failures)
        .with_warnings(absent_warnings(cx, target).await))
}

/// A warning for each broker of the cluster that is down and misses the change. A catalog delivers the change later, so
/// no warning is needed with one.
async fn absent_warnings(cx: &Context, target: &Target) -> Vec<String> {
    if target.broker.is_some() || matches!(target.catalog(cx).await, Ok(Some(_))) {
        return Vec::new();
    }
    let absent = absent_members(cx, target.cluster.as_deref()).await;
    let warning = |member| {
        format!(
            "{member} was not reached, and takes its master's users when it is back. If it runs 0.1.3, repeat the \
             command then"
        )
    };
    absent.into_iter().flatten().map(warning).collect()
}

/// Fails if every targeted broker says that `what` does not exist. Call this before a deletion: as in RocketMQ, brokers
/// report success even if there is nothing to delete. An operator who misspells a name would otherwise believe that a
/// right is revoked.
pub(crate) async fn check_exists(
    cx: &Context,
    target: &Target,
    what: &str,
    exists: impl AsyncFn(&str) -> Result<bool, Error>,
) -> Result<(), Failure> {
    let brokers = target.settings_sources(cx, Needs::AnyMember).await?;
    for addr in &brokers {
        match exists(addr).await {
            Ok(false) => {}
            // The broker refused the lookup for a reason other than permissions, and would refuse the deletion too. A
            // dry run never sends the deletion, so report the refusal here.
            Err(error @ Error::Refused { .. }) if cx.dry_run && !is_denied(&error) => {
                return Err(error.into());
            }
            // Other errors do not block the deletion: an account may be allowed to delete but not to read.
            Ok(true) | Err(_) => return Ok(()),
        }
    }
    Err(Failure::NotFound(format!(
        "no chosen broker has {what}, so nothing is deleted"
    )))
}

pub(crate) async fn create(cx: &Context, args: &CreateUserArgs) -> Outcome {
    let mut user = UserInfo::default();
    user.username.clone_from(&args.username);
    user.user_type.clone_from(&args.user_type);
    user.password = Some(read_secret(&args.password)?);
    change_everywhere(cx, &args.target, "create user", async |addr| {
        cx.admin.create_user(addr, &user).await
    })
    .await
}

pub(crate) async fn update(cx: &Context, args: &UpdateUserArgs) -> Outcome {
    let mut user = UserInfo::default();
    user.username.clone_from(&args.username);
    user.user_type.clone_from(&args.user_type);
    user.user_status.clone_from(&args.user_status);
    user.password = args.password.as_deref().map(read_secret).transpose()?;
    if user.password.is_none() && user.user_type.is_none() && user.user_status.is_none() {
        return Err(Failure::Usage(
            "say what to change: --password, --userType or --userStatus".to_owned(),
        ));
    }
    change_everywhere(cx, &args.target, "update user", async |addr| {
        cx.admin.update_user(addr, &user).await
    })
    .await
}

pub(crate) async fn delete(cx: &Context, args: &DeleteUserArgs) -> Outcome {
    let name = &args.username;
    check_exists(
        cx,
        &args.target,
        &format!("the user {name}"),
        async |addr| Ok(cx.admin.user(addr, name).await?.is_some()),
    )
    .await?;
    change_everywhere(cx, &args.target, "delete user", async |addr| {
        cx.admin.delete_user(addr, name).await
    })
    .await
}

pub(crate) async fn get(cx: &Context, args: &GetUserArgs) -> Outcome {
    let name = &args.username;
    let brokers = args.target.masters_or_all(cx).await?;
    let (answers, failures) = cx
        .fan_out(&brokers, |addr| cx.admin.user(addr, name))
        .await?;
    let users = flatten_answers(answers, Option::into_iter);
    if users.is_empty() && failures.is_empty() && !brokers.is_empty() {
        return Err(Failure::NotFound(format!(
            "there is no user {name}; `mqadmin user list` shows the users"
        )));
    }
    Ok(users_table(&users).with_failures(failures))
}

async fn list_users(cx: &Context, args: &ListUserArgs) -> Outcome {
    let brokers = args.target.masters_or_all(cx).await?;
    let (answers, failures) = cx
        .fan_out(&brokers, |addr| {
            cx.admin.users(addr, args.filter.as_deref())
        })
        .await?;
    Ok(users_table(&flatten_answers(answers, Vec::into_iter)).with_failures(failures))
}

fn users_table(users: &[(&str, UserInfo)]) -> Report {
    Report::default().columns(
        users,
        &[
            ("#UserName", "username", |(_, user)| {
                plain_cell(&*user.username)
            }),
            ("#UserType", "userType", |(_, user)| {
                plain_cell(user.user_type.as_deref().unwrap_or_default())
            }),
            ("#UserStatus", "userStatus", |(_, user)| {
                plain_cell(user.user_status.as_deref().unwrap_or_default())
            }),
            ("#Addr", "addr", |(addr, _)| plain_cell(*addr)),
        ],
    )
}
