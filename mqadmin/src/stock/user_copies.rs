//! `copyUser` and `copyAcl`: copy users or their policies from one broker to another. A broker saves all its users
//! again for each request, so the items are sent as one batch where possible.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use clap::Args;
use minimq_client::Error;
use minimq_ops::connection::context::Context;
use minimq_ops::failure::Failure;
use minimq_ops::options::values::List;
use minimq_ops::output::report::Report;
use minimq_protocol::Command;
use minimq_protocol::body::KvTable;
use minimq_protocol::code::{request, response};
use minimq_protocol::json::{self, Flavour, ToJson};

use crate::syntax::command::Outcome;
use crate::views::replaced_acl_entries::replacement_warnings;

/// Long, because the master and then its slaves save all users before a batch is answered.
const COPY_TIMEOUT: Duration = Duration::from_secs(30);

/// Why the target broker refused an item, by the name of the user or subject.
type Refusals = BTreeMap<String, String>;

/// The two brokers of a copy.
#[derive(Args)]
pub(super) struct Direction {
    /// The source broker, name or host:port
    #[arg(short, long = "fromBroker")]
    from: String,
    /// The destination broker, name or host:port
    #[arg(short, long = "toBroker")]
    to: String,
}

pub(super) async fn copy_users(
    cx: &Context,
    direction: &Direction,
    only: Option<&List>,
) -> Outcome {
    let (from, to) = source_and_target(cx, direction).await?;
    let mut batch = Batch {
        request_code: request::COPY_USERS,
        items: cx.admin.users_with_passwords(&from).await?,
        name_of: |user| &user.username,
    };
    batch.keep_listed(only, &direction.from)?;
    let existing = cx.admin.users(&to, None).await?.into_iter();
    let existing: BTreeSet<String> = existing.map(|user| user.username).collect();
    let refusals = batch.send(cx, &to, async |user| {
        if existing.contains(&user.username) {
            cx.admin.update_user(&to, user).await
        } else {
            cx.admin.create_user(&to, user).await
        }
    });
    Ok(batch.report("user", &from, &to, &refusals.await?))
}

pub(super) async fn copy_acls(cx: &Context, direction: &Direction, only: Option<&List>) -> Outcome {
    let (from, to) = source_and_target(cx, direction).await?;
    let mut batch = Batch {
        request_code: request::COPY_ACLS,
        items: cx.admin.acls(&from, None, None).await?,
        name_of: |acl| &acl.subject,
    };
    batch.keep_listed(only, &direction.from)?;
    let target_acls_before = cx.admin.acls(&to, None, None).await;
    let refusals = batch
        .send(cx, &to, async |acl| cx.admin.update_acl(&to, acl).await)
        .await?;
    // Keep only the policies that were copied, because a refused one has replaced no entries at the target broker.
    batch
        .items
        .retain(|acl| !refusals.contains_key(&acl.subject));
    Ok(batch
        .report("acl", &from, &to, &refusals)
        .with_warnings(replacement_warnings(target_acls_before, &batch.items)))
}

async fn source_and_target(
    cx: &Context,
    direction: &Direction,
) -> Result<(String, String), Failure> {
    let from = cx.broker_addr(&direction.from).await?;
    let to = cx.broker_addr(&direction.to).await?;
    if from == to {
        return Err(Failure::Usage(format!(
            "-f and -t are both {from}, so a copy has no effect: name a broker of another set"
        )));
    }
    Ok((from, to))
}

struct Batch<T> {
    request_code: i32,
    items: Vec<T>,
    name_of: fn(&T) -> &String,
}

impl<T: ToJson> Batch<T> {
    fn keep_listed(&mut self, only: Option<&List>, from: &str) -> Result<(), Failure> {
        let Some(List(names)) = only else {
            return Ok(());
        };
        let mut unseen = BTreeSet::from_iter(names);
        self.items
            .retain(|item| unseen.remove((self.name_of)(item)));
        match unseen.first() {
            Some(name) => Err(Failure::NotFound(format!(
                "{from} has nothing to copy for {name}"
            ))),
            None => Ok(()),
        }
    }

    /// Sends the items as one batch. Falls back to `send_one` for each item in a dry run, or if the broker does not
    /// support batches.
    async fn send(
        &self,
        cx: &Context,
        to: &str,
        send_one: impl AsyncFn(&T) -> Result<(), Error>,
    ) -> Result<Refusals, Failure> {
        if !cx.dry_run
            && let Some(refusals) = self.send_batch(cx, to).await?
        {
            return Ok(refusals);
        }
        let mut refusals = Refusals::new();
        for item in &self.items {
            if let Err(error) = send_one(item).await {
                refusals.insert(
                    (self.name_of)(item).clone(),
                    Failure::from(error).describe(),
                );
            }
        }
        Ok(refusals)
    }

    /// Returns `None` if the broker does not support batches.
    async fn send_batch(&self, cx: &Context, to: &str) -> Result<Option<Refusals>, Failure> {
        let admin = cx.slow_admin(COPY_TIMEOUT);
        let body = json::encode(&self.items, Flavour::Fastjson);
        let answer = admin
            .raw(to, Command::request(self.request_code).with_body(body))
            .await?;
        match answer.code {
            response::REQUEST_CODE_NOT_SUPPORTED => Ok(None),
            response::SUCCESS => KvTable::from_json(&answer.body)
                .map(|refusals| Some(refusals.table))
                .map_err(|error| {
                    Failure::Refused(format!("the answer of {to} cannot be read: {error}"))
                }),
            code => Err(Failure::Refused(format!(
                "{to} answers the copy with code {code}: {}",
                answer.remark()
            ))),
        }
    }

    fn report(&self, kind: &str, from: &str, to: &str, refusals: &Refusals) -> Report {
        let names = self.items.iter().map(self.name_of);
        let names: Vec<_> = names.filter(|name| !refusals.contains_key(*name)).collect();
        let lines = names
            .iter()
            .map(|name| format!("copy {kind} of {name} from {from} to {to} success."));
        Report::new(serde_json::json!({ "from": from, "to": to, "copied": names }))
            .lines(lines)
            .with_failures(
                refusals
                    .iter()
                    .map(|(name, reason)| format!("{name}: {reason}")),
            )
    }
}
