//! Creates, changes and deletes topics. With a catalog, the proposer makes the change for all sets; otherwise each
//! master is asked.
//!
//! With or without a catalog, `TopicUpdate::run` takes these steps:
//!
//! 1. Read the current copies, and plan the new configuration for each set of the target.
//! 2. Check the plan's risks.
//! 3. Send the change.
//! 4. Update the topic's order configuration.

use clap::Args;
use minimq_client::Error;
use minimq_protocol::body::{Attributes, TopicConfig, attribute_changes};
use minimq_protocol::name;
use minimq_protocol::settings::limits::MAX_QUEUES;

use super::catalog::topics::{self as catalog_topics, PlacedTopic, PlannedConfigs};
use super::order_config::{self, OtherSets, WriteQueues, with_queues};
use super::risks::{Caller, Risk};
use super::shorter_time;
use super::spreading::Copies;
use super::topic_plan::TopicPlan;
use crate::connection::context::Context;
use crate::connection::target::{Target, lacks_topic};
use crate::connection::topology::CatalogView;
use crate::failure::Failure;
use crate::options::confirmation;
use crate::options::units::without_unit;
use crate::options::values::{WrongValue, integer, within};
use crate::queries::placements::read_from_catalog;
use crate::queries::topics::{has_priorities, reserve_hours};

const DEFAULT_QUEUES: i32 = 8;
/// Bits of `topicSysFlag`.
const UNIT: i32 = 1;
const HAS_UNIT_SUB: i32 = 2;

/// A change of a topic, which is also the options of `updateTopic`.
#[derive(Args, Clone, Default)]
pub struct TopicUpdate<'u> {
    #[arg(skip)]
    pub caller: Caller,
    #[arg(skip)]
    pub name: &'u str,
    /// Whether turning `order` off also removes the order configuration. RocketMQ's `mqadmin` keeps it.
    #[arg(skip)]
    pub removes_order_config: bool,
    /// Number of read queues [default: 8]
    #[arg(short, long = "readQueueNums", value_parser = within(0..=MAX_QUEUES))]
    pub read_queues: Option<i32>,
    /// Number of write queues [default: 8]
    #[arg(short, long = "writeQueueNums", value_parser = within(0..=MAX_QUEUES))]
    pub write_queues: Option<i32>,
    /// Permission: 2 write, 4 read, 6 both [default: 6]
    #[arg(short, long, value_parser = parse_permission)]
    pub perm: Option<i32>,
    /// Makes the topic ordered, with a fixed list of queues [default: false]
    #[arg(short, long)]
    pub order: Option<bool>,
    /// Sets RocketMQ's unit flag [default: false]
    #[arg(short, long)]
    pub unit: Option<bool>,
    /// Sets RocketMQ's unit subscription flag [default: false]
    #[arg(short = 's', long = "hasUnitSub")]
    pub has_unit_sub: Option<bool>,
    /// Attributes to set (+reserve.time=30d) or remove (-message.type), separated by commas
    #[arg(short, long)]
    pub attributes: Option<String>,
    /// Changes only the given settings, and keeps the others
    #[arg(long)]
    pub patch: bool,
    /// Leaves out the brokers that do not have the topic
    #[arg(long = "existing")]
    pub only_existing: bool,
}

pub fn parse_permission(text: &str) -> Result<i32, WrongValue> {
    match integer(text)? {
        allowed @ (2 | 4 | 6) => Ok(allowed),
        other => Err(WrongValue(format!(
            "is {other}, it must be 2 (write), 4 (read) or 6 (both)"
        ))),
    }
}

pub struct TopicUpdated {
    pub stored: Vec<StoredTopic>,
    pub order: Option<OrderChange>,
    pub failures: Vec<String>,
}

/// A topic as one broker has it now.
pub struct StoredTopic {
    pub addr: String,
    /// Its attributes are known only if they were changed.
    pub topic: TopicConfig,
}

pub struct OrderChange {
    pub value: String,
    /// Whether `value` replaced the whole configuration. If not, the sets that it does not name kept their entries.
    pub replaces_all: bool,
}

pub fn new_topic(name: &str) -> TopicConfig {
    TopicConfig {
        read_queue_nums: DEFAULT_QUEUES,
        write_queue_nums: DEFAULT_QUEUES,
        ..TopicConfig::new(name)
    }
}

/// The attributes of `after` that are new or different, with the `+` prefix that a request needs.
pub fn prefixed_changes(
    before: Option<&Attributes>,
    after: Option<Attributes>,
) -> Option<Attributes> {
    let changed = after?
        .into_iter()
        .filter(|(key, value)| before.and_then(|before| before.get(key)) != Some(value));
    Some(Attributes::from_iter(
        changed.map(|(key, value)| (format!("+{key}"), value)),
    ))
    .filter(|changes| !changes.is_empty())
}

impl TopicUpdate<'_> {
    pub fn applied_to(&self, mut topic: TopicConfig) -> TopicConfig {
        topic.read_queue_nums = self.read_queues.unwrap_or(topic.read_queue_nums);
        topic.write_queue_nums = self.write_queues.unwrap_or(topic.write_queue_nums);
        topic.perm = self.perm.unwrap_or(topic.perm);
        topic.order = self.order.unwrap_or(topic.order);
        for (requested, bit) in [(self.unit, UNIT), (self.has_unit_sub, HAS_UNIT_SUB)] {
            match requested {
                Some(true) => topic.topic_sys_flag |= bit,
                Some(false) => topic.topic_sys_flag &= !bit,
                None => {}
            }
        }
        topic
    }

    /// The new configuration for the master at `addr`. A patch starts from that master's copy, or else from any other.
    /// A full update starts from the defaults.
    ///
    /// The exception is a full update of a priority topic that only sets outside the target have. Such an update starts
    /// from one of their copies, because each queue is one priority, and all sets need the same number of priorities.
    fn planned(&self, copies: &Copies<TopicConfig>, addr: &str) -> Result<TopicConfig, Error> {
        let base = if self.patch {
            copies.at(addr)?.or(copies.any_copy())
        } else {
            copies
                .copy_outside_target
                .as_ref()
                .filter(|topic| has_priorities(topic))
        };
        Ok(self.based_on(base))
    }

    /// Without attributes, because those of a request are changes.
    fn based_on(&self, base: Option<&TopicConfig>) -> TopicConfig {
        self.applied_to(TopicConfig {
            attributes: None,
            ..base.cloned().unwrap_or_else(|| new_topic(self.name))
        })
    }

    /// Checks the risks as [`run`](Self::run) does, for a caller that patches the existing copies itself.
    pub async fn check_patch_risks(&self, cx: &Context, masters: &[String]) -> Result<(), Failure> {
        let copies = Copies::<TopicConfig>::read(cx, masters, self.name).await;
        let mut holders = masters.to_vec();
        holders.retain(|addr| matches!(copies.at(addr), Ok(Some(_))));
        self.check_risks_at(cx, &copies, &holders).await
    }

    async fn check_risks_at(
        &self,
        cx: &Context,
        copies: &Copies<TopicConfig>,
        masters: &[String],
    ) -> Result<(), Failure> {
        let before = |addr: &String| Some((addr.clone(), copies.at(addr).ok()??.clone()));
        let after = |addr: &String| Some((addr.clone(), self.planned(copies, addr).ok()?));
        let plan = TopicPlan {
            name: self.name,
            catalog: None,
            before: &masters.iter().filter_map(before).collect(),
            after: &masters.iter().filter_map(after).collect(),
            retention_hours: requested_reserve_hours(self.attributes.as_deref()),
        };
        plan.handle_risks(cx, self.caller).await
    }

    pub async fn run(&self, cx: &Context, target: &Target) -> Result<TopicUpdated, Failure> {
        let update = TopicUpdate {
            attributes: self
                .attributes
                .as_deref()
                .map(changes_without_units)
                .transpose()?,
            ..*self
        };
        // `None` without a catalog, or for a kind of topic that has no placements.
        match PlacedTopic::read(cx, target, self.name).await? {
            Some(before) => update.run_in_catalog(cx, target, &before).await,
            None => update.run_at_each_master(cx, target).await,
        }
    }

    async fn run_in_catalog(
        &self,
        cx: &Context,
        target: &Target,
        before: &PlacedTopic,
    ) -> Result<TopicUpdated, Failure> {
        let (name, attributes) = (self.name, self.attributes.as_deref());
        let mut planned = self.planned_in_catalog(before)?;
        refuse_unlimited_retention(attributes, before.configs_by_set.values())?;
        let adds_sets = !before.configs_by_set.is_empty()
            && planned
                .keys()
                .any(|set| !before.configs_by_set.contains_key(set));
        let step = self.plan_order_step(cx, adds_sets).await?;
        // Attributes apply to all sets, even if `-b` names a single broker. So check the retention at every set that
        // has the topic.
        let holders = before.masters_of(before.configs_by_set.keys());
        let is_set_down = holders.len() < before.configs_by_set.len();
        self.confirm_shorter_retention(cx, &holders, is_set_down)
            .await?;
        let plan = TopicPlan {
            name,
            catalog: Some(&before.catalog),
            before: &before.configs_by_set,
            after: &planned,
            retention_hours: requested_reserve_hours(attributes),
        };
        plan.handle_risks(cx, self.caller).await?;
        self.check_unread_queues(cx, &before.masters_of(planned.keys()))
            .await?;
        let changes = attributes
            .map(attribute_changes)
            .transpose()
            .map_err(Failure::Usage)?;
        let applied = before
            .apply_placements(cx, &mut planned, changes.as_ref())
            .await?;
        let attributes = match attributes {
            Some(_) => before.fetch_attributes(cx, name).await,
            None => None,
        };
        // The whole order configuration is replaced only if the command targets the cluster and nothing has failed.
        // Otherwise the unchanged sets keep their entries.
        let replaces_all = target.broker.is_none() && applied.failures.is_empty();
        // `stored` omits the sets that are down.
        let stored = planned
            .iter()
            .filter_map(|(set, topic)| Some((before.master_of(set)?, topic)))
            .filter(|(addr, _)| applied.brokers.contains(addr))
            .map(|(addr, topic)| StoredTopic {
                addr: addr.clone(),
                topic: TopicConfig {
                    attributes: attributes.clone(),
                    ..topic.clone()
                },
            });
        let mut done = TopicUpdated {
            stored: stored.collect(),
            order: None,
            failures: applied.failures,
        };
        done.change_order(cx, name, step, before.write_queues(&planned), replaces_all)
            .await;
        Ok(done)
    }

    /// The new configuration for each set of the target, by the same rules as `planned`.
    fn planned_in_catalog(&self, before: &PlacedTopic) -> Result<PlannedConfigs, Failure> {
        // A patch needs the current settings, so it fails if the account may not read them.
        if let Some(denial) = before.denial.as_ref().filter(|_| self.patch) {
            return Err(denial.clone().into());
        }
        let any_copy = before.configs_by_set.values().next();
        let sets = before
            .sets()
            .filter(|(_, set_copy)| set_copy.is_some() || !self.only_existing);
        let planned = PlannedConfigs::from_iter(sets.map(|(set, set_copy)| {
            let base = if self.patch {
                set_copy.or(any_copy)
            } else {
                any_copy.filter(|topic| {
                    has_priorities(topic) && before.sets().all(|(_, set_copy)| set_copy.is_none())
                })
            };
            (set.to_owned(), self.based_on(base))
        }));
        if planned.is_empty() && self.only_existing {
            return Err(lacks_topic(self.name));
        }
        Ok(planned)
    }

    /// If no group has read the topic yet, refuses to remove read queues that hold messages. Brokers would allow that,
    /// because they check only the lag of existing groups.
    async fn check_unread_queues(&self, cx: &Context, masters: &[String]) -> Result<(), Failure> {
        if self.patch && self.read_queues.is_none() {
            return Ok(());
        }
        let name = self.name;
        let Ok(route) = cx.admin.topic_route(name).await else {
            return Ok(());
        };
        let is_in_target = |broker: &str| {
            route.data.broker_datas.iter().any(|set| {
                set.broker_name == broker
                    && set.broker_addrs.values().any(|addr| masters.contains(addr))
            })
        };
        let removed_queues: Vec<_> = route
            .readable
            .iter()
            .filter(|queue| {
                queue.queue_id >= self.read_queues.unwrap_or(DEFAULT_QUEUES)
                    && is_in_target(&queue.broker_name)
            })
            .collect();
        if removed_queues.is_empty() || !cx.admin.groups_of_topic(name).await?.is_empty() {
            return Ok(());
        }
        for queue in removed_queues {
            if cx.admin.min_offset(queue).await? < cx.admin.max_offset(queue).await? {
                return Err(Failure::Refused(format!(
                    "queue {} of {name} at {} holds messages that no group has read: lower writeQueueNums first, and \
                     readQueueNums when they are consumed, with `mqadmin topic alter --set`. `mqadmin topic purge` \
                     gives them up",
                    queue.queue_id, queue.broker_name
                )));
            }
        }
        Ok(())
    }

    async fn confirm_shorter_retention(
        &self,
        cx: &Context,
        masters: &[String],
        is_set_down: bool,
    ) -> Result<(), Failure> {
        let Some(changes) = self
            .attributes
            .as_deref()
            .filter(|changes| changes.contains("reserve.time"))
        else {
            return Ok(());
        };
        // The web console has already asked in the browser, and its terminal may be unattended.
        if self.caller == Caller::Console {
            return Ok(());
        }
        if is_set_down && confirmation::should_ask(&cx.common) {
            return confirmation::ask(
                "A shorter time removes messages, and a set that is down cannot tell how many",
            );
        }
        shorter_time::confirm(cx, masters, |addr| {
            cx.admin.preview_attributes(addr, self.name, changes)
        })
        .await
    }

    /// Decides what to do with the order configuration; `None` leaves it alone. `adds_sets` means that an existing
    /// topic is extended to further sets. If the name servers would refuse the step, this fails now, before the topic
    /// is changed.
    async fn plan_order_step(
        &self,
        cx: &Context,
        adds_sets: bool,
    ) -> Result<Option<OrderStep>, Failure> {
        let step = match self.order {
            Some(true) => OrderStep::Set,
            Some(false) if self.removes_order_config => OrderStep::Remove,
            Some(false) => OrderStep::Report,
            // If the topic remains ordered, its order configuration must be changed to the new queues.
            None if self.patch && (self.write_queues.is_some() || adds_sets) => OrderStep::Set,
            None => return Ok(None),
        };
        // A topic without an order configuration gets one only if `order` is set to true.
        if self.order != Some(true) && cx.admin.order_config(self.name).await?.is_none() {
            return Ok(None);
        }
        if step != OrderStep::Report {
            cx.admin.check_name_server_access().await?;
        }
        if step == OrderStep::Remove {
            cx.reach
                .warn(format!("topic {}: {}", self.name, Risk::NoOrderConfig));
        }
        Ok(Some(step))
    }

    async fn run_at_each_master(
        &self,
        cx: &Context,
        target: &Target,
    ) -> Result<TopicUpdated, Failure> {
        let (name, patch, changes) = (self.name, self.patch, self.attributes.as_deref());
        let mut brokers = target.masters(cx).await?;
        if self.only_existing {
            let route = cx.admin.topic_route(name).await?.data;
            let holders = || route.broker_datas.iter();
            brokers
                .retain(|addr| holders().any(|set| set.broker_addrs.values().any(|a| a == addr)));
            if brokers.is_empty() {
                return Err(lacks_topic(self.name));
            }
        }
        let copies = &Copies::<TopicConfig>::read(cx, &brokers, name).await;
        refuse_unlimited_retention(
            changes,
            brokers.iter().filter_map(|addr| copies.at(addr).ok()?),
        )?;
        self.check_unread_queues(cx, &brokers).await?;
        if patch {
            copies.refuse_blind_patch(&format!("topic {name}"))?;
        }
        self.check_risks_at(cx, copies, &brokers).await?;
        let adds_sets = copies.is_absent_at_a_target() && copies.any_copy().is_some();
        let step = self.plan_order_step(cx, adds_sets).await?;
        let is_set_down = false;
        self.confirm_shorter_retention(cx, &brokers, is_set_down)
            .await?;
        let requested = changes
            .map(attribute_changes)
            .transpose()
            .map_err(Failure::Usage)?;
        // An order configuration names sets, so the masters' addresses must be mapped to set names.
        let registered = match step {
            Some(OrderStep::Set) => cx.list_brokers(None).await?,
            _ => Vec::new(),
        };
        let (done, failures) = cx
            .fan_out(&brokers, |addr| {
                // A master that lacks the topic also gets the attributes that the topic has at the other sets.
                let changes = copies
                    .attribute_changes(addr, requested.as_ref(), |topic| topic.attributes.as_ref());
                async move {
                    let mut topic = TopicConfig {
                        attributes: changes,
                        ..self.planned(copies, addr)?
                    };
                    cx.admin.create_topic(addr, &topic).await?;
                    if topic.attributes.is_some() {
                        // The change is made, so a failure to read it back only shortens the report.
                        let stored = cx.admin.topic_config(addr, name).await.ok().flatten();
                        topic.attributes =
                            stored.map(|stored| stored.attributes.unwrap_or_default());
                    }
                    Ok(StoredTopic {
                        addr: addr.to_owned(),
                        topic,
                    })
                }
            })
            .await?;
        let stored = Vec::from_iter(done.into_iter().map(|(_, stored)| stored));
        let replaces_all =
            target.broker.is_none() && failures.is_empty() && cx.reach.unreached_count() == 0;
        let queues = WriteQueues::from_iter(registered.iter().filter_map(|broker| {
            let stored = stored.iter().find(|stored| stored.addr == broker.addr)?;
            Some((broker.broker_name.as_str(), stored.topic.write_queue_nums))
        }));
        let mut done = TopicUpdated {
            stored,
            order: None,
            failures,
        };
        done.change_order(cx, name, step, queues, replaces_all)
            .await;
        Ok(done)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum OrderStep {
    Set,
    Remove,
    /// Keep the configuration although `order` is turned off, and report that as a failure.
    Report,
}

impl TopicUpdated {
    async fn change_order(
        &mut self,
        cx: &Context,
        name: &str,
        step: Option<OrderStep>,
        queues: WriteQueues<'_>,
        replaces_all: bool,
    ) {
        let outcome = match step {
            None => Ok(()),
            Some(OrderStep::Set) => set_order(cx, name, queues, replaces_all)
                .await
                .map(|change| self.order = Some(change))
                .map_err(|error| format!("the order configuration is not set: {error}")),
            Some(OrderStep::Remove) => order_config::store(cx, name, None)
                .await
                .map_err(|error| format!("the order configuration is not removed: {error}")),
            Some(OrderStep::Report) => Err(format!(
                "the topic keeps its order configuration: `mqadmin updateOrderConf -t {name} -m delete` removes it"
            )),
        };
        if let Err(problem) = outcome {
            self.failures.insert(0, problem);
        }
    }
}

async fn set_order(
    cx: &Context,
    name: &str,
    queues: WriteQueues<'_>,
    replaces_all: bool,
) -> Result<OrderChange, Error> {
    let before = cx.admin.order_config(name).await?.unwrap_or_default();
    let changed_sets = with_queues(&before, queues.clone(), OtherSets::Remove);
    let all_sets = with_queues(&before, queues, OtherSets::Keep);
    let to_store = if replaces_all {
        &changed_sets
    } else {
        &all_sets
    };
    order_config::store(cx, name, Some(to_store)).await?;
    Ok(OrderChange {
        value: changed_sets,
        replaces_all,
    })
}

/// Validates attribute changes, and converts values such as `30d` to the numbers that brokers expect.
fn changes_without_units(changes: &str) -> Result<String, Failure> {
    let mut converted = changes.to_owned();
    for (key, value) in attribute_changes(changes).map_err(Failure::Usage)? {
        let number = without_unit(key.trim_start_matches('+'), &value);
        if key == "+reserve.time" && number.parse::<i64>().is_err() {
            return Err(Failure::Usage(format!(
                "the attribute reserve.time is {value}, it must be one or more whole hours: use 36, 36h, 30d or 52w"
            )));
        }
        converted = converted.replace(&format!("{key}={value}"), &format!("{key}={number}"));
    }
    Ok(converted)
}

fn requested_reserve_hours(changes: Option<&str>) -> Option<i64> {
    attribute_changes(changes?)
        .ok()?
        .get("+reserve.time")?
        .parse()
        .ok()
}

/// Refuses a `reserve.time` of -1 or 0 for a topic that has its own retention. In Kafka -1 keeps messages for ever, and
/// in NATS 0 does, but here both mean the broker's default, and would delete the topic's archive.
fn refuse_unlimited_retention<'t>(
    changes: Option<&str>,
    mut copies: impl Iterator<Item = &'t TopicConfig>,
) -> Result<(), Failure> {
    let Some(hours @ (-1 | 0)) = requested_reserve_hours(changes) else {
        return Ok(());
    };
    if copies.any(|copy| reserve_hours(copy) > Some(0)) {
        return Err(Failure::Usage(format!(
            "reserve.time={hours} does not keep messages for ever, but only for fileReservedTime: give a long time \
             such as 36500d, or remove the topic's own time with -a -reserve.time (in `topic alter`: --unset \
             reserve.time)"
        )));
    }
    Ok(())
}

pub struct TopicDeleted {
    pub topic: String,
    pub brokers: Vec<String>,
    /// The cluster, if all its sets have deleted the topic.
    pub whole_cluster: Option<String>,
    /// Whether all name servers have deleted the topic's route.
    pub at_name_servers: bool,
    pub warning: Option<String>,
    pub failures: Vec<String>,
}

pub async fn delete_topic(
    cx: &Context,
    topic: &str,
    cluster: &str,
) -> Result<TopicDeleted, Failure> {
    name::check_topic(topic).map_err(Error::Name)?;
    let target = Target::of_cluster(Some(cluster));
    let masters = target.masters(cx).await?;
    let catalog = target.catalog(cx).await?;
    let mut is_unknown = matches!(
        cx.admin.topic_route(topic).await,
        Err(Error::TopicNotFound { .. })
    );
    match &catalog {
        Some(catalog) => {
            is_unknown &= !matches!(read_from_catalog(cx, catalog, topic).await, Ok(Some(_)))
        }
        None => cx.admin.check_name_server_access().await?,
    }
    let warning = is_unknown.then(|| {
        format!("no name server knew a topic {topic}; `mqadmin topic list` shows the topics")
    });
    let deleted = delete_in_cluster(cx, topic, cluster, &masters, catalog.as_ref()).await?;
    Ok(TopicDeleted { warning, ..deleted })
}

pub(super) async fn delete_in_cluster(
    cx: &Context,
    topic: &str,
    cluster: &str,
    masters: &[String],
    catalog: Option<&CatalogView>,
) -> Result<TopicDeleted, Failure> {
    if let Some(catalog) = catalog {
        let applied = catalog_topics::delete(cx, catalog, topic).await?;
        let is_complete = applied.failures.is_empty();
        return Ok(TopicDeleted {
            topic: topic.to_owned(),
            brokers: applied.brokers,
            whole_cluster: is_complete.then(|| cluster.to_owned()),
            at_name_servers: is_complete,
            warning: None,
            failures: applied.failures,
        });
    }
    let (done, mut errors) = cx
        .fan_out(masters, |addr| cx.admin.delete_topic_at_broker(addr, topic))
        .await?;
    let is_complete = errors.is_empty() && cx.reach.unreached_count() == 0;
    let mut at_name_servers = false;
    // Delete the route only if all masters have succeeded: one that still has the topic would register it again.
    if errors.is_empty() {
        let servers = cx.admin.name_servers();
        let deleted = cx
            .fan_out(&servers, |server| {
                cx.admin
                    .delete_topic_at_name_server(server, topic, Some(cluster))
            })
            .await;
        errors = match deleted {
            Ok((_, failures)) => failures,
            Err(failure) => vec![format!(
                "the route of topic {topic} stays: {}",
                failure.describe()
            )],
        };
        at_name_servers = errors.is_empty();
    }
    // A master may have deleted the topic but failed to clean up after it. Report those problems too.
    errors.extend(
        done.iter()
            .filter_map(|(addr, problem)| Some(format!("{addr}: {}", problem.as_ref()?))),
    );
    Ok(TopicDeleted {
        topic: topic.to_owned(),
        brokers: done.iter().map(|(addr, _)| (*addr).to_owned()).collect(),
        whole_cluster: is_complete.then(|| cluster.to_owned()),
        at_name_servers,
        warning: None,
        failures: errors,
    })
}
