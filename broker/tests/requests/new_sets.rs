//! Where a group starts at a broker set that gets a topic which the group reads at another set.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use minimq_common::clock::Clock;
use minimq_protocol::Command;
use minimq_protocol::body::ConsumeStats;
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{FROM_BEGINNING_FIELD, STRICT_END_FIELD};
use minimq_remoting::{Answers, Connection, Server, ServerConfig, Service};
use minimq_test_servers::LocalCluster;
use minimq_testkit::ports::unused_address;
use minimq_testkit::wait::until_async;
use serde_json::json;

use super::journal::{commit, delete_topic, done, query_offset};
use super::receiving::pop;
use super::support::{Harness, pull_request, records};

/// The field of a receive that asks to start at the end if the group is new.
const FROM_THE_END: (&str, &str) = ("initMode", "1");

/// Two sets. The groups G and Receiving have read the one message of topic T at the old set.
struct Sets {
    old: Harness,
    new: Harness,
    /// The setting that lets a broker join them.
    joined: String,
    _cluster: LocalCluster,
}

/// Without a name server, the other set cannot find this one.
const APART: &str = "namesrvAddr=";

impl Sets {
    async fn start() -> Self {
        let cluster = LocalCluster::start(1);
        let joined = format!("namesrvAddr={}", cluster.name_servers()[0]);
        // Any group reads a queue from the beginning while all of it is in memory.
        let no_memory = "accessMessageInMemoryMaxRatio=0";
        let old = Harness::start(&[&joined, no_memory]).await;
        send(&old, 1).await;
        old.create_topic("%RETRY%G", 1).await;
        done(&old, commit("G", "T", 1)).await;
        done(&old, commit("Receiving", "T", 1)).await;
        let new = Harness::start(&[&joined, no_memory, "brokerName=b1"]).await;
        Self {
            old,
            new,
            joined,
            _cluster: cluster,
        }
    }
}

async fn send(set: &Harness, count: i64) {
    let end = || set.broker.store.reader().max_offset("T", 0).get();
    let wanted = end().max(0) + count;
    for _ in 0..count {
        set.send("T", &[], "x").await;
    }
    until_async("the messages in their queue", async || end() == wanted).await;
}

/// Waits until the set has given both groups of the old set the offset 0.
async fn until_adopted(set: &Harness) {
    for group in ["G", "Receiving"] {
        until_async("the offset", async || {
            set.broker.offsets.get(group, "T", 0) == Some(0)
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopped_group_reads_a_new_set_from_the_beginning_and_a_new_group_does_not() {
    let sets = Sets::start().await;
    sets.new.create_topic("T", 1).await;
    send(&sets.new, 3).await;
    until_adopted(&sets.new).await;
    done(&sets.old, commit("Late", "T", 1)).await;
    sets.new.create_topic("T", 2).await;
    sets.old.stop().await;
    let new = sets.new.restart().await;

    assert!(new.broker.topics.contains("%RETRY%G"));
    let progress = Command::request(request::GET_CONSUME_STATS).with_ext("consumerGroup", "G");
    let stats = ConsumeStats::from_json(&new.call(progress).await.body).unwrap();
    let lags = stats
        .offset_table
        .values()
        .map(|queue| queue.broker_offset - queue.consumer_offset);
    assert_eq!(lags.sum::<i64>(), 3);
    assert_ne!(
        new.try_create_topic("T", 0).await,
        0,
        "an unread queue stays"
    );
    let answer = new.call(query_offset("G", "T")).await;
    assert_eq!(answer.ext.get("offset"), Some("0"));
    let answer = new.call(pop("Receiving", "T", &[FROM_THE_END])).await;
    assert_eq!(records(&answer).len(), 3);
    let answer = new.call(query_offset("Late", "T")).await;
    assert_eq!(answer.code, response::QUERY_NOT_FOUND);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_topic_that_a_send_creates_gets_its_readers_each_time() {
    let sets = Sets::start().await;
    for _ in 0..2 {
        sets.new.send("T", &[], "x").await;
        until_adopted(&sets.new).await;
        done(&sets.new, delete_topic("T")).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_set_that_was_away_is_asked_when_it_returns() {
    let sets = Sets::start().await;
    let old = sets.old.restart_as(&[APART]).await;
    sets.new.create_topic("T", 1).await;
    send(&sets.new, 3).await;
    let _old = old.restart_as(&[&sets.joined]).await;
    until_adopted(&sets.new).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_master_adopts_a_group_that_has_consumed_since_its_first_message() {
    let sets = Sets::start().await;
    let new = sets.new.restart_as(&[APART]).await;
    send(&new, 3).await;
    let sent_ms = Clock::system().now_ms();
    until_async("a later time", async || Clock::system().now_ms() > sent_ms).await;
    send(&sets.old, 1).await;
    // Groups are adopted in the order of their names, so this one is decided first.
    done(&sets.old, commit("Another", "T", 2)).await;
    let new = new.restart_as(&[&sets.joined]).await;
    until_adopted(&new).await;
    assert_eq!(new.broker.offsets.get("Another", "T", 0), Some(0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_start_at_either_end_of_a_young_topic_is_stored_at_the_other_set_too() {
    let cluster = LocalCluster::start(1);
    let joined = format!("namesrvAddr={}", cluster.name_servers()[0]);
    let first = Harness::start(&[&joined]).await;
    let second = Harness::start(&[&joined, "brokerName=b1"]).await;
    for set in [&first, &second] {
        set.create_topic("T", 1).await;
        send(set, 2).await;
    }
    let sent_ms = Clock::system().now_ms();
    until_async("a later time", async || Clock::system().now_ms() > sent_ms).await;
    let strict_query = || query_offset("G", "T").with_ext(STRICT_END_FIELD, "true");
    for set in [&first, &second] {
        until_async("the group may choose its start", async || {
            set.call(strict_query()).await.code == response::QUERY_NOT_FOUND
        })
        .await;
    }
    let for_stock_client = first.call(query_offset("G", "T")).await;
    assert_eq!(for_stock_client.ext.get("offset"), Some("0"));

    let receive = pop("G", "T", &[FROM_THE_END, (STRICT_END_FIELD, "true")]);
    assert_eq!(records(&second.call(receive).await).len(), 0);
    until_async("the start at the other set", async || {
        first.broker.offsets.get("G", "T", 0) == Some(2)
    })
    .await;

    done(
        &second,
        query_offset("Pulling", "T").with_ext(FROM_BEGINNING_FIELD, "true"),
    )
    .await;
    done(&second, pop("Popping", "T", &[("initMode", "0")])).await;
    for group in ["Pulling", "Popping"] {
        until_async("the beginning at the other set", async || {
            first.broker.offsets.get(group, "T", 0) == Some(0)
        })
        .await;
    }
}

/// Waits until the group may choose its own start.
async fn until_new(set: &Harness, group: &str) {
    until_async("the start at the end", async || {
        set.call(query_offset(group, "T")).await.code == response::QUERY_NOT_FOUND
    })
    .await;
}

async fn trouble(set: &Harness) -> Option<String> {
    let mut figures = set.figures().await.into_values();
    figures.find(|text| text.contains("which groups read its topics"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn while_a_known_set_is_away_groups_start_at_the_beginning_and_health_says_so() {
    let sets = Sets::start().await;
    sets.new.create_topic("T", 1).await;
    until_adopted(&sets.new).await;
    done(&sets.new, delete_topic("T")).await;
    let old = sets.old.restart_as(&[APART]).await;
    send(&sets.new, 3).await;
    let answer = sets.new.call(query_offset("G", "T")).await;
    assert_eq!(answer.ext.get("offset"), Some("0"));
    let answer = sets.new.call(pop("Receiving", "T", &[FROM_THE_END])).await;
    assert_eq!(records(&answer).len(), 3);
    until_async("the trouble", async || trouble(&sets.new).await.is_some()).await;

    let _old = old.restart_as(&[&sets.joined]).await;
    until_async("its end", async || trouble(&sets.new).await.is_none()).await;
    let answer = sets.new.call(query_offset("Late", "T")).await;
    assert_eq!(answer.code, response::QUERY_NOT_FOUND);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn groups_that_have_skipped_go_back_when_an_unknown_set_returns() {
    let sets = Sets::start().await;
    let old = sets.old.restart_as(&[APART]).await;
    let new = sets.new.restart().await;
    send(&new, 3).await;
    new.register_consumer("G", "T", ("TAG", "*"), 1).await;
    until_new(&new, "G").await;
    done(&new, commit("G", "T", 3)).await;
    let receive = || pop("Receiving", "T", &[FROM_THE_END]);
    assert_eq!(records(&new.call(receive()).await).len(), 0);

    let _old = old.restart_as(&[&sets.joined]).await;
    until_adopted(&new).await;
    // The running member still has its offset.
    done(&new, commit("G", "T", 3)).await;
    let answer = new.call(pull_request("G", "T", 3, ("TAG", "*"))).await;
    assert_eq!(answer.ext.get("nextBeginOffset"), Some("0"));
    assert_eq!(new.broker.offsets.get("G", "T", 0), Some(0));
    assert_eq!(records(&new.call(receive()).await).len(), 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_that_had_consumed_nothing_goes_back_after_a_restart_and_a_new_group_never_does() {
    let sets = Sets::start().await;
    done(&sets.old, commit("G", "T", 0)).await;
    let old = sets.old.restart_as(&[APART]).await;
    let new = sets.new.restart().await;
    send(&new, 3).await;
    new.register_consumer("G", "T", ("TAG", "*"), 1).await;
    until_new(&new, "G").await;
    done(&new, commit("G", "T", 3)).await;
    let new = new.restart().await;
    let old = old.restart_as(&[&sets.joined]).await;
    until_adopted(&new).await;
    let new = new.restart().await;

    // This group starts when both sets are known. `G` has gone back once, which is enough.
    new.register_consumer("Later", "T", ("TAG", "*"), 1).await;
    until_new(&new, "Later").await;
    for group in ["G", "Later"] {
        done(&new, commit(group, "T", 3)).await;
        done(&old, commit(group, "T", 1)).await;
    }
    let new = new.restart().await;
    until_new(&new, "Probe").await;
    for group in ["G", "Later"] {
        assert_eq!(new.broker.offsets.get(group, "T", 0), Some(3), "{group}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_without_an_admin_account_doubts_only_the_topics_that_it_shares() {
    let sets = Sets::start().await;
    let folder = sets.old.folder.path().join("conf");
    std::fs::create_dir_all(&folder).unwrap();
    let accounts = "accounts:\n- {accessKey: no-admin, secretKey: the-secret}\n";
    std::fs::write(folder.join("plain_acl.yml"), accounts).unwrap();
    let _old = sets.old.restart_as(&["aclEnable=true"]).await;
    let mut new = sets.new;
    send(&new, 3).await;
    new.send("Own", &[], "x").await;
    for account in [&[][..], &["accessKey=no-admin", "secretKey=the-secret"]] {
        new = new.restart_as(account).await;
        until_async("the remedy", async || {
            trouble(&new)
                .await
                .is_some_and(|text| text.contains("admin account"))
        })
        .await;
        let answer = new.call(query_offset("G", "T")).await;
        assert_eq!(answer.ext.get("offset"), Some("0"));
        let answer = new.call(query_offset("G", "Own")).await;
        assert_eq!(answer.code, response::QUERY_NOT_FOUND);
    }
}

/// A fake name server that lists the set `old`, which has the topic T and does not answer. That set restarts during the
/// first lookup of T's route, and is missing from that one answer.
struct RestartDuringLookup {
    old_master: String,
    has_restarted: AtomicBool,
}

impl Service for RestartDuringLookup {
    type Session = ();

    fn open(&self, _connection: &Connection) {}

    fn request(&self, _session: &mut (), request: Command, answers: &mut Answers<'_>) {
        let body = match request.code {
            request::GET_BROKER_CLUSTER_INFO => json!({"brokerAddrTable": {
                "b0": {"brokerName": "b0", "brokerAddrs": {}},
                "old": {"brokerName": "old", "brokerAddrs": {"0": self.old_master}},
            }}),
            request::GET_ROUTEINFO_BY_TOPIC
                if request.ext.get("topic") == Some("T")
                    && self.has_restarted.swap(true, Ordering::Relaxed) =>
            {
                json!({"queueDatas": [{"brokerName": "b0"}, {"brokerName": "old"}]})
            }
            request::GET_ROUTEINFO_BY_TOPIC => json!({"queueDatas": [{"brokerName": "b0"}]}),
            _ => json!({}),
        };
        let answer = Command::response_to(&request, 0).with_body(body.to_string());
        answers.answer(request.id(), answer);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_set_that_restarts_during_a_lookup_of_the_route_may_still_have_readers() {
    let service = RestartDuringLookup {
        old_master: unused_address().to_string(),
        has_restarted: AtomicBool::new(false),
    };
    let config = ServerConfig::new("127.0.0.1:0".parse().unwrap());
    let name_server = Server::bind(config, Arc::new(service)).unwrap().spawn();
    let joined = format!("namesrvAddr={}", name_server.local_addr());
    let new = Harness::start(&[&joined, "accessMessageInMemoryMaxRatio=0"]).await;
    send(&new, 3).await;

    let start = async || new.call(query_offset("G", "T")).await;
    until_async("the end of the discovery round", async || {
        trouble(&new).await.is_some() || start().await.code == response::QUERY_NOT_FOUND
    })
    .await;
    assert_eq!(start().await.ext.get("offset"), Some("0"));
}
