//! Sends the changes that `mqadmin apply` has planned to masters and name servers.
//!
//! A plan has a separate `Change` for each set: a new topic on three sets is three changes. Without a catalog, each
//! goes to its own set's master. With a catalog, identical changes are merged into one `Step`, which goes to the
//! proposer.

use std::collections::BTreeMap;
use std::mem::discriminant;
use std::time::Duration;

use minimq_client::retry_while_compiling;
use minimq_protocol::Command;
use minimq_protocol::body::{GroupsToSet, TopicsToSet, attribute_changes_text};
use minimq_protocol::catalog::entries::Placement;
use minimq_protocol::catalog::sets::SETS_FIELD;
use minimq_protocol::code::{request, response};
use minimq_protocol::header::FilterVersionRequest;
use minimq_protocol::refusal::RefusalKind;

use super::plan::{Change, Plan, Request};
use crate::compile_notice::CompileProgress;
use crate::connection::context::Context;
use crate::failure::Failure;
use crate::operations::catalog::applied::{ChangedEntries, wait_until_applied};
use crate::operations::order_config;
use crate::queries::placements::has_placements;

/// Maximum number of topics or groups in one request. They are batched because a broker fsyncs its metadata and
/// registers with the name servers once per request.
const MAX_BATCH: usize = 250;
/// Timeout for a batch, and for a request that makes the broker's filter servers compile a module.
const LONG_TIMEOUT: Duration = Duration::from_secs(30);
const ROUTE_TIMEOUT: Duration = Duration::from_secs(10);
const ROUTE_POLL_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Default)]
pub(super) struct SendOutcome<'c> {
    pub(super) applied: Vec<&'c Change>,
    pub(super) failures: Vec<String>,
    /// The master that has made the last change.
    last_master_addr: &'c str,
}

/// One request and the changes that it applies.
struct Step<'c> {
    /// The address of the master that gets the request. Empty for the name servers.
    addr: &'c str,
    change: &'c Change,
    /// The identical changes of other sets that this request covers too.
    merged_changes: Vec<&'c Change>,
    /// The sets that get the topic's queues. Empty unless the step changes a topic through the catalog.
    sets: Vec<&'c str>,
}

impl<'c> Step<'c> {
    fn new(change: &'c Change) -> Self {
        Self {
            addr: change.master.as_ref().map_or("", |master| &master.addr),
            change,
            merged_changes: Vec::new(),
            sets: Vec::new(),
        }
    }
}

/// Groups the changes of broker sets into lists of steps, by master's address. All changes of the catalog are in the
/// proposer's list, to keep their order. But a step is sent to its `Step::addr`, which may be another master.
fn steps_by_master(plan: &Plan) -> BTreeMap<&str, Vec<Step<'_>>> {
    let mut by_master = BTreeMap::<&str, Vec<Step<'_>>>::new();
    let mut step_index_by_change = BTreeMap::new();
    for change in &plan.changes {
        let Some(master) = &change.master else {
            continue;
        };
        let topic = match &change.request {
            Request::Topic(topic) => Some(topic),
            _ => None,
        };
        // System, retry and dead-letter topics have no placements, so each set changes them itself.
        let Some(catalog) = plan
            .catalog
            .as_ref()
            .filter(|_| topic.is_none_or(|topic| has_placements(&topic.topic_name)))
        else {
            by_master
                .entry(&master.addr)
                .or_default()
                .push(Step::new(change));
            continue;
        };
        // Changes of a topic are merged only if they also have the same placement.
        let steps = by_master.entry(&catalog.proposer).or_default();
        let placement = topic.map(Placement::of);
        let index = *step_index_by_change
            .entry((&change.subject, &change.details, placement))
            .or_insert(steps.len());
        match steps.get_mut(index) {
            Some(step) => step.merged_changes.push(change),
            None => steps.push(Step::new(change)),
        }
        let set_with_topic = placement.map(|_| master.broker_name.as_str());
        steps[index].sets.extend(set_with_topic);
        // Prefer the master of a set that gets the topic, because a broker validates a topic against its own
        // configuration.
        steps[index].addr = catalog.proposer_among(steps[index].sets.iter().copied());
    }
    by_master
}

/// Sends all changes, in these phases:
///
/// 1. The changes of broker sets. Each list of steps stops at its first failure, because later steps may depend on the
///    failed one.
/// 2. With a catalog, a wait until the masters have applied those changes.
/// 3. The changes at the name servers.
/// 4. A wait until the new topics have routes.
pub(super) async fn send<'c>(cx: &Context, plan: &'c Plan) -> SendOutcome<'c> {
    let mut sent = SendOutcome::default();
    for steps in steps_by_master(plan).values() {
        sent.send_in_order(cx, steps).await;
    }
    if let Some(catalog) = plan.catalog.as_ref().filter(|_| !sent.applied.is_empty()) {
        // `ChangedEntries` is empty, so the wait does not report entries that a master has failed to apply. `apply`
        // finds such entries when it compares the cluster with the file again.
        sent.failures.extend(
            wait_until_applied(
                cx,
                &catalog.with_proposer(sent.last_master_addr),
                ChangedEntries::Kinds(&[]),
            )
            .await
            .failures,
        );
    }
    let (set_changes, mut name_server_changes): (Vec<_>, Vec<_>) = plan
        .changes
        .iter()
        .partition(|change| change.master.is_some());
    // The changes at the name servers are order configurations. They must not name queues that a set lacks, so store
    // each only if all changes of its topic have succeeded.
    name_server_changes.retain(|order_change| {
        let is_of_topic = |change: &&&Change| change.subject == order_change.subject;
        set_changes.iter().filter(is_of_topic).count()
            == sent.applied.iter().filter(is_of_topic).count()
    });
    sent.send_in_order(
        cx,
        &Vec::from_iter(name_server_changes.into_iter().map(Step::new)),
    )
    .await;
    if tokio::time::timeout(ROUTE_TIMEOUT, wait_for_routes(cx, &sent.applied))
        .await
        .is_err()
    {
        cx.reach
            .warn("the name servers do not list all new topics yet".to_owned());
    }
    sent
}

/// A broker registers a new topic only after it has answered the request that creates it.
async fn wait_for_routes(cx: &Context, applied: &[&Change]) {
    // The catalog also takes changes for a set that is down. Such a set has an empty address, and registers nothing.
    let at_running_sets = applied.iter().filter(|change| {
        change
            .master
            .as_ref()
            .is_some_and(|master| !master.addr.is_empty())
    });
    let new_topics = at_running_sets.filter_map(|change| match &change.request {
        Request::Topic(topic) if change.is_new => Some((change.target_name(), &topic.topic_name)),
        _ => None,
    });
    // Collecting into a map keeps only the last new topic of each set, which is the last to be registered.
    for (set, last_topic) in BTreeMap::from_iter(new_topics) {
        while !cx
            .admin
            .topic_route(last_topic)
            .await
            .is_ok_and(|route| route.each_broker().any(|(name, _)| name == set))
        {
            tokio::time::sleep(ROUTE_POLL_INTERVAL).await;
        }
    }
}

impl<'c> SendOutcome<'c> {
    fn record(&mut self, step: &Step<'c>) {
        self.last_master_addr = step.addr;
        self.applied.push(step.change);
        self.applied.extend(&step.merged_changes);
    }

    /// Batches adjacent steps that have the same kind of request and the same sets. Stops at the first failure.
    async fn send_in_order(&mut self, cx: &Context, steps: &[Step<'c>]) {
        let runs = steps.chunk_by(|a, b| {
            discriminant(&a.change.request) == discriminant(&b.change.request) && a.sets == b.sets
        });
        for batch in runs.flat_map(|run| run.chunks(MAX_BATCH)) {
            if let Some(list_request) = batch_request(batch)
                && call(cx, batch[0].addr, list_request).await.is_ok()
            {
                batch.iter().for_each(|step| self.record(step));
                continue;
            }
            // Fall back to single requests, which also show which entry of a batch is refused.
            for step @ Step { change, .. } in batch {
                if let Err(failure) = send_one(cx, step).await {
                    self.failures.push(format!(
                        "stopped at {} with {}: {}",
                        change.target_name(),
                        change.subject,
                        failure.describe()
                    ));
                    return;
                }
                self.record(step);
            }
        }
    }
}

/// `None` unless the steps change topics or groups.
fn batch_request(batch: &[Step<'_>]) -> Option<Command> {
    let mut topics = Vec::new();
    let mut groups = Vec::new();
    for Step { change, .. } in batch {
        match &change.request {
            Request::Topic(topic) => topics.push(topic.clone()),
            Request::Group(group) => groups.push(group.clone()),
            _ => return None,
        }
    }
    Some(if groups.is_empty() {
        let list = Command::request(request::UPDATE_AND_CREATE_TOPIC_LIST)
            .with_body(TopicsToSet { topics }.to_wire());
        match &batch.first()?.sets[..] {
            [] => list,
            sets => list.with_ext(SETS_FIELD, &sets.join(";")),
        }
    } else {
        Command::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP_LIST)
            .with_body(GroupsToSet { groups }.to_wire())
    })
}

async fn send_one(cx: &Context, step: &Step<'_>) -> Result<(), Failure> {
    let (admin, addr) = (&cx.admin, step.addr);
    match &step.change.request {
        Request::Topic(topic) if !step.sets.is_empty() => {
            admin.place_topic(addr, topic, &step.sets).await?
        }
        Request::Topic(topic) => admin.create_topic(addr, topic).await?,
        Request::OrderConfig { topic, value } => {
            order_config::store(cx, topic, value.as_deref()).await?
        }
        Request::Group(group) => admin.create_group(addr, group).await?,
        // Send a raw request, because the client's methods for filters send to the masters of all clusters.
        Request::DeployFilter {
            name,
            version,
            module,
        } => {
            let _progress = CompileProgress::start(name, module.len());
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
        Request::AttachFilter(attachment) => {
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
                .update_account_quota(addr, account, &attribute_changes_text(changes))
                .await?
        }
    }
    Ok(())
}

/// Sends a raw request, and repeats it while the broker answers that a filter module is still compiling.
async fn call(cx: &Context, addr: &str, request: Command) -> Result<(), Failure> {
    let admin = cx.slow_admin(LONG_TIMEOUT);
    let answer = retry_while_compiling(|| admin.raw(addr, request.clone())).await?;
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
