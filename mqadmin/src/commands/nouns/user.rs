//! `mqadmin user`.

use clap::Args;
use serde_json::json;

use super::{Noun, Verb, optional_cluster, positional};
use crate::command::{CommandSpec, Outcome, Run};
use crate::commands::policies::{self, GetAclArgs};
use crate::commands::users::{self, CreateUserArgs, DeleteUserArgs, GetUserArgs, UpdateUserArgs};
use crate::context::Context;
use crate::report::Report;

pub(super) const NOUN: Noun = Noun {
    name: "user",
    synonyms: &["users"],
    verbs: &[
        Verb::Alias("list", "listUser"),
        Verb::Own(CommandSpec {
            name: "user describe",
            about: "Show a user's type, status and policies",
            example: "user describe billing",
            danger: None,
            run: &Run::of(async |cx, args: &Named<GetUserArgs>| describe(cx, &args.flat).await),
        }),
        Verb::Own(CommandSpec {
            name: "user create",
            about: "Create a user; createAcl gives it rights",
            example: "user create billing --password -",
            danger: None,
            run: &Run::of(async |cx, args: &Named<CreateUserArgs>| {
                create(cx, args.flat.clone()).await
            }),
        }),
        Verb::Own(CommandSpec {
            name: "user alter",
            about: "Change the password, type or status of a user",
            example: "user alter billing -s disable",
            danger: None,
            run: &Run::of(async |cx, args: &Named<UpdateUserArgs>| {
                alter(cx, args.flat.clone()).await
            }),
        }),
        Verb::Own(CommandSpec {
            name: "user delete",
            about: "Delete a user and its policies",
            example: "user delete billing",
            danger: Some("deletes the user and its policies"),
            run: &Run::of(async |cx, args: &Named<DeleteUserArgs>| {
                delete(cx, args.flat.clone()).await
            }),
        }),
    ],
};

#[derive(Args)]
#[command(mut_arg("username", positional), mut_arg("cluster", optional_cluster))]
struct Named<A: Args> {
    #[command(flatten)]
    flat: A,
}

async fn create(cx: &Context, mut args: CreateUserArgs) -> Outcome {
    args.target = args.target.or_only_cluster(cx).await?;
    users::create(cx, &args).await
}

async fn alter(cx: &Context, mut args: UpdateUserArgs) -> Outcome {
    args.target = args.target.or_only_cluster(cx).await?;
    users::update(cx, &args).await
}

async fn delete(cx: &Context, mut args: DeleteUserArgs) -> Outcome {
    args.target = args.target.or_only_cluster(cx).await?;
    users::delete(cx, &args).await
}

async fn describe(cx: &Context, args: &GetUserArgs) -> Outcome {
    let of_user = GetAclArgs {
        target: args.target.clone(),
        subject: format!("User:{}", args.username),
    };
    Ok(Report::new(json!({ "user": args.username }))
        .section("brokers", users::get(cx, args).await?)
        .section(
            "policies",
            policies::get(cx, &of_user)
                .await
                .unwrap_or_else(Report::failed),
        ))
}
