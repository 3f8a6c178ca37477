//! Creates, changes, deletes and shows topics.

use std::io::IsTerminal;

use minimq_client::Error;
use minimq_protocol::body::{Attributes, TopicConfig, attribute_changes};
use minimq_protocol::{name, perm};
use serde_json::json;

use super::ranking::list_topics;
use super::shape::value_of;
use super::shorter_time;
use crate::columns::{same, shown};
use crate::command::{CommandSpec, Kind, Outcome, default, flag, long, optional, required};
use crate::context::Context;
use crate::failure::Failure;
use crate::queries::ranking::Order;
use crate::queries::topics::{is_of_brokers, reserve_hours};
use crate::report::{Form, Report, warn};
use crate::text;

pub(crate) const COMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "updateTopic",
        about: "Create a topic, or change its queue counts and other settings",
        example: "updateTopic -c DefaultCluster -t Orders -r 8 -w 8",
        options: &[
            optional('b', "brokerAddr", "The broker, name or host:port"),
            optional('c', "clusterName", "All masters of this cluster"),
            required('t', "topic", "The topic"),
            default('r', "readQueueNums", "8", "Queues to read from"),
            default('w', "writeQueueNums", "8", "Queues to write to"),
            default('p', "perm", "6", "2 write, 4 read, 6 both"),
            default(
                'o',
                "order",
                "false",
                "Keep the order configuration of an ordered topic",
            ),
            default('u', "unit", "false", "Unit topic"),
            default('s', "hasUnitSub", "false", "Has unit subscriptions"),
            optional(
                'a',
                "attributes",
                "Changes such as +reserve.time=30d or -message.type, several with ,",
            ),
            long(
                "patch",
                Kind::Flag,
                "Changes the settings given and leaves the others as they are",
            ),
            long(
                "existing",
                Kind::Flag,
                "Leaves out the brokers that do not have the topic",
            ),
        ],
        danger: None,
        run: |cx| Box::pin(update(cx)),
    },
    CommandSpec {
        name: "deleteTopic",
        about: "Remove a topic from a cluster's masters and from the name servers",
        example: "deleteTopic -c DefaultCluster -t Orders",
        options: &[
            required('c', "clusterName", "The cluster"),
            required('t', "topic", "The topic"),
        ],
        danger: Some("deletes the topic and all its queues"),
        run: |cx| Box::pin(delete(cx)),
    },
    CommandSpec {
        name: "updateTopicPerm",
        about: "Make a topic read-only, write-only, or readable and writable",
        example: "updateTopicPerm -c DefaultCluster -t Orders -p 4",
        options: &[
            optional('b', "brokerAddr", "The broker, name or host:port"),
            optional('c', "clusterName", "All masters of this cluster"),
            required('t', "topic", "The topic"),
            required('p', "perm", "2 write, 4 read, 6 both"),
        ],
        danger: None,
        run: |cx| Box::pin(update_permission(cx)),
    },
    CommandSpec {
        name: "topicRoute",
        about: "Show which brokers serve a topic, and with how many queues",
        example: "topicRoute -t Orders -l",
        options: &[
            required('t', "topic", "The topic"),
            flag('l', "list", "A table instead of JSON"),
        ],
        danger: None,
        run: |cx| Box::pin(route(cx)),
    },
    CommandSpec {
        name: "topicStatus",
        about: "Show the minimum and maximum offset of each queue of a topic",
        example: "topicStatus -t Orders",
        options: &[required('t', "topic", "The topic")],
        danger: None,
        run: |cx| Box::pin(status(cx)),
    },
    CommandSpec {
        name: "topicClusterList",
        about: "List the clusters that have a topic",
        example: "topicClusterList -t Orders",
        options: &[required('t', "topic", "The topic")],
        danger: None,
        run: |cx| Box::pin(clusters(cx)),
    },
    CommandSpec {
        name: "topicList",
        about: "List the topics that the name servers know",
        example: "topicList -c",
        options: &[
            flag('c', "clusterModel", "With clusters and consumer groups"),
            long(
                "all",
                Kind::Flag,
                "Includes system topics on a terminal; pipes, files and JSON always get them",
            ),
            long(
                "sort",
                Kind::Optional,
                "Adds figures, and sorts by name, size (messages), rate or lag",
            ),
        ],
        danger: None,
        run: |cx| Box::pin(list(cx)),
    },
    CommandSpec {
        name: "updateOrderConf",
        about: "Set, show or delete the fixed list of queues of an ordered topic",
        example: "updateOrderConf -t Orders -m put -v broker-a:4",
        options: &[
            required('t', "topic", "The topic"),
            required('m', "method", "put, get or delete"),
            optional('v', "orderConf", "For put: broker:queues, several with ;"),
        ],
        danger: None,
        run: |cx| Box::pin(order(cx)),
    },
];

fn describe(topic: &TopicConfig, attributes: Option<&Attributes>) -> String {
    let attributes = attributes.map(|all| {
        let pairs = Vec::from_iter(all.iter().map(|(key, value)| format!("{key}={value}")));
        format!(", attributes={{{}}}", pairs.join(", "))
    });
    format!(
        "TopicConfig [topicName={}, readQueueNums={}, writeQueueNums={}, perm={}, topicFilterType={}, topicSysFlag={}, order={}{}]",
        topic.topic_name,
        topic.read_queue_nums,
        topic.write_queue_nums,
        perm::text(topic.perm),
        topic.topic_filter_type,
        topic.topic_sys_flag,
        topic.order,
        attributes.unwrap_or_default()
    )
}

fn permission(cx: &Context) -> Result<i32, Failure> {
    match cx.number("perm")? {
        allowed @ (2 | 4 | 6) => Ok(allowed),
        other => Err(Failure::Usage(format!(
            "--perm is {other}, it must be 2 (write), 4 (read) or 6 (both)"
        ))),
    }
}

fn queues(cx: &Context, long: &str) -> Result<i32, Failure> {
    match cx.number(long)? {
        count @ 0..=65_536 => Ok(count),
        other => Err(Failure::Usage(format!(
            "--{long} is {other}, it must be from 0 to 65536"
        ))),
    }
}

/// `base` with the values of the options, of all or only of those on the command line.
fn changed(cx: &Context, base: TopicConfig, all: bool) -> Result<TopicConfig, Failure> {
    let mut topic = base;
    let wanted = |long: &str| all || cx.was_given(long);
    if wanted("readQueueNums") {
        topic.read_queue_nums = queues(cx, "readQueueNums")?;
    }
    if wanted("writeQueueNums") {
        topic.write_queue_nums = queues(cx, "writeQueueNums")?;
    }
    if wanted("perm") {
        topic.perm = permission(cx)?;
    }
    if wanted("order") {
        topic.order = cx.boolean("order")?;
    }
    for (long, bit) in [("unit", 1), ("hasUnitSub", 2)] {
        if wanted(long) {
            topic.topic_sys_flag &= !bit;
            if cx.boolean(long)? {
                topic.topic_sys_flag |= bit;
            }
        }
    }
    Ok(topic)
}

/// Checks changes of attributes, and turns a `reserve.time` such as `30d` into the hours that brokers take.
fn with_hours(changes: &str) -> Result<String, Failure> {
    const KEY: &str = "+reserve.time";
    let parsed = attribute_changes(changes).map_err(Failure::Usage)?;
    let Some(time) = parsed.get(KEY).filter(|time| time.parse::<i64>().is_err()) else {
        return Ok(changes.to_owned());
    };
    let hours = crate::when::whole_hours(time).ok_or_else(|| {
        Failure::Usage(format!(
            "the attribute reserve.time is {time}, it must be one or more whole hours: use 36, 36h, 30d or 52w"
        ))
    })?;
    Ok(changes.replace(&format!("{KEY}={time}"), &format!("{KEY}={hours}")))
}

/// Refuses to take queues with messages from a topic that no group has read yet. Brokers protect only the groups that they know.
async fn keep_unread_queues(
    cx: &Context,
    topic: &TopicConfig,
    addrs: &[String],
) -> Result<(), Failure> {
    let name = &topic.topic_name;
    let Ok(route) = cx.admin.topic_route(name).await else {
        return Ok(());
    };
    let is_chosen = |broker: &str| {
        route.data.broker_datas.iter().any(|set| {
            set.broker_name == broker && set.broker_addrs.values().any(|addr| addrs.contains(addr))
        })
    };
    let dropped: Vec<_> = route
        .readable
        .iter()
        .filter(|queue| queue.queue_id >= topic.read_queue_nums && is_chosen(&queue.broker_name))
        .collect();
    if dropped.is_empty() || !cx.admin.groups_of_topic(name).await?.is_empty() {
        return Ok(());
    }
    for queue in dropped {
        if cx.admin.min_offset(queue).await? < cx.admin.max_offset(queue).await? {
            return Err(Failure::Refused(format!(
                "queue {} of {name} at {} holds messages that no group has read: lower --writeQueueNums first, and --readQueueNums when \
                 they are consumed. `mqadmin purgeTopic` gives them up",
                queue.queue_id, queue.broker_name
            )));
        }
    }
    Ok(())
}

/// In Kafka a retention of -1 keeps messages for ever, and in NATS one of 0 does. Here both would delete the topic's archive.
async fn refuse_unlimited_time(cx: &Context, topic: &str, addrs: &[String]) -> Result<(), Failure> {
    let changes = cx
        .optional("attributes")
        .and_then(|text| attribute_changes(text).ok());
    let hours = changes.and_then(|changes| changes.get("+reserve.time")?.parse::<i64>().ok());
    let Some(hours @ (-1 | 0)) = hours else {
        return Ok(());
    };
    let tables = cx.all(addrs, |addr| cx.admin.full_topics(addr)).await;
    let mut known = tables
        .iter()
        .flatten()
        .filter_map(|table| table.topic_config_table.get(topic));
    if known.any(|known| reserve_hours(known) > Some(0)) {
        return Err(Failure::Usage(format!(
            "reserve.time={hours} does not keep messages for ever, but only for fileReservedTime: give a long time such as 36500d, or \
             remove the topic's own time with -a -reserve.time"
        )));
    }
    Ok(())
}

async fn update(cx: &Context) -> Outcome {
    let name = cx.text("topic")?;
    let patch = cx.flag("patch");
    let whole = changed(cx, TopicConfig::new(name), true)?;
    let changes = cx.optional("attributes").map(with_hours).transpose()?;
    let changes = changes.as_deref();
    let mut brokers = cx.brokers().await?;
    if cx.flag("existing") {
        let route = cx.admin.topic_route(name).await?.data;
        let holders = || route.broker_datas.iter();
        brokers.retain(|addr| holders().any(|one| one.broker_addrs.values().any(|a| a == addr)));
        if brokers.is_empty() {
            return Err(Failure::NotFound(format!(
                "none of these brokers has topic {name}: `mqadmin topicRoute -t {name} -l` shows those that do"
            )));
        }
    }
    refuse_unlimited_time(cx, name, &brokers).await?;
    if !patch || cx.was_given("readQueueNums") {
        keep_unread_queues(cx, &whole, &brokers).await?;
    }
    // If the topic remains ordered, its order configuration must be changed to the new queues.
    let changes_queues = patch && !cx.was_given("order") && cx.was_given("writeQueueNums");
    let sets_order = whole.order || changes_queues && cx.admin.order_config(name).await?.is_some();
    if sets_order {
        cx.admin.check_name_server_access().await?;
    }
    if let Some(changes) = changes.filter(|changes| changes.contains("reserve.time")) {
        shorter_time::confirm(cx, &brokers, |addr| {
            cx.admin.preview_attributes(addr, name, changes)
        })
        .await?;
    }
    let (done, missing) = cx
        .each(&brokers, |addr| {
            let whole = &whole;
            async move {
                let topic = match cx.admin.topic_config(addr, name).await {
                    Ok(Some(old)) if patch => {
                        changed(cx, old, false).unwrap_or_else(|_| whole.clone())
                    }
                    Err(error) if patch => return Err(error),
                    _ => whole.clone(),
                };
                let attributes = match changes {
                    Some(changes) => Some(cx.admin.create_topic_with(addr, &topic, changes).await?),
                    None => cx.admin.create_topic(addr, &topic).await.map(|()| None)?,
                };
                Ok::<_, Error>((topic, attributes))
            }
        })
        .await?;
    let addrs: Vec<&str> = done.iter().map(|(addr, _)| *addr).collect();
    let mut report = Report::new(json!({ "topic": name, "brokers": addrs }));
    for addr in &addrs {
        report = report.line(format!("create topic to {addr} success."));
    }
    if sets_order {
        let names = cx.admin.cluster_info().await?;
        let own = names.broker_addr_table.values().filter_map(|broker| {
            let here = |addr: &str| broker.broker_addrs.values().any(|own| own == addr);
            let (_, (topic, _)) = done.iter().find(|(addr, _)| here(addr))?;
            Some(format!("{}:{}", broker.broker_name, topic.write_queue_nums))
        });
        let value = own.collect::<Vec<_>>().join(";");
        // The configuration is replaced only if the whole cluster was reached. Otherwise the other brokers keep their parts.
        let replaces = cx.optional("brokerAddr").is_none()
            && missing.is_empty()
            && cx.reach.unreached_count() == 0;
        let scope = if replaces { "cluster" } else { "broker" };
        report = match cx.admin.set_order_config(name, &value, replaces).await {
            Ok(()) => report.line(format!(
                "set {scope} orderConf. isOrder=true, orderConf=[{value}]"
            )),
            Err(error) => report.partly(format!("the order configuration is not set: {error}")),
        };
    }
    if cx.was_given("order") && !whole.order && cx.admin.order_config(name).await?.is_some() {
        report = report.partly(format!("the topic keeps its order configuration: `mqadmin updateOrderConf -t {name} -m delete` removes it"));
    }
    let last = done
        .last()
        .map(|(_, (topic, attributes))| describe(topic, attributes.as_ref()));
    Ok(report.lines(last).missing(missing))
}

async fn delete(cx: &Context) -> Outcome {
    let (cluster, topic) = (cx.text("clusterName")?, cx.text("topic")?);
    let masters = cx.brokers().await?;
    let is_unknown = matches!(
        cx.admin.topic_route(topic).await,
        Err(Error::TopicNotFound { .. })
    );
    let unknown = is_unknown.then(|| {
        format!("no name server knew a topic {topic}; `mqadmin topicList` shows the topics")
    });
    cx.admin.check_name_server_access().await?;
    let deletion = delete_in_cluster(cx, topic, cluster, &masters).await?;
    let json = json!({ "topic": topic, "cluster": cluster, "brokers": deletion.brokers });
    Ok(Report::new(json)
        .lines(deletion.lines)
        .with_warnings(unknown)
        .missing(deletion.missing))
}

/// Where a topic was deleted, and where not.
pub(super) struct Deletion<'m> {
    brokers: Vec<&'m str>,
    pub(super) lines: Vec<String>,
    pub(super) missing: Vec<String>,
}

pub(super) async fn delete_in_cluster<'m>(
    cx: &Context,
    topic: &str,
    cluster: &str,
    masters: &'m [String],
) -> Result<Deletion<'m>, Failure> {
    let (done, mut missing) = cx
        .each(masters, |addr| cx.admin.delete_topic_at_broker(addr, topic))
        .await?;
    let brokers: Vec<&str> = done.iter().map(|(addr, ())| *addr).collect();
    let line = |place: &str| format!("delete topic [{topic}] from {place} success.");
    let mut lines = if missing.is_empty() && cx.reach.unreached_count() == 0 {
        vec![line(&format!("cluster [{cluster}]"))]
    } else {
        brokers
            .iter()
            .map(|addr| line(&format!("broker [{addr}]")))
            .collect()
    };
    // A master that still has the topic would register it again.
    if missing.is_empty() {
        let servers = cx.admin.name_servers();
        let deleted = cx
            .each(&servers, |server| {
                cx.admin
                    .delete_topic_at_name_server(server, topic, Some(cluster))
            })
            .await;
        match deleted {
            Ok((_, failures)) => {
                missing = failures;
                lines.push(line("NameServer"));
            }
            Err(failure) => missing.push(format!(
                "the route of topic {topic} stays: {}",
                failure.describe()
            )),
        }
    }
    Ok(Deletion {
        brokers,
        lines,
        missing,
    })
}

async fn update_permission(cx: &Context) -> Outcome {
    let (name, wanted) = (cx.text("topic")?, permission(cx)?);
    cx.admin.topic_route(name).await?;
    let brokers = cx.brokers().await?;
    let (done, mut missing) = cx
        .each(&brokers, |addr| async move {
            let Some(topic) = cx.admin.topic_config(addr, name).await? else {
                return Ok(None);
            };
            let before = topic.perm;
            let now = TopicConfig {
                perm: wanted,
                ..topic
            };
            if before != wanted {
                cx.admin.create_topic(addr, &now).await?;
            }
            Ok::<_, Error>(Some((before, now)))
        })
        .await?;
    let (mut changed, mut lines, mut last) = (Vec::new(), Vec::new(), None);
    for (addr, outcome) in done {
        let Some((before, now)) = outcome else {
            missing.push(format!("topic {name} is not at {addr}"));
            continue;
        };
        changed.push(json!({ "broker": addr, "before": before, "now": wanted }));
        lines.push(if before == wanted {
            "new perm equals to the old one!".to_owned()
        } else {
            last = Some(format!("{}.", describe(&now, None)));
            format!("update topic perm from {before} to {wanted} in {addr} success.")
        });
    }
    if changed.is_empty() {
        return Err(Failure::NotFound(format!(
            "topic {name} is not on any of {}",
            brokers.join(", ")
        )));
    }
    if cx.optional("brokerAddr").is_some() {
        lines.extend(last);
    }
    Ok(Report::new(json!({ "topic": name, "changed": changed }))
        .lines(lines)
        .missing(missing))
}

async fn route(cx: &Context) -> Outcome {
    let route = cx.admin.topic_route(cx.text("topic")?).await?.data;
    let bytes = route.to_json(minimq_protocol::json::Flavour::Standard);
    let json = value_of(&bytes);
    if !cx.flag("list") {
        let text = serde_json::to_string_pretty(&json).unwrap_or_default();
        return Ok(Report::new(json).paragraph(&text));
    }
    let mut rows = Vec::new();
    for queues in &route.queue_datas {
        let broker = route
            .broker_datas
            .iter()
            .find(|b| b.broker_name == queues.broker_name);
        let addresses = broker.map(|b| {
            let list: Vec<String> = b
                .broker_addrs
                .iter()
                .map(|(id, addr)| format!("{id}={addr}"))
                .collect();
            format!("{{{}}}", list.join(", "))
        });
        rows.push(RouteRow {
            cluster: broker.and_then(|b| b.cluster.clone()),
            broker: queues.broker_name.clone(),
            addresses,
            reads: queues.read_queue_nums,
            writes: queues.write_queue_nums,
            perm: Some(queues.perm),
        });
    }
    rows.push(RouteRow {
        cluster: Some("Total:".to_owned()),
        broker: rows.len().to_string(),
        addresses: None,
        reads: rows.iter().map(|row| row.reads).sum(),
        writes: rows.iter().map(|row| row.writes).sum(),
        perm: None,
    });
    Ok(Report::new(json).text_columns(
        rows,
        &[
            ("#ClusterName", |row| same(row.cluster.as_deref())),
            ("#BrokerName", |row| same(&*row.broker)),
            ("#BrokerAddrs", |row| same(row.addresses.as_deref())),
            ("#ReadQueue", |row| same(row.reads)),
            ("#WriteQueue", |row| same(row.writes)),
            ("#Perm", |row| same(row.perm)),
        ],
    ))
}

/// A row of `topicRoute --list`: one broker, or the total of all.
struct RouteRow {
    cluster: Option<String>,
    broker: String,
    addresses: Option<String>,
    reads: i32,
    writes: i32,
    perm: Option<i32>,
}

async fn status(cx: &Context) -> Outcome {
    cx.expect_sets_of(cx.text("topic")?).await?;
    let stats = cx.admin.topic_stats(cx.text("topic")?).await?;
    let queues: Vec<_> = stats.offset_table.into_iter().collect();
    Ok(Report::default().columns(
        &queues,
        &[
            ("#Broker Name", "broker", |(q, _)| same(&*q.broker_name)),
            ("#QID", "queueId", |(q, _)| same(q.queue_id)),
            ("#Min Offset", "minOffset", |(_, o)| same(o.min_offset)),
            ("#Max Offset", "maxOffset", |(_, o)| same(o.max_offset)),
            ("#Last Updated", "lastUpdated", |(_, o)| {
                let last = o.last_update_timestamp;
                shown(last, text::time(last))
            }),
        ],
    ))
}

async fn clusters(cx: &Context) -> Outcome {
    let clusters = cx.admin.clusters_of_topic(cx.text("topic")?).await?;
    let report = Report::new(json!(clusters));
    Ok(clusters
        .iter()
        .fold(report, |report, cluster| report.line(cluster)))
}

async fn list(cx: &Context) -> Outcome {
    let mut topics = cx.admin.topics().await?;
    topics.sort();
    let all = cx.flag("all") || cx.form == Form::Json || !std::io::stdout().is_terminal();
    let places = if all {
        Vec::new()
    } else {
        cx.places(None).await?
    };
    let shown = |topic: &String| all || !is_of_brokers(topic, &places);
    if let Some(order) = Order::of(cx)? {
        if cx.flag("clusterModel") {
            return Err(Failure::Usage("give either --sort or -c".to_owned()));
        }
        topics.retain(shown);
        return list_topics(cx, &topics, order).await;
    }
    if !cx.flag("clusterModel") {
        let lines: Vec<String> = topics
            .iter()
            .filter(|topic| shown(topic))
            .cloned()
            .collect();
        if lines.is_empty() && !all {
            warn(
                "mqadmin topicList: there are only topics that brokers make for themselves; --all shows them",
            );
        }
        return Ok(Report::new(json!(topics)).lines(lines));
    }
    topics.retain(|topic| {
        !topic.starts_with(name::RETRY_PREFIX) && !topic.starts_with(name::DLQ_PREFIX)
    });
    let answers = cx
        .all(&topics, |topic| async move {
            let clusters = cx.admin.clusters_of_topic(topic).await?;
            let groups = cx.admin.groups_of_topic(topic).await;
            Ok::<_, Error>((clusters, groups))
        })
        .await;
    let (mut rows, mut json, mut missing) = (Vec::new(), Vec::new(), Vec::new());
    for (topic, answer) in topics.iter().zip(answers) {
        let (clusters, groups) = match answer {
            Ok(found) => found,
            // The list contains names of clusters, which have no route.
            Err(Error::TopicNotFound { .. }) => continue,
            Err(error) => {
                missing.push(format!("{topic}: {error}"));
                continue;
            }
        };
        let groups = groups.unwrap_or_else(|error| {
            missing.push(format!("{topic}: {error}"));
            Vec::new()
        });
        for cluster in &clusters {
            json.push(json!({ "cluster": cluster, "topic": topic, "groups": groups }));
            if !shown(topic) {
                continue;
            }
            let mut groups = groups.clone();
            if groups.is_empty() {
                groups.push(String::new());
            }
            rows.extend(
                groups
                    .into_iter()
                    .map(|group| (cluster.clone(), topic.clone(), group)),
            );
        }
    }
    Ok(Report::new(json.into())
        .text_columns(
            rows,
            &[
                ("#Cluster Name", |(cluster, _, _)| same(&**cluster)),
                ("#Topic", |(_, topic, _)| same(&**topic)),
                ("#Consumer Group", |(_, _, group)| same(&**group)),
            ],
        )
        .missing(missing))
}

async fn order(cx: &Context) -> Outcome {
    let topic = cx.text("topic")?;
    match cx.text("method")? {
        "get" | "delete" if cx.was_given("orderConf") => Err(Failure::Usage(
            "--orderConf has no effect without --method put".to_owned(),
        )),
        "get" => {
            let conf = cx.admin.order_config(topic).await?.ok_or_else(|| {
                Failure::NotFound(format!("topic {topic} has no order configuration"))
            })?;
            Ok(
                Report::new(json!({ "topic": topic, "orderConf": conf })).line(format!(
                    "get orderConf success. topic=[{topic}], orderConf=[{conf}]"
                )),
            )
        }
        "put" => {
            let conf = cx
                .optional("orderConf")
                .ok_or_else(|| Failure::Usage("please set orderConf with option -v.".to_owned()))?;
            cx.admin.set_order_config(topic, conf, true).await?;
            Ok(Report::done(format!(
                "update orderConf success. topic=[{topic}], orderConf=[{conf}]"
            )))
        }
        "delete" => {
            cx.admin.delete_order_config(topic).await?;
            Ok(Report::done(format!(
                "delete orderConf success. topic=[{topic}]"
            )))
        }
        other => Err(Failure::Usage(format!(
            "--method is \"{other}\", it must be put, get or delete"
        ))),
    }
}
