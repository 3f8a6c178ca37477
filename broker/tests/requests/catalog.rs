//! Broker sets that follow a catalog. Each broker has its own way to it, which a test can cut.

mod catch_up;
mod changes;
mod membership;
mod tombstones;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use minimq_archive::{Simulated, Storage};
use minimq_common::temporary::TemporaryFolder;
use minimq_namesrv::LocalCatalogs;
use minimq_protocol::Command;
use minimq_protocol::body::{TopicConfig, TopicRouteData};
use minimq_protocol::catalog::content::{Content, Edits};
use minimq_protocol::catalog::entries::TopicEntry;
use minimq_protocol::catalog::map::{Entry, Opaque, Read, Reason, Refusal, StatusQuery, Version};
use minimq_protocol::catalog::sets::{
    CatalogMembership, Join, MembershipReport, SETS_FIELD, SetSettings, TOMBSTONE_FIELD,
};
use minimq_protocol::code::{request, response};
use minimq_protocol::header::TROUBLE;
use minimq_remoting::{
    Answers, CatalogClient, Client, Connection, FixedNameServers, Server, ServerConfig,
    ServerHandle, Service,
};
use minimq_test_servers::name_server;
use minimq_testkit::Keys;
use minimq_testkit::wait::until_async;

use super::journal::{commit, delete_topic, done, set_group};
use super::limits::create;
use super::support::{Harness, TIMEOUT, WITH_METRICS, new_client, send_request};
use super::timers::Time;

/// A broker's name server. It answers requests about the catalog itself, and passes the others to the plain name server
/// at `routes`. While it is cut, it refuses to read or change the catalog, as if there were no leader.
#[derive(Clone)]
struct Way {
    catalogs: Arc<Mutex<Arc<LocalCatalogs>>>,
    is_cut: Arc<AtomicBool>,
    /// Cuts it only for reads of the whole catalog.
    refuses_whole_reads: Arc<AtomicBool>,
    client: Client,
    routes: String,
}

impl Way {
    async fn answer(&self, request: &Command) -> Command {
        let catalogs = self.catalogs.lock().unwrap().clone();
        let is_cut = || {
            (request::READ_CATALOG..=request::STAGE_CATALOG).contains(&request.code)
                && self.is_cut.load(Ordering::SeqCst)
        };
        let no_leader =
            Refusal::new(Reason::NoLeader, "the test has cut the way").to_answer(request);
        let reads_whole = request.code == request::READ_CATALOG
            && Read::from_json(&request.body).is_ok_and(|read| read.known.is_none());
        if is_cut() || reads_whole && self.refuses_whole_reads.load(Ordering::SeqCst) {
            return no_leader;
        }
        let answer = catalogs.answer(request).await;
        // A poll fails if the way was cut, or the catalogs were replaced, while it waited.
        if is_cut()
            || request.code == request::READ_CATALOG
                && !Arc::ptr_eq(&catalogs, &self.catalogs.lock().unwrap())
        {
            return no_leader;
        }
        if answer.code != response::REQUEST_CODE_NOT_SUPPORTED {
            return answer;
        }
        let answer = self
            .client
            .call(&self.routes, request.clone(), TIMEOUT)
            .await;
        answer.map_or(no_leader, |answer| catalogs.announce(answer))
    }

    fn cut(&self, is_cut: bool) {
        self.is_cut.store(is_cut, Ordering::SeqCst);
    }

    fn listen(&self) -> ServerHandle {
        Server::bind(
            ServerConfig::new("127.0.0.1:0".parse().unwrap()),
            Arc::new(self.clone()),
        )
        .unwrap()
        .spawn()
    }
}

impl Service for Way {
    type Session = ();

    fn open(&self, _connection: &Connection) {}

    fn request(&self, _session: &mut (), request: Command, answers: &mut Answers<'_>) {
        let (way, responder) = (self.clone(), answers.later(request.id()));
        tokio::spawn(async move { responder.respond(way.answer(&request).await) });
    }
}

struct Site {
    time: Time,
    way: Way,
    catalog: CatalogClient,
    listeners: Vec<ServerHandle>,
    _routes: minimq_namesrv::Running,
    _folder: TemporaryFolder,
}

impl Site {
    /// With an empty catalog.
    async fn new() -> Self {
        let site = Self::without_catalog();
        site.publish("first", Vec::new()).await;
        site
    }

    fn without_catalog() -> Self {
        let folder = TemporaryFolder::new().unwrap();
        let routes = name_server(
            &Keys::name_server(folder.path()).set("deleteTopicWithBrokerRegistration", true),
        );
        let way = Way {
            catalogs: Arc::default(),
            is_cut: Arc::default(),
            refuses_whole_reads: Arc::default(),
            client: new_client().0,
            routes: routes.local_addr().to_string(),
        };
        let listener = way.listen();
        let servers = FixedNameServers {
            client: way.client.clone(),
            addresses: vec![listener.local_addr().to_string()],
        };
        Self {
            time: Time::new(),
            way,
            catalog: CatalogClient::new(Arc::new(servers), "C1"),
            listeners: vec![listener],
            _routes: routes,
            _folder: folder,
        }
    }

    /// Brokers that start from now on have an archive.
    fn add_archive(&mut self) {
        self.time.environment.archive = Some(Storage::simulated(&Simulated::default()));
    }

    async fn publish(&self, id: &str, entries: Vec<Entry>) {
        let version = Version::new(id.to_owned(), 1);
        let draft = self.catalog.stage(version, None, entries).await.unwrap();
        self.catalog.publish(draft).await.unwrap();
    }

    fn replace_catalogs(&self, catalogs: LocalCatalogs) {
        *self.way.catalogs.lock().unwrap() = Arc::new(catalogs);
    }

    async fn start(&mut self, set: &str, settings: &[&str]) -> (Harness, Way) {
        let way = Way {
            is_cut: Arc::default(),
            refuses_whole_reads: Arc::default(),
            client: new_client().0,
            ..self.way.clone()
        };
        let listener = way.listen();
        let own = [
            &*format!("brokerName={set}"),
            &*format!("namesrvAddr={}", listener.local_addr()),
        ]
        .map(str::to_owned);
        self.listeners.push(listener);
        (
            self.time
                .broker(&[&[&*own[0], &*own[1]], settings].concat())
                .await,
            way,
        )
    }

    /// Starts a broker with an empty store, which joins by itself.
    async fn member(&mut self, set: &str, settings: &[&str]) -> (Harness, Way) {
        let (broker, way) = self.start(set, settings).await;
        until_report(&broker, |report| {
            report.is_caught_up && report.sets.contains_key(set)
        })
        .await;
        (broker, way)
    }

    async fn content(&self) -> Content {
        let mut content = Content::default();
        content.update(self.catalog.read(&Read::default()).await.unwrap());
        content
    }

    async fn value(&self, key: &str) -> Option<String> {
        Some(self.content().await.entries.remove(key)?.value.0)
    }

    /// Sets entries without a broker's checks. In a topic's entry, `"sets":{"1,1,6":"a"}` gives set `a` one read queue,
    /// one write queue and the permission 6.
    async fn write(&self, entries: &[(&str, &str)]) {
        let values = entries
            .iter()
            .map(|(key, value)| (key.to_string(), Some(Opaque(value.to_string()))));
        let edits = Edits {
            values: values.collect(),
            ..Edits::default()
        };
        for proposal in self.content().await.proposals(edits) {
            self.catalog.propose(&proposal).await.unwrap();
        }
    }

    async fn until_applied(&self, broker: &Harness) {
        until_async("the catalog's revision", async || {
            let status = self.catalog.status(&StatusQuery::default()).await.unwrap();
            let report = report(broker).await;
            report.is_caught_up && report.applied == status.version
        })
        .await;
    }

    /// Adds the entries that only this set has, and lets it join.
    async fn join(&self, broker: &Harness) {
        let (settings, content) = (settings(broker).await, self.content().await);
        let missing = settings
            .own
            .iter()
            .filter(|(key, _)| !content.entries.contains_key(*key));
        self.write(&Vec::from_iter(
            missing.map(|(key, value)| (&**key, &*value.0)),
        ))
        .await;
        done(broker, self.join_request(&settings).await).await;
    }

    async fn join_request(&self, settings: &SetSettings) -> Command {
        let join = Join::new(self.content().await.version, settings.own.clone());
        Command::request(request::JOIN_CATALOG).with_body(join.to_wire())
    }

    async fn until_routed(&self, topic: &str, sets: &[&str]) {
        until_async("the route", async || {
            let answer = self
                .way
                .answer(&Command::request(request::GET_ROUTEINFO_BY_TOPIC).with_ext("topic", topic))
                .await;
            let queues = TopicRouteData::from_json(&answer.body)
                .unwrap_or_default()
                .queue_datas;
            queues.len() == sets.len()
                && queues
                    .iter()
                    .all(|queues| sets.contains(&&*queues.broker_name))
        })
        .await;
    }

    fn pass_seconds(&self, seconds: u64) {
        self.time.manual.advance(Duration::from_secs(seconds));
    }
}

fn entry(key: String, value: &str) -> Entry {
    let mut entry = Entry::default();
    entry.key = key;
    entry.value = Opaque(value.to_owned());
    entry
}

fn create_at(topic: &str, sets: &str) -> Command {
    create(topic).with_ext(SETS_FIELD, sets)
}

fn alter(topic: &str, attributes: &str) -> Command {
    create(topic).with_ext("attributes", attributes)
}

fn delete_with_tombstone(topic: &str) -> Command {
    delete_topic(topic).with_ext(TOMBSTONE_FIELD, "true")
}

fn delete_group(group: &str) -> Command {
    Command::request(request::DELETE_SUBSCRIPTIONGROUP)
        .with_ext("groupName", group)
        .with_ext("removeOffset", "true")
}

async fn report(broker: &Harness) -> MembershipReport {
    MembershipReport::from_json(
        &broker
            .call(Command::request(request::GET_CATALOG_STANDING))
            .await
            .body,
    )
    .unwrap()
}

async fn until_report(broker: &Harness, holds: impl Fn(&MembershipReport) -> bool) {
    until_async("the standing", async || holds(&report(broker).await)).await;
}

async fn settings(broker: &Harness) -> SetSettings {
    let answer = broker
        .call(Command::request(request::GET_SET_SETTINGS))
        .await;
    assert_eq!(answer.code, 0, "{}", answer.remark());
    SetSettings::from_json(&answer.body).unwrap()
}

async fn until_health_says(broker: &Harness, words: &str) {
    until_async(words, async || {
        broker
            .figures()
            .await
            .get(TROUBLE)
            .is_some_and(|trouble| trouble.contains(words))
    })
    .await;
}

async fn assert_refused(broker: &Harness, request: Command, words: &str) {
    let answer = broker.call(request).await;
    assert!(
        answer.code != 0 && answer.remark().contains(words),
        "no {words:?} in {}: {}",
        answer.code,
        answer.remark()
    );
}

async fn attribute(broker: &Harness, topic: &str, key: &str) -> Option<String> {
    let answer = broker
        .call(Command::request(request::GET_TOPIC_CONFIG).with_ext("topic", topic))
        .await;
    TopicConfig::from_json(&answer.body)
        .unwrap()
        .attributes?
        .remove(key)
}

async fn texts(broker: &Harness, topic: &str) -> Vec<String> {
    broker.broker.settle().await;
    super::promotion::texts(broker, topic).await
}
