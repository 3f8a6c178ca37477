//! The verbs of `mqadmin user`. Most wrap a flat command such as `createUser`.

pub(crate) mod rights;

use clap::Args;
use minimq_ops::connection::context::Context;
use minimq_ops::connection::reachability::Needs;
use minimq_ops::output::report::Report;
use minimq_ops::queries::settings::user_settings;
use serde_json::json;

use crate::settings::differences::with_value_diff;
use crate::stock::acl_policies::GetAclArgs;
use crate::stock::users::{CreateUserArgs, DeleteUserArgs, GetUserArgs, UpdateUserArgs};
use crate::stock::{acl_policies, users};
use crate::syntax::command::{CommandSpec, Outcome, Run};
use crate::syntax::noun::{Noun, Verb, optional_cluster, positional};

pub(crate) const NOUN: Noun = Noun {
    name: "user",
    synonyms: &["users"],
    verbs: &[
        Verb::Stock("list", "listUser"),
        Verb::Command(CommandSpec {
            name: "user describe",
            about: "Show a user's type, status and policies",
            example: "user describe billing",
            confirmation: None,
            run: &Run::of(async |cx, args: &WithPositionalUser<GetUserArgs>| {
                describe(cx, &args.flat).await
            }),
        }),
        Verb::Command(CommandSpec {
            name: "user create",
            about: "Create a user, which has no rights until `user grant`",
            example: "user create billing --password -",
            confirmation: None,
            run: &Run::of(async |cx, args: &WithPositionalUser<CreateUserArgs>| {
                create(cx, args.flat.clone()).await
            }),
        }),
        Verb::Command(CommandSpec {
            name: "user alter",
            about: "Change the password, type or status of a user",
            example: "user alter billing --status disable",
            confirmation: None,
            run: &Run::of(async |cx, args: &WithPositionalUser<UpdateUserArgs>| {
                alter(cx, args.flat.clone()).await
            }),
        }),
        Verb::Command(CommandSpec {
            name: "user delete",
            about: "Delete a user and its policies",
            example: "user delete billing",
            confirmation: Some("deletes the user and its policies"),
            run: &Run::of(async |cx, args: &WithPositionalUser<DeleteUserArgs>| {
                delete(cx, args.flat.clone()).await
            }),
        }),
        Verb::Command(rights::GRANT),
        Verb::Command(rights::REVOKE),
        Verb::Command(acl_policies::CHECK),
    ],
};

#[derive(Args)]
#[command(mut_arg("username", positional), mut_arg("cluster", optional_cluster))]
struct WithPositionalUser<A: Args> {
    #[command(flatten)]
    flat: A,
}

async fn create(cx: &Context, mut args: CreateUserArgs) -> Outcome {
    args.target = args.target.or_only_cluster(cx).await?;
    users::create(cx, &args).await
}

async fn alter(cx: &Context, mut args: UpdateUserArgs) -> Outcome {
    args.target = args.target.or_only_cluster(cx).await?;
    let settings = [
        ("userType", &args.user_type),
        ("userStatus", &args.user_status),
    ];
    let changed_keys = Vec::from_iter(
        settings
            .iter()
            .filter(|(_, value)| value.is_some())
            .map(|(key, _)| (*key).to_owned()),
    );
    let read_user_settings = async |cx: &Context| {
        let brokers = args.target.settings_sources(cx, Needs::Master).await?;
        let (answers, _failures) = cx
            .fan_out(&brokers, |addr| cx.admin.user(addr, &args.username))
            .await?;
        let users = answers.into_iter().filter_map(|(_addr, user)| user);
        Ok(Vec::from_iter(users.map(|user| user_settings(&user))))
    };
    let report = with_value_diff(
        cx,
        &changed_keys,
        read_user_settings,
        users::update(cx, &args),
    )
    .await?;
    Ok(report.lines(
        args.password
            .is_some()
            .then(|| "  password: changed".to_owned()),
    ))
}

async fn delete(cx: &Context, mut args: DeleteUserArgs) -> Outcome {
    args.target = args.target.or_only_cluster(cx).await?;
    users::delete(cx, &args).await
}

async fn describe(cx: &Context, args: &GetUserArgs) -> Outcome {
    let acl = GetAclArgs {
        target: args.target.clone(),
        subject: format!("User:{}", args.username),
    };
    Ok(Report::new(json!({ "user": args.username }))
        .section("brokers", users::get(cx, args).await?)
        .section(
            "policies",
            acl_policies::get(cx, &acl)
                .await
                .unwrap_or_else(Report::failed),
        ))
}
