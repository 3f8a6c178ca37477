//! The RocketMQ commands that create, change, delete and show topics. If the cluster has a catalog, changes go through
//! it; otherwise they go to each master.

use clap::{Args, ValueEnum};
use minimq_client::Error;
use minimq_common::acl::is_retry_or_dlq_topic;
use minimq_ops::connection::context::Context;
use minimq_ops::connection::reachability::Needs;
use minimq_ops::connection::target::{SetFilter, Target};
use minimq_ops::failure::Failure;
use minimq_ops::operations::catalog::topics::PlacedTopic;
use minimq_ops::operations::order_config::check_queues;
use minimq_ops::operations::topics::{
    OrderChange, TopicDeleted, TopicUpdate, delete_topic, parse_permission,
};
use minimq_ops::options::values::{refuse_without, variant};
use minimq_ops::output::columns::{formatted_cell, plain_cell};
use minimq_ops::output::report::Report;
use minimq_ops::output::text;
use minimq_ops::queries::body_text::json_of;
use minimq_ops::queries::ranking::Order;
use minimq_ops::queries::topics::is_user_topic;
use minimq_ops::wording;
use minimq_protocol::body::TopicConfig;
use minimq_protocol::perm;
use serde_json::json;

use crate::syntax::command::{CommandSpec, Outcome, Run};
use crate::views::topic_stats::list_topics;

pub(crate) const COMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "updateTopic",
        about: "Create a topic, or change its queue counts and other settings",
        example: "updateTopic -c DefaultCluster -t Orders -r 8 -w 8",
        confirmation: None,
        run: &Run::of(update),
    },
    CommandSpec {
        name: "deleteTopic",
        about: "Remove a topic from a cluster's masters and from the name servers",
        example: "deleteTopic -c DefaultCluster -t Orders",
        confirmation: Some("deletes the topic and all its queues"),
        run: &Run::of(delete),
    },
    CommandSpec {
        name: "updateTopicPerm",
        about: "Make a topic read-only, write-only, or readable and writable",
        example: "updateTopicPerm -c DefaultCluster -t Orders -p 4",
        confirmation: None,
        run: &Run::of(update_permission),
    },
    CommandSpec {
        name: "topicRoute",
        about: "Show which brokers serve a topic, and with how many queues",
        example: "topicRoute -t Orders -l",
        confirmation: None,
        run: &Run::of(route),
    },
    CommandSpec {
        name: "topicStatus",
        about: "Show the minimum and maximum offset of each queue of a topic",
        example: "topicStatus -t Orders",
        confirmation: None,
        run: &Run::of(status),
    },
    CommandSpec {
        name: "topicClusterList",
        about: "List the clusters that have a topic",
        example: "topicClusterList -t Orders",
        confirmation: None,
        run: &Run::of(clusters),
    },
    CommandSpec {
        name: "topicList",
        about: "List the topics; `topic list` adds their size and lag",
        example: "topicList --sort lag",
        confirmation: None,
        run: &Run::of(list),
    },
    CommandSpec {
        name: "updateOrderConf",
        about: "Set, show or delete the fixed list of queues of an ordered topic",
        example: "updateOrderConf -t Orders -m put -v broker-a:4",
        confirmation: None,
        run: &Run::of(update_order_config),
    },
];

#[derive(Args)]
struct UpdateTopicArgs {
    #[command(flatten)]
    target: Target,
    /// The topic
    #[arg(short, long)]
    topic: String,
    #[command(flatten)]
    update: TopicUpdate<'static>,
}

#[derive(Args)]
struct DeleteTopicArgs {
    /// The cluster
    #[arg(short, long = "clusterName")]
    cluster: String,
    /// The topic
    #[arg(short, long)]
    topic: String,
}

#[derive(Args)]
struct UpdateTopicPermArgs {
    #[command(flatten)]
    target: Target,
    /// The topic
    #[arg(short, long)]
    topic: String,
    /// Permission: 2 write, 4 read, 6 both
    #[arg(short, long, value_parser = parse_permission)]
    perm: i32,
}

#[derive(Args)]
struct TopicRouteArgs {
    /// The topic
    #[arg(short, long)]
    topic: String,
    /// Prints a table instead of JSON
    #[arg(short, long)]
    list: bool,
}

#[derive(Args)]
struct TopicStatusArgs {
    /// The topic
    #[arg(short, long)]
    topic: String,
    /// Only this cluster's queues
    #[arg(short, long)]
    cluster: Option<String>,
}

#[derive(Args)]
struct TopicClusterListArgs {
    /// The topic
    #[arg(short, long)]
    topic: String,
}

#[derive(Args)]
struct TopicListArgs {
    /// Also shows clusters and consumer groups
    #[arg(short, long = "clusterModel")]
    cluster_model: bool,
    /// Lists all names, also of system, retry and dead-letter topics (the default of topicList)
    #[arg(long)]
    all: bool,
    /// Adds statistics, and sorts by name, size (topicList: messages), rate or lag
    #[arg(long)]
    sort: Option<Order>,
}

#[derive(Args)]
struct UpdateOrderConfArgs {
    /// The topic
    #[arg(short, long)]
    topic: String,
    /// put, get or delete
    #[arg(short, long, value_parser = variant::<Method>)]
    method: Method,
    /// Queue counts for put, such as broker-a:4;broker-b:4
    #[arg(short = 'v', long = "orderConf")]
    order_conf: Option<String>,
}

fn format_topic_config(topic: &TopicConfig) -> String {
    let attributes = topic.attributes.as_ref().map(|all| {
        let pairs = Vec::from_iter(all.iter().map(|(key, value)| format!("{key}={value}")));
        format!(", attributes={{{}}}", pairs.join(", "))
    });
    format!(
        "TopicConfig [topicName={}, readQueueNums={}, writeQueueNums={}, perm={}, topicFilterType={}, topicSysFlag={}, \
         order={}{}]",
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

async fn update(cx: &Context, args: &UpdateTopicArgs) -> Outcome {
    let update = TopicUpdate {
        name: &args.topic,
        ..args.update.clone()
    };
    let done = update.run(cx, &args.target).await?;
    let broker_addrs = Vec::from_iter(done.stored.iter().map(|stored| &stored.addr));
    let order_conf_line = done.order.map(
        |OrderChange {
             value,
             replaces_all,
         }| {
            let scope = if replaces_all { "cluster" } else { "broker" };
            format!("set {scope} orderConf. isOrder=true, orderConf=[{value}]")
        },
    );
    let config_line = done
        .stored
        .last()
        .map(|stored| format_topic_config(&stored.topic));
    Ok(
        Report::new(json!({ "topic": args.topic, "brokers": broker_addrs }))
            .lines(
                broker_addrs
                    .iter()
                    .map(|addr| format!("create topic to {addr} success.")),
            )
            .lines(order_conf_line)
            .lines(config_line)
            .with_failures(done.failures),
    )
}

async fn delete(cx: &Context, args: &DeleteTopicArgs) -> Outcome {
    let done = delete_topic(cx, &args.topic, &args.cluster).await?;
    let json = json!({ "topic": args.topic, "cluster": args.cluster, "brokers": done.brokers });
    Ok(Report::new(json)
        .lines(deletion_lines(&done))
        .with_warnings(done.warning)
        .with_failures(done.failures))
}

pub(super) fn deletion_lines(done: &TopicDeleted) -> Vec<String> {
    let mut locations = match &done.whole_cluster {
        Some(cluster) => vec![format!("cluster [{cluster}]")],
        None => done
            .brokers
            .iter()
            .map(|addr| format!("broker [{addr}]"))
            .collect(),
    };
    locations.extend(done.at_name_servers.then(|| "NameServer".to_owned()));
    locations
        .iter()
        .map(|location| format!("delete topic [{}] from {location} success.", done.topic))
        .collect()
}

async fn update_permission(cx: &Context, args: &UpdateTopicPermArgs) -> Outcome {
    let (name, new_perm) = (&args.topic, args.perm);
    if let Some(catalog_topic) = PlacedTopic::read(cx, &args.target, name).await? {
        return update_permission_in_catalog(cx, args, &catalog_topic).await;
    }
    // No catalog manages the topic. Fail if it does not exist.
    cx.admin.topic_route(name).await?;
    let brokers = args.target.masters(cx).await?;
    let update = TopicUpdate {
        name,
        perm: Some(new_perm),
        patch: true,
        ..TopicUpdate::default()
    };
    update.check_patch_risks(cx, &brokers).await?;
    let (done, mut failures) = cx
        .fan_out(&brokers, |addr| async move {
            let Some(topic) = cx.admin.topic_config(addr, name).await? else {
                return Ok(None);
            };
            let old_perm = topic.perm;
            let updated = TopicConfig {
                perm: new_perm,
                // The broker keeps the attributes that a request does not name.
                attributes: None,
                ..topic
            };
            if old_perm != new_perm {
                cx.admin.create_topic(addr, &updated).await?;
            }
            Ok::<_, Error>(Some((old_perm, updated)))
        })
        .await?;
    let (mut old_perms, mut config_line) = (Vec::new(), None);
    for (addr, outcome) in done {
        let Some((old_perm, updated)) = outcome else {
            failures.push(format!("topic {name} is not at {addr}"));
            continue;
        };
        old_perms.push((addr, old_perm));
        if old_perm != new_perm && args.target.broker.is_some() {
            config_line = Some(format!("{}.", format_topic_config(&updated)));
        }
    }
    if old_perms.is_empty() {
        return Err(Failure::NotFound(format!(
            "topic {name} is not on any of {}",
            brokers.join(", ")
        )));
    }
    let report = permission_report(args, &old_perms);
    Ok(report.lines(config_line).with_failures(failures))
}

async fn update_permission_in_catalog(
    cx: &Context,
    args: &UpdateTopicPermArgs,
    catalog_topic: &PlacedTopic,
) -> Outcome {
    let (name, new_perm) = (&args.topic, args.perm);
    let update = TopicUpdate {
        name,
        perm: Some(new_perm),
        patch: true,
        only_existing: true,
        ..TopicUpdate::default()
    };
    let done = update.run(cx, &args.target).await?;
    let old_perms = Vec::from_iter(catalog_topic.configs_by_set.iter().filter_map(
        |(set, topic)| {
            let addr = catalog_topic.master_of(set)?;
            let is_stored = done.stored.iter().any(|stored| stored.addr == *addr);
            is_stored.then_some((addr.as_str(), topic.perm))
        },
    ));
    Ok(permission_report(args, &old_perms).with_failures(done.failures))
}

/// `old_perms` holds (broker address, old permission) for each broker that has the topic.
fn permission_report(args: &UpdateTopicPermArgs, old_perms: &[(&str, i32)]) -> Report {
    let new_perm = args.perm;
    let json = old_perms
        .iter()
        .map(|(addr, before)| json!({ "broker": addr, "before": before, "now": new_perm }));
    let lines = old_perms
        .iter()
        .map(|(addr, before)| match *before == new_perm {
            true => "new perm equals to the old one!".to_owned(),
            false => format!("update topic perm from {before} to {new_perm} in {addr} success."),
        });
    Report::new(json!({ "topic": args.topic, "changed": Vec::from_iter(json) })).lines(lines)
}

async fn route(cx: &Context, args: &TopicRouteArgs) -> Outcome {
    let route = cx.admin.topic_route(&args.topic).await?.data;
    let json = json_of(&route);
    if !args.list {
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
            ("#ClusterName", |row| plain_cell(row.cluster.as_deref())),
            ("#BrokerName", |row| plain_cell(&*row.broker)),
            ("#BrokerAddrs", |row| plain_cell(row.addresses.as_deref())),
            ("#ReadQueue", |row| plain_cell(row.reads)),
            ("#WriteQueue", |row| plain_cell(row.writes)),
            ("#Perm", |row| plain_cell(row.perm)),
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

async fn status(cx: &Context, args: &TopicStatusArgs) -> Outcome {
    cx.record_unreached_sets_of_topic(&args.topic).await?;
    let stats = cx.admin.topic_stats(&args.topic).await?;
    let sets = SetFilter::of_cluster(cx, args.cluster.as_deref()).await?;
    let queues: Vec<_> = stats
        .offset_table
        .into_iter()
        .filter(|(queue, _)| sets.contains(&queue.broker_name))
        .collect();
    Ok(Report::default().columns(
        &queues,
        &[
            ("#Broker Name", "broker", |(q, _)| {
                plain_cell(&*q.broker_name)
            }),
            ("#QID", "queueId", |(q, _)| plain_cell(q.queue_id)),
            ("#Min Offset", "minOffset", |(_, offsets)| {
                plain_cell(offsets.min_offset)
            }),
            ("#Max Offset", "maxOffset", |(_, offsets)| {
                plain_cell(offsets.max_offset)
            }),
            ("#Last Updated", "lastUpdated", |(_, offsets)| {
                let last = offsets.last_update_timestamp;
                formatted_cell(last, text::time(last))
            }),
        ],
    ))
}

async fn clusters(cx: &Context, args: &TopicClusterListArgs) -> Outcome {
    let clusters = cx.admin.clusters_of_topic(&args.topic).await?;
    let report = Report::new(json!(clusters));
    Ok(clusters
        .iter()
        .fold(report, |report, cluster| report.line(cluster)))
}

/// Lists topics in one of three forms: with stats (`--sort`, and the default of `topic list`), as bare names (`--all`,
/// and the default of `topicList`), or with their clusters and groups (`-c`).
async fn list(cx: &Context, args: &TopicListArgs) -> Outcome {
    let mut topics = cx.admin.topics().await?;
    // Every master registers some topics, so an empty list may only mean that none has registered yet.
    if topics.is_empty() {
        cx.record_all_unreached_sets(Needs::Master).await?;
    } else if wording::is_plain() {
        cx.record_all_unreached_sets(Needs::AnyMember).await?;
    }
    topics.sort();
    let includes_system_topics = args.all || !cx.writes_for_people();
    // `is_user_topic` needs the brokers, because their names and those of their clusters are topics too.
    let brokers = if includes_system_topics {
        Vec::new()
    } else {
        cx.list_brokers(None).await?
    };
    let is_listed = |topic: &String| includes_system_topics || is_user_topic(topic, &brokers);
    if let Some(order) = args.sort {
        if args.cluster_model {
            return Err(Failure::Usage("give either --sort or -c".to_owned()));
        }
        topics.retain(is_listed);
        return list_topics(cx, &topics, order).await;
    }
    if !args.cluster_model {
        if includes_system_topics {
            return Ok(Report::new(json!(topics)).lines(topics));
        }
        topics.retain(is_listed);
        let hint = topics.is_empty().then(|| {
            "There are no topics that you may see. --all shows those that brokers make for themselves.".to_owned()
        });
        return Ok(list_topics(cx, &topics, Order::Name).await?.lines(hint));
    }
    topics.retain(|topic| !is_retry_or_dlq_topic(topic));
    let answers = cx
        .map_concurrently(&topics, |topic| async move {
            let clusters = cx.admin.clusters_of_topic(topic).await?;
            let groups = cx.admin.groups_of_topic(topic).await;
            Ok::<_, Error>((clusters, groups))
        })
        .await;
    let (mut rows, mut json, mut failures) = (Vec::new(), Vec::new(), Vec::new());
    for (topic, answer) in topics.iter().zip(answers) {
        let (clusters, groups) = match answer {
            Ok(found) => found,
            // The list of topics includes names of clusters, which have no route.
            Err(Error::TopicNotFound { .. }) => continue,
            Err(error) => {
                failures.push(format!("{topic}: {error}"));
                continue;
            }
        };
        let groups = groups.unwrap_or_else(|error| {
            failures.push(format!("{topic}: {error}"));
            Vec::new()
        });
        for cluster in &clusters {
            json.push(json!({ "cluster": cluster, "topic": topic, "groups": groups }));
            if !is_listed(topic) {
                continue;
            }
            // A topic without groups still gets one row.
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
                ("#Cluster Name", |(cluster, _, _)| plain_cell(&**cluster)),
                ("#Topic", |(_, topic, _)| plain_cell(&**topic)),
                ("#Consumer Group", |(_, _, group)| plain_cell(&**group)),
            ],
        )
        .with_failures(failures))
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Method {
    Put,
    Get,
    Delete,
}

async fn update_order_config(cx: &Context, args: &UpdateOrderConfArgs) -> Outcome {
    let topic = &args.topic;
    refuse_without(
        args.order_conf.is_some() && args.method != Method::Put,
        "--orderConf",
        "--method put",
    )?;
    match args.method {
        Method::Get => {
            let conf = cx.admin.order_config(topic).await?.ok_or_else(|| {
                Failure::NotFound(format!("topic {topic} has no order configuration"))
            })?;
            Ok(
                Report::new(json!({ "topic": topic, "orderConf": conf })).line(format!(
                    "get orderConf success. topic=[{topic}], orderConf=[{conf}]"
                )),
            )
        }
        Method::Put => {
            let conf = args
                .order_conf
                .as_deref()
                .ok_or_else(|| Failure::Usage("please set orderConf with option -v.".to_owned()))?;
            check_queues(cx, topic, conf).await?;
            let replace_all = true;
            cx.admin.set_order_config(topic, conf, replace_all).await?;
            // Read the value back, because the name servers may adjust it: they may leave out inactive sets, and they
            // keep the old list if the new one only reorders it.
            let stored = cx.admin.order_config(topic).await?;
            Ok(match stored.filter(|stored| !cx.dry_run && stored != conf) {
                None => Report::done(format!("update orderConf success. topic=[{topic}], orderConf=[{conf}]")),
                Some(stored) => Report::done(format!(
                    "another orderConf is stored. topic=[{topic}], orderConf=[{stored}]"
                ))
                .with_failures([format!(
                    "{stored} was stored, because draining and retired sets take no messages, and a mere reordering \
                     of the stored list would move keys to other queues"
                )]),
            })
        }
        Method::Delete => {
            cx.admin.delete_order_config(topic).await?;
            Ok(Report::done(format!(
                "delete orderConf success. topic=[{topic}]"
            )))
        }
    }
}
