//! Sends the changes of a plan.

use std::collections::BTreeMap;
use std::mem::discriminant;
use std::time::Duration;

use minimq_protocol::Command;
use minimq_protocol::body::{GroupsToSet, TopicsToSet};
use minimq_protocol::code::{request, response};
use minimq_protocol::header::FilterVersionRequest;
use minimq_protocol::refusal::RefusalKind;

use super::plan::{Change, Request};
use crate::context::Context;
use crate::failure::Failure;
use crate::operations::order_config;
use crate::operations::topics::changes_text;

/// A broker syncs its journal and registers once for each request, so topics and groups go in lists.
const MAX_BATCH: usize = 250;
/// For a list, and for a module that the broker's filter servers compile.
const LONG_TIMEOUT: Duration = Duration::from_secs(30);
const ROUTE_TIMEOUT: Duration = Duration::from_secs(10);
const ROUTE_POLL: Duration = Duration::from_millis(20);

#[derive(Default)]
pub(super) struct Sent<'c> {
    pub(super) done: Vec<&'c Change>,
    pub(super) failures: Vec<String>,
}

/// A set stops at its first failure, because later changes may depend on that one.
pub(super) async fn send<'c>(cx: &Context, changes: &'c [Change]) -> Sent<'c> {
    let mut by_master = BTreeMap::<_, Vec<_>>::new();
    for change in changes {
        by_master.entry(&change.master).or_default().push(change);
    }
    let mut of_name_servers = by_master.remove(&None).unwrap_or_default();
    let mut sent = Sent::default();
    for changes in by_master.values() {
        sent.send_in_order(cx, changes).await;
    }
    // An order configuration must not name queues that a set lacks.
    of_name_servers.retain(|order| {
        let is_of_topic = |change: &&&Change| change.subject == order.subject;
        by_master.values().flatten().filter(is_of_topic).count()
            == sent.done.iter().filter(is_of_topic).count()
    });
    sent.send_in_order(cx, &of_name_servers).await;
    if tokio::time::timeout(ROUTE_TIMEOUT, wait_for_routes(cx, &sent.done))
        .await
        .is_err()
    {
        cx.reach
            .warn("the name servers do not list all new topics yet".to_owned());
    }
    sent
}

/// Brokers register new topics after they have answered.
async fn wait_for_routes(cx: &Context, done: &[&Change]) {
    let new = done.iter().filter_map(|change| match &change.request {
        Request::Topic(topic) if change.is_new => Some((change.place(), &topic.topic_name)),
        _ => None,
    });
    for (set, last) in BTreeMap::from_iter(new) {
        while !cx
            .admin
            .topic_route(last)
            .await
            .is_ok_and(|route| route.each_broker().any(|(name, _)| name == set))
        {
            tokio::time::sleep(ROUTE_POLL).await;
        }
    }
}

impl<'c> Sent<'c> {
    async fn send_in_order(&mut self, cx: &Context, changes: &[&'c Change]) {
        let master = changes.first().and_then(|change| change.master.as_ref());
        let addr = master.map_or("", |master| &master.addr);
        let kinds = changes.chunk_by(|a, b| discriminant(&a.request) == discriminant(&b.request));
        for batch in kinds.flat_map(|kind| kind.chunks(MAX_BATCH)) {
            if let Some(list) = as_list(batch)
                && call(cx, addr, list).await.is_ok()
            {
                self.done.extend(batch);
                continue;
            }
            // Single requests also show which entry of a list is refused.
            for change in batch {
                if let Err(failure) = send_one(cx, addr, &change.request).await {
                    self.failures.push(format!(
                        "stopped at {} with {}: {}",
                        change.place(),
                        change.subject,
                        failure.describe()
                    ));
                    return;
                }
                self.done.push(change);
            }
        }
    }
}

fn as_list(batch: &[&Change]) -> Option<Command> {
    let mut topics = Vec::new();
    let mut groups = Vec::new();
    for change in batch {
        match &change.request {
            Request::Topic(topic) => topics.push(topic.clone()),
            Request::Group(group) => groups.push(group.clone()),
            _ => return None,
        }
    }
    Some(if groups.is_empty() {
        Command::request(request::UPDATE_AND_CREATE_TOPIC_LIST)
            .with_body(TopicsToSet { topics }.to_wire())
    } else {
        Command::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP_LIST)
            .with_body(GroupsToSet { groups }.to_wire())
    })
}

async fn send_one(cx: &Context, addr: &str, request: &Request) -> Result<(), Failure> {
    let admin = &cx.admin;
    match request {
        Request::Topic(topic) => match &topic.extras.attributes {
            Some(changes) => drop(
                admin
                    .create_topic_with(addr, topic, &changes_text(changes))
                    .await?,
            ),
            None => admin.create_topic(addr, topic).await?,
        },
        Request::OrderConfig { topic, value } => {
            order_config::store(cx, topic, value.as_deref()).await?
        }
        Request::Group(group) => admin.create_full_group(addr, group).await?,
        // The client's own functions for filters change all clusters.
        Request::Deploy {
            name,
            version,
            module,
        } => {
            let header = FilterVersionRequest {
                name,
                version: *version,
            };
            call(
                cx,
                addr,
                Command::request_with(request::DEPLOY_FILTER, &header).with_body(module.clone()),
            )
            .await?;
        }
        Request::Attach(attachment) => {
            call(
                cx,
                addr,
                Command::request(request::ATTACH_FILTER).with_body(attachment.to_wire()),
            )
            .await?
        }
        Request::CreateUser(user) => admin.create_user(addr, user).await?,
        Request::UpdateUser(user) => admin.update_user(addr, user).await?,
        Request::Policies(acl) => admin.update_acl(addr, acl).await?,
        Request::Quotas { account, changes } => {
            admin
                .update_account_quota(addr, account, &changes_text(changes))
                .await?
        }
    }
    Ok(())
}

async fn call(cx: &Context, addr: &str, request: Command) -> Result<(), Failure> {
    let admin = cx
        .admin
        .clone()
        .timeout(cx.common.timeout.unwrap_or(LONG_TIMEOUT));
    let answer = admin.raw(addr, request).await?;
    if RefusalKind::of(&answer) == Some(RefusalKind::NoSlave) {
        cx.reach.warn(format!(
            "{addr} has no slave in sync, so the change is on that broker only"
        ));
        return Ok(());
    }
    match answer.code {
        response::SUCCESS => Ok(()),
        code => Err(Failure::Refused(format!(
            "{addr} answers with code {code}: {}",
            answer.remark()
        ))),
    }
}
