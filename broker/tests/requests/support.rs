//! A broker in this process, with a folder and a free port of its own, and raw requests to it.

pub(crate) mod wire;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use minimq_broker::{Broker, BrokerConfig, Environment, Timings};
use minimq_common::clock::{Clock, ManualTime};
use minimq_common::temporary::TemporaryFolder;
use minimq_protocol::body::{ConsumerData, HeartbeatData, KvTable, ProducerData, SubscriptionData};
use minimq_protocol::code::{request, response};
use minimq_protocol::header::*;
use minimq_protocol::message::properties::PropertiesBuf;
use minimq_protocol::message::{MessageView, split_records};
use minimq_protocol::wire::signature;
use minimq_protocol::{Command, perm};
use minimq_remoting::{Answers, Client, ClientConfig, ServerRequests};
use minimq_store::io::SimulatedDisk;
use minimq_test_servers::LocalBroker;
use minimq_testkit::wait::until_async;
use minimq_testkit::{Keys, ports};
use wire::Wire;

pub(crate) const TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) const WITH_METRICS: &[&str] = &[
    "metricsExporterType=PROM",
    "metricsPromExporterHost=127.0.0.1",
    "metricsPromExporterPort=0",
];

/// Where a manual clock stands at first, ms since 1970.
pub(crate) const START_MS: i64 = 1_800_000_000_000;

/// An environment whose clock moves only by hand.
pub(crate) fn manual_time() -> (Environment, ManualTime) {
    let (clock, time) = Clock::manual(START_MS);
    let mut environment = Environment::default();
    environment.clock = clock;
    (environment, time)
}

pub(crate) struct Harness {
    pub(crate) broker: Arc<Broker>,
    pub(crate) folder: Arc<TemporaryFolder>,
    pub(crate) client: Client,
    pub(crate) addr: String,
    pub(crate) received: Arc<Received>,
    local: LocalBroker,
}

fn now_ms() -> i64 {
    Clock::system().now_ms()
}

/// Records the broker's requests to a client, and answers each with its own body.
#[derive(Default)]
pub(crate) struct Received {
    pub(crate) requests: Mutex<Vec<Command>>,
    /// The code with which the client answers.
    pub(crate) answer: Mutex<i32>,
}

impl ServerRequests for Received {
    fn request(&self, request: Command, answers: &mut Answers<'_>) {
        let answer = Command::response_to(&request, *self.answer.lock().unwrap())
            .with_body(request.body.clone());
        answers.answer(request.id(), answer);
        self.requests.lock().unwrap().push(request);
    }
}

impl Received {
    pub(crate) fn of_code(&self, code: i32) -> Vec<Command> {
        let all = self.requests.lock().unwrap();
        all.iter()
            .filter(|request| request.code == code)
            .cloned()
            .collect()
    }
}

pub(crate) fn new_client() -> (Client, Arc<Received>) {
    let received = Arc::new(Received::default());
    let client = Client::with_requests(ClientConfig::default(), received.clone()).unwrap();
    (client, received)
}

fn copy_folder(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    let mut entries = Vec::from_iter(std::fs::read_dir(from).unwrap().map(Result::unwrap));
    // The log is copied last. If it were shorter than the checkpoint and the queues say, it would count as damaged.
    entries.sort_by_key(|entry| entry.file_name() == "commitlog");
    for entry in entries {
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy_folder(&entry.path(), &target);
        } else if let Err(error) = std::fs::copy(entry.path(), target) {
            // The running broker may have renamed a temporary file.
            assert_eq!(error.kind(), std::io::ErrorKind::NotFound, "{error}");
        }
    }
}

impl Harness {
    pub(crate) async fn start(settings: &[&str]) -> Self {
        Self::start_in(TemporaryFolder::new().unwrap(), settings).await
    }

    pub(crate) async fn start_in(folder: TemporaryFolder, settings: &[&str]) -> Self {
        Self::start_as(Environment::default(), folder, settings).await
    }

    pub(crate) async fn start_timed(settings: &[&str], shorten: impl FnOnce(&mut Timings)) -> Self {
        let mut environment = Environment::default();
        shorten(&mut environment.timings);
        Self::start_with(environment, settings).await
    }

    pub(crate) async fn start_with(environment: Environment, settings: &[&str]) -> Self {
        Self::start_as(environment, TemporaryFolder::new().unwrap(), settings).await
    }

    pub(crate) async fn start_as(
        environment: Environment,
        folder: TemporaryFolder,
        settings: &[&str],
    ) -> Self {
        let local = Self::configure(environment, &folder, settings);
        Self::open(Arc::new(folder), local).await
    }

    /// A broker that is not started.
    pub(crate) fn configure(
        environment: Environment,
        folder: &TemporaryFolder,
        settings: &[&str],
    ) -> LocalBroker {
        let at = |name: &str| folder.path().join(name);
        let keys = Keys::broker(&at("store"))
            .with([
                "brokerName=b0",
                "brokerClusterName=C1",
                "mappedFileSizeCommitLog=8388608",
                "maxHashSlotNum=1000",
                "maxIndexNum=4000",
            ])
            .set("aclFile", at("conf/plain_acl.yml").display());
        let mut local = LocalBroker::new(keys.with(settings));
        local.environment = environment;
        local.config_file = Some(at("broker.conf"));
        local
    }

    async fn open(folder: Arc<TemporaryFolder>, mut local: LocalBroker) -> Self {
        // Peers go on calling a broker that has stopped, so its port must not go to another test. The system may reuse
        // a port that it has chosen, but `ports` never does.
        let keys = local.keys.clone();
        if keys.config::<BrokerConfig>().get().server.listen_port == 0 {
            local.keys = local.keys.set("listenPort", ports::for_broker());
        }
        local.open().await;
        local.keys = keys;
        let (client, received) = new_client();
        Self {
            broker: local.state().clone(),
            addr: local.addr().to_string(),
            folder,
            client,
            received,
            local,
        }
    }

    pub(crate) async fn stop(self) {
        self.close().await;
    }

    /// Returns the stopped broker.
    async fn close(mut self) -> LocalBroker {
        self.client.close_all();
        drop(self.broker);
        self.local.stop().await;
        self.local
    }

    pub(crate) async fn restart(self) -> Self {
        self.restart_as(&[]).await
    }

    /// With further settings.
    pub(crate) async fn restart_as(self, further: &[&str]) -> Self {
        let folder = self.folder.clone();
        let mut local = self.close().await;
        local.keys = local.keys.with(further);
        Self::open(folder, local).await
    }

    /// Lets `edit` change the folder `config` while the broker is stopped.
    pub(crate) async fn restart_after(self, edit: impl FnOnce(&Path)) -> Self {
        let folder = self.folder.clone();
        let local = self.close().await;
        edit(&folder.path().join("store/config"));
        Self::open(folder, local).await
    }

    /// Cuts the power of the broker's simulated disk, and restarts the broker with only the data that was flushed.
    pub(crate) async fn restart_after_power_cut(mut self, disk: &SimulatedDisk) -> Self {
        drop(self.broker);
        disk.fail_power_before(0);
        self.local.take().stop().await.unwrap_err();
        self.local.environment.disk = Arc::new(disk.cut(|| false));
        Self::open(self.folder, self.local).await
    }

    /// The files as a crash would leave them now.
    pub(crate) fn copy_of_store(&self) -> TemporaryFolder {
        let folder = TemporaryFolder::new().unwrap();
        copy_folder(self.folder.path(), folder.path());
        folder
    }

    /// Simulates a power cut: starts another broker, with other settings, on a copy of the store whose log is cut at
    /// `end`.
    pub(crate) async fn cut_at(self, end: i64, settings: &[&str]) -> Self {
        let folder = self.copy_of_store();
        for file in std::fs::read_dir(folder.path().join("store/commitlog")).unwrap() {
            let path = file.unwrap().path();
            let base: i64 = path.file_name().unwrap().to_str().unwrap().parse().unwrap();
            let mut bytes = std::fs::read(&path).unwrap();
            let kept = usize::try_from(end - base).unwrap_or(0).min(bytes.len());
            bytes[kept..].fill(0);
            std::fs::write(&path, bytes).unwrap();
        }
        assert!(
            folder.path().join("store/abort").exists(),
            "it was running when it was cut"
        );
        self.stop().await;
        Self::start_in(folder, settings).await
    }

    pub(crate) fn socket_addr(&self) -> SocketAddr {
        self.local.addr()
    }

    pub(crate) async fn settle(&self) {
        self.local.settle().await;
    }

    pub(crate) fn connections(&self) -> usize {
        self.local.running().server().connection_count()
    }

    pub(crate) async fn connect(&self) -> Wire {
        Wire::connect(self.socket_addr()).await
    }

    /// Waits until a queue has this many messages.
    pub(crate) async fn until_readable(&self, topic: &str, queue_id: i32, count: i64) {
        until_async("all messages can be pulled", async || {
            let reader = self.broker.store.reader();
            reader.max_offset(topic, queue_id).get() >= count
        })
        .await;
    }

    pub(crate) async fn call(&self, request: Command) -> Command {
        self.client
            .call(&self.addr, request, TIMEOUT)
            .await
            .unwrap()
    }

    pub(crate) async fn create_topic(&self, topic: &str, queues: i32) {
        assert_eq!(self.try_create_topic(topic, queues).await, 0);
    }

    /// Creates a topic on a `SYNC_MASTER` without a slave, which makes the change but cannot confirm it.
    pub(crate) async fn create_topic_alone(&self, topic: &str) {
        assert_eq!(
            self.try_create_topic(topic, 1).await,
            response::SLAVE_NOT_AVAILABLE
        );
    }

    /// Returns the code of the answer.
    pub(crate) async fn try_create_topic(&self, topic: &str, queues: i32) -> i32 {
        let header = CreateTopicRequest {
            topic,
            default_topic: "TBW102",
            read_queue_nums: queues,
            write_queue_nums: queues,
            perm: perm::READ | perm::WRITE,
            topic_filter_type: "SINGLE_TAG",
            topic_sys_flag: Some(0),
            order: false,
            attributes: None,
        };
        let made = Command::request_with(request::UPDATE_AND_CREATE_TOPIC, &header);
        self.call(made).await.code
    }

    pub(crate) async fn send(
        &self,
        topic: &str,
        properties: &[(&str, &str)],
        body: &str,
    ) -> Command {
        let answer = self.call(send_request(topic, properties, body)).await;
        assert_eq!(answer.code, 0, "{}", answer.remark());
        answer
    }

    /// Pulls from queue 0 as group G. `filter` is an expression type and an expression.
    pub(crate) async fn pull(&self, topic: &str, offset: i64, filter: (&str, &str)) -> Command {
        self.call(pull_request("G", topic, offset, filter)).await
    }

    /// The broker's runtime information.
    pub(crate) async fn figures(&self) -> BTreeMap<String, String> {
        let answer = self
            .call(Command::request(request::GET_BROKER_RUNTIME_INFO))
            .await;
        KvTable::from_json(&answer.body).unwrap().table
    }

    /// The value of a metric with one series. The broker needs the settings [`WITH_METRICS`].
    pub(crate) fn metric(&self, name: &str) -> i64 {
        let addr = self.local.running().metrics_addr().unwrap();
        let mut answer = ureq::get(format!("http://{addr}/metrics")).call().unwrap();
        let page = answer.body_mut().read_to_string().unwrap();
        let series = format!("{name}{{");
        let line = page.lines().find(|line| line.starts_with(&series));
        let (_, value) = line.expect(name).rsplit_once(' ').unwrap();
        value.parse().unwrap()
    }

    /// Messages of queue 0 from an offset on.
    pub(crate) async fn messages(&self, topic: &str, offset: i64) -> Vec<MessageView> {
        let answer = self.pull(topic, offset, ("TAG", "*")).await;
        records(&answer)
    }

    pub(crate) async fn heartbeat(&self, heartbeat: &HeartbeatData) -> Command {
        let beat = Command::request(request::HEART_BEAT).with_body(heartbeat.to_wire());
        self.call(beat).await
    }

    pub(crate) async fn register_producer(&self, group: &str, client_id: &str) {
        let data = HeartbeatData {
            client_id: client_id.into(),
            producer_data_set: vec![ProducerData {
                group_name: group.into(),
            }],
            ..Default::default()
        };
        assert_eq!(self.heartbeat(&data).await.code, 0);
    }

    pub(crate) async fn register_consumer(
        &self,
        group: &str,
        topic: &str,
        filter: (&str, &str),
        version: i64,
    ) {
        assert_eq!(
            self.heartbeat(&consumer(group, topic, filter, version))
                .await
                .code,
            0
        );
    }
}

pub(crate) fn consumer(
    group: &str,
    topic: &str,
    filter: (&str, &str),
    version: i64,
) -> HeartbeatData {
    HeartbeatData {
        client_id: "client".into(),
        consumer_data_set: vec![ConsumerData {
            group_name: group.into(),
            subscription_data_set: vec![SubscriptionData {
                topic: topic.into(),
                expression_type: filter.0.into(),
                sub_string: filter.1.into(),
                sub_version: version,
                ..Default::default()
            }],
            ..Default::default()
        }],
        ..Default::default()
    }
}

pub(crate) use minimq_testkit::wait::let_pass;

pub(crate) fn records(answer: &Command) -> Vec<MessageView> {
    split_records(answer.body.clone())
        .map(Result::unwrap)
        .collect()
}

pub(crate) fn send_request(topic: &str, properties: &[(&str, &str)], body: &str) -> Command {
    send_request_with(request::SEND_MESSAGE, topic, properties, body)
}

pub(crate) fn send_request_with(
    code: i32,
    topic: &str,
    properties: &[(&str, &str)],
    body: &str,
) -> Command {
    let mut text = PropertiesBuf::new();
    for (name, value) in properties {
        text.push(name, value);
    }
    let header = SendMessageRequest {
        producer_group: "PG",
        topic,
        default_topic: "TBW102",
        default_topic_queue_nums: 1,
        queue_id: 0,
        sys_flag: 0,
        born_timestamp: now_ms(),
        flag: 7,
        properties: Some(text.as_str()),
        reconsume_times: Some(0),
        unit_mode: false,
        max_reconsume_times: None,
        batch: false,
        bname: None,
    };
    let command = match code {
        request::SEND_MESSAGE | request::SEND_REPLY_MESSAGE => Command::request_with(code, &header),
        _ => Command::request_with(code, &SendMessageRequestV2(header)),
    };
    command.with_body(body.to_owned())
}

pub(crate) fn pull_request(group: &str, topic: &str, offset: i64, filter: (&str, &str)) -> Command {
    let header = PullMessageRequest {
        consumer_group: group,
        topic,
        queue_id: 0,
        queue_offset: offset,
        max_msg_nums: 32,
        sys_flag: minimq_protocol::message::sys_flag::pull::SUBSCRIPTION,
        commit_offset: 0,
        suspend_timeout_millis: 0,
        subscription: Some(filter.1),
        sub_version: 0,
        expression_type: Some(filter.0),
        max_msg_bytes: None,
        bname: None,
    };
    Command::request_with(request::PULL_MESSAGE, &header)
}

/// Warnings and errors that this process has logged since this was first called.
pub(crate) fn warnings() -> &'static Mutex<Vec<String>> {
    static LINES: Mutex<Vec<String>> = Mutex::new(Vec::new());
    static LISTENS: std::sync::Once = std::sync::Once::new();
    LISTENS.call_once(|| tracing::subscriber::set_global_default(Warnings(&LINES)).unwrap());
    &LINES
}

struct Warnings(&'static Mutex<Vec<String>>);

struct Line(String);

impl tracing::field::Visit for Line {
    fn record_debug(&mut self, field: &tracing::field::Field, value: &dyn std::fmt::Debug) {
        self.0.push_str(&format!("{field}={value:?} "));
    }
}

impl tracing::Subscriber for Warnings {
    fn enabled(&self, metadata: &tracing::Metadata<'_>) -> bool {
        *metadata.level() <= tracing::Level::WARN
    }

    fn new_span(&self, _span: &tracing::span::Attributes<'_>) -> tracing::span::Id {
        tracing::span::Id::from_u64(1)
    }

    fn record(&self, _span: &tracing::span::Id, _values: &tracing::span::Record<'_>) {}

    fn record_follows_from(&self, _span: &tracing::span::Id, _follows: &tracing::span::Id) {}

    fn event(&self, event: &tracing::Event<'_>) {
        let mut line = Line(String::new());
        event.record(&mut line);
        self.0.lock().unwrap().push(line.0);
    }

    fn enter(&self, _span: &tracing::span::Id) {}

    fn exit(&self, _span: &tracing::span::Id) {}
}

pub(crate) fn signed(mut command: Command, access_key: &str, secret: &str) -> Command {
    command.ext.push(signature::ACCESS_KEY, access_key);
    let signature = signature::sign(secret, command.ext.iter(), &command.body);
    command.ext.push(signature::SIGNATURE, &signature);
    command
}
