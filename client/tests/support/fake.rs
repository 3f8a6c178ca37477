//! [`Fake`] is name server, broker and filter server at once. It records all requests, and tests can script its
//! answers.

use std::collections::{BTreeMap, VecDeque};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use minimq_client::{Client, ClientBuilder, SerializeType};
use minimq_protocol::body::{
    BrokerData, ConsumerIdList, LockBatchBody, LockBatchResponseBody, QueueData, TopicRouteData,
};
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{
    GetMaxOffsetResponse, GetMinOffsetResponse, GetRouteInfoRequest, PullMessageResponse,
    QueryConsumerOffsetResponse, SendMessageResponse,
};
use minimq_protocol::json::Flavour;
use minimq_protocol::message::{RecordFields, crc};
use minimq_protocol::refusal::{self, RefusalKind};
use minimq_protocol::{Command, perm};
use minimq_remoting::{
    Answers, Connection, Responder, Server, ServerConfig, ServerHandle, ServerTls, Service,
};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::WAIT;

/// The store time of the messages that [`Fake::deliver`] makes.
pub const STORED_MS: i64 = 1_700_000_000_001;

/// How a fake answers a request.
pub enum Reply {
    /// With its default answer.
    Usual,
    /// With this code and remark.
    Refusal(i32, &'static str),
    /// With success, and what this function adds.
    With(Box<dyn FnOnce(Command) -> Command>),
    /// With its default answer, but another code.
    Code(i32),
    /// Not before [`Fake::answer_one`] is called.
    Wait,
}

/// What becomes of the request at which a fake goes away.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LastRequest {
    Answered,
    Unanswered,
}

struct Departure {
    /// Counts from 1.
    at_request: usize,
    last: LastRequest,
    reached: oneshot::Sender<()>,
}

type Script = Box<dyn FnMut(&Command) -> Reply + Send>;

#[derive(Clone)]
pub struct Fake {
    pub addr: SocketAddr,
    state: Arc<State>,
    server: Arc<ServerHandle>,
}

struct State {
    broker: String,
    /// Its own address, as its routes name it.
    own: Mutex<String>,
    /// Whether its routes name it as a filter server.
    filters: Mutex<bool>,
    other_filter_servers: Mutex<Vec<String>>,
    is_hung: Mutex<bool>,
    departure: Mutex<Option<Departure>>,
    members: Mutex<Vec<String>>,
    /// Number of filter uploads to refuse because the filter is still being compiled. Pulls with a filter are refused
    /// until then.
    refused_uploads: Mutex<usize>,
    wants_upload: Mutex<bool>,
    requests: Mutex<Vec<Command>>,
    last_connection: Mutex<Option<Connection>>,
    scripts: Mutex<BTreeMap<i32, Script>>,
    /// Name and address of further brokers in its routes.
    beside: Mutex<Vec<(String, String)>>,
    /// Requests that wait for [`Fake::answer_one`], oldest first.
    waiting: Mutex<VecDeque<(Command, Responder)>>,
    /// Pulls that wait for messages.
    held: Mutex<Vec<(Command, Responder)>>,
}

impl Fake {
    /// Starts a fake as a broker with this name. Each topic has four queues.
    pub async fn start(broker: &str) -> Self {
        Self::start_with(broker, ServerTls::default()).await
    }

    pub async fn start_with(broker: &str, tls: ServerTls) -> Self {
        Self::start_at(Ipv4Addr::LOCALHOST, broker, tls)
    }

    /// Starts a fake at a loopback address of its own, so that no other test gets its port when it goes away.
    pub fn start_on_own_host(broker: &str) -> Self {
        static NEXT_HOST: AtomicU32 = AtomicU32::new(Ipv4Addr::new(127, 77, 0, 1).to_bits());
        let host = NEXT_HOST.fetch_add(1, Ordering::Relaxed);
        Self::start_at(host.into(), broker, ServerTls::default())
    }

    fn start_at(host: Ipv4Addr, broker: &str, tls: ServerTls) -> Self {
        let state = Arc::new(State {
            broker: broker.to_owned(),
            own: Mutex::default(),
            filters: Mutex::new(true),
            other_filter_servers: Mutex::default(),
            is_hung: Mutex::default(),
            departure: Mutex::default(),
            members: Mutex::default(),
            refused_uploads: Mutex::default(),
            wants_upload: Mutex::default(),
            requests: Mutex::default(),
            last_connection: Mutex::default(),
            scripts: Mutex::default(),
            beside: Mutex::default(),
            waiting: Mutex::default(),
            held: Mutex::default(),
        });
        let config = ServerConfig {
            tls,
            ..ServerConfig::new((host, 0).into())
        };
        let server = Server::bind(config, Arc::new(Serving(state.clone())))
            .unwrap()
            .spawn();
        let addr = server.local_addr();
        *state.own.lock() = addr.to_string();
        Self {
            addr,
            state,
            server: Arc::new(server),
        }
    }

    pub fn member(&self, client_id: &str) {
        self.members(&[client_id]);
    }

    /// Sets the members that it lists for every group.
    pub fn members(&self, client_ids: &[&str]) {
        *self.state.members.lock() = client_ids.iter().map(|id| (*id).to_owned()).collect();
    }

    /// Sets whether its routes name it as a filter server, which they do at first.
    pub fn filters(&self, on: bool) {
        *self.state.filters.lock() = on;
    }

    pub fn add_filter_server(&self, other: &Fake) {
        self.state
            .other_filter_servers
            .lock()
            .push(other.addr.to_string());
    }

    /// From now on it answers no request.
    pub fn hang(&self) {
        *self.state.is_hung.lock() = true;
    }

    /// Closes its port and its connections.
    pub async fn go_away(&self) {
        self.server.shutdown(Duration::ZERO).await;
    }

    /// Goes away when it has received so many requests.
    pub fn go_away_at(&self, at_request: usize, last: LastRequest) {
        let (reached, is_reached) = oneshot::channel();
        *self.state.departure.lock() = Some(Departure {
            at_request,
            last,
            reached,
        });
        let server = Arc::downgrade(&self.server);
        tokio::spawn(async move {
            if is_reached.await.is_ok()
                && let Some(server) = server.upgrade()
            {
                server.shutdown(Duration::ZERO).await;
            }
        });
    }

    /// Refuses this many filter uploads, as if the filter were still being compiled.
    pub fn refuse_uploads(&self, count: usize) {
        *self.state.refused_uploads.lock() = count;
        *self.state.wants_upload.lock() = true;
    }

    pub fn client_builder(&self) -> ClientBuilder {
        Client::builder().name_servers(self.addr.to_string())
    }

    /// Connects the client, and lists it as the only member of every group.
    pub async fn client_of(&self, builder: ClientBuilder) -> Client {
        let client = builder.build().await.unwrap();
        self.member(client.client_id());
        client
    }

    /// A connected client with binary headers, which is the only member of every group.
    pub async fn client(&self) -> Client {
        let builder = self.client_builder();
        self.client_of(builder.header_encoding(SerializeType::Rocketmq))
            .await
    }

    pub fn script(&self, code: i32, script: impl FnMut(&Command) -> Reply + Send + 'static) {
        self.state.scripts.lock().insert(code, Box::new(script));
    }

    /// Adds another fake to the routes as a broker.
    pub fn beside(&self, other: &Fake) {
        let broker = (other.state.broker.clone(), other.addr.to_string());
        self.state.beside.lock().push(broker);
    }

    /// Removes the other brokers from its routes.
    pub fn alone(&self) {
        self.state.beside.lock().clear();
    }

    /// From now on its routes name an address where nothing listens.
    pub fn move_away(&self) {
        *self.state.own.lock() = format!("127.0.0.1:{}", minimq_testkit::ports::free(1));
    }

    /// Waits for a request with this code for which `wanted` returns true.
    pub async fn first(&self, what: &str, code: i32, wanted: impl Fn(&Command) -> bool) -> Command {
        let find = || self.requests(code).into_iter().find(&wanted);
        WAIT.until_async(what, async || find().is_some()).await;
        find().unwrap()
    }

    /// Number of pulls that wait for messages.
    pub fn held(&self) -> usize {
        self.state.held.lock().len()
    }

    /// Answers the held pull of the topic's queue 0 with messages that have these bodies. Waits for a pull if there is
    /// none.
    pub async fn deliver(&self, topic: &str, bodies: &[&str]) {
        self.deliver_from(topic, None, STORED_MS, bodies).await;
    }

    /// As [`Self::deliver`], for messages with this store time. With `first_offset`, they begin there, and not at the
    /// offset of the pull.
    pub async fn deliver_from(
        &self,
        topic: &str,
        first_offset: Option<i64>,
        stored_ms: i64,
        bodies: &[&str],
    ) {
        let own = |(pull, _): &(Command, Responder)| {
            pull.ext.get("topic") == Some(topic) && pull.ext.get("queueId") == Some("0")
        };
        let find = || self.state.held.lock().iter().position(own);
        WAIT.until_async("the queue is pulled", async || find().is_some())
            .await;
        let at = find().unwrap();
        let (pull, responder) = self.state.held.lock().swap_remove(at);
        let offset =
            first_offset.unwrap_or_else(|| pull.ext.get("queueOffset").unwrap().parse().unwrap());
        let records: Vec<u8> = (offset..)
            .zip(bodies)
            .flat_map(|(offset, body)| record(topic, offset, stored_ms, body))
            .collect();
        let next = offset + i64::try_from(bodies.len()).unwrap();
        let answer =
            Command::response_to(&pull, response::SUCCESS).with_header(&PullMessageResponse {
                suggest_which_broker_id: 0,
                next_begin_offset: next,
                min_offset: 0,
                max_offset: next,
            });
        responder.respond(answer.with_body(records));
    }

    /// Number of requests that wait for [`Self::answer_one`].
    pub fn waiting(&self) -> usize {
        self.state.waiting.lock().len()
    }

    /// Gives the oldest waiting request its default answer.
    pub fn answer_one(&self) {
        let (command, responder) = self.state.waiting.lock().pop_front().unwrap();
        let answer = self.state.usual(&command);
        responder.respond(answer.expect("it has a usual answer"));
    }

    /// The connection that was opened last.
    pub fn connection(&self) -> Connection {
        self.state.last_connection.lock().clone().unwrap()
    }

    pub fn all_requests(&self) -> Vec<Command> {
        self.state.requests.lock().clone()
    }

    pub fn requests(&self, code: i32) -> Vec<Command> {
        let all = self.state.requests.lock();
        all.iter().filter(|one| one.code == code).cloned().collect()
    }
}

pub fn record(topic: &str, offset: i64, stored_ms: i64, body: &str) -> Vec<u8> {
    let host = SocketAddr::from(([127, 0, 0, 1], 1));
    let fields = RecordFields {
        topic,
        queue_id: 0,
        flag: 0,
        queue_offset: offset,
        physical_offset: offset * 100,
        sys_flag: 0,
        born_timestamp: 1_700_000_000_000,
        born_host: host,
        store_timestamp: stored_ms,
        store_host: host,
        reconsume_times: 0,
        prepared_transaction_offset: 0,
        body_crc: crc::body_crc(body.as_bytes()),
        body: body.as_bytes(),
        properties: b"",
        appended_properties: &[],
    };
    fields.encode().unwrap().to_vec()
}

struct Serving(Arc<State>);

impl Service for Serving {
    type Session = ();

    fn open(&self, connection: &Connection) {
        *self.0.last_connection.lock() = Some(connection.clone());
    }

    fn request(&self, (): &mut (), command: Command, answers: &mut Answers<'_>) {
        let state = &self.0;
        let id = command.id();
        state.requests.lock().push(command.clone());
        let count = state.requests.lock().len();
        if let Some(departure) = state
            .departure
            .lock()
            .take_if(|departure| count >= departure.at_request)
        {
            *state.is_hung.lock() = departure.last == LastRequest::Unanswered;
            _ = departure.reached.send(());
        }
        let reply = match state.scripts.lock().get_mut(&command.code) {
            _ if *state.is_hung.lock() => Reply::Wait,
            Some(script) => script(&command),
            None => Reply::Usual,
        };
        let code = match reply {
            Reply::Usual => None,
            Reply::Code(code) => Some(code),
            Reply::Refusal(code, remark) => return answers.refuse(id, code, remark),
            Reply::With(add) => {
                let done = Command::response(id, response::SUCCESS);
                return answers.answer(id, add(done));
            }
            Reply::Wait => {
                let later = (command, answers.later(id));
                return state.waiting.lock().push_back(later);
            }
        };
        if command.code == request::UNREGISTER_CLIENT {
            // The consumer has left, so its held pulls need no answer.
            let group = command.ext.get("consumerGroup");
            let left = |pull: &Command| pull.ext.get("consumerGroup") == group;
            state.held.lock().retain(|(pull, _)| !left(pull));
        }
        match state.usual(&command) {
            Some(mut answer) => {
                answer.code = code.unwrap_or(answer.code);
                answers.answer(id, answer);
            }
            None => {
                let later = answers.later(id);
                state.held.lock().push((command, later));
            }
        }
    }
}

impl State {
    /// The default answer. `None` for a pull, which is held.
    fn usual(&self, command: &Command) -> Option<Command> {
        let refusal = |kind: RefusalKind| {
            let answer = Command::response_to(command, response::SYSTEM_ERROR);
            Some(answer.with_ext(refusal::FIELD, kind.name()))
        };
        let done = Command::response_to(command, response::SUCCESS);
        let answer = match command.code {
            request::GET_ROUTEINFO_BY_TOPIC => {
                let wanted: GetRouteInfoRequest = command.header().unwrap();
                done.with_body(self.route(wanted.topic).to_json(Flavour::Standard))
            }
            request::GET_CONSUMER_LIST_BY_GROUP => {
                let body = ConsumerIdList {
                    consumer_id_list: self.members.lock().clone(),
                };
                done.with_body(body.to_wire())
            }
            request::QUERY_CONSUMER_OFFSET => {
                done.with_header(&QueryConsumerOffsetResponse { offset: 0 })
            }
            request::GET_MAX_OFFSET => done.with_header(&GetMaxOffsetResponse { offset: 0 }),
            request::GET_MIN_OFFSET => done.with_header(&GetMinOffsetResponse { offset: 0 }),
            request::LOCK_BATCH_MQ => {
                let asked = LockBatchBody::from_json(&command.body).unwrap();
                let body = LockBatchResponseBody {
                    lock_ok_mq_set: asked.mq_set,
                };
                done.with_body(body.to_wire())
            }
            request::SEND_MESSAGE_V2 | request::SEND_BATCH_MESSAGE => {
                done.with_header(&SendMessageResponse {
                    msg_id: "7F00000100002A9F0000000000000000",
                    queue_id: 0,
                    queue_offset: 0,
                    ..SendMessageResponse::default()
                })
            }
            request::REGISTER_MESSAGE_FILTER_CLASS => {
                let mut refused = self.refused_uploads.lock();
                if *refused > 0 {
                    *refused -= 1;
                    return refusal(RefusalKind::FilterPending);
                }
                *self.wants_upload.lock() = false;
                done
            }
            request::PULL_MESSAGE => {
                let topic = command.ext.get("topic");
                let retries = topic.is_some_and(|topic| topic.starts_with('%'));
                if *self.wants_upload.lock() && !retries {
                    return refusal(RefusalKind::FilterMissing);
                }
                return None;
            }
            _ => done,
        };
        Some(answer)
    }

    fn route(&self, topic: &str) -> TopicRouteData {
        let own = self.own.lock().clone();
        let queues = if topic.starts_with('%') { 1 } else { 4 };
        let mut servers = if *self.filters.lock() {
            BTreeMap::from([(own.clone(), vec![own.clone()])])
        } else {
            BTreeMap::new()
        };
        for other in &*self.other_filter_servers.lock() {
            servers.entry(own.clone()).or_default().push(other.clone());
        }
        let mut brokers = vec![(self.broker.clone(), own)];
        brokers.extend(self.beside.lock().iter().cloned());
        let queue_data = |(name, _): &(String, String)| QueueData {
            broker_name: name.clone(),
            perm: perm::READ | perm::WRITE,
            read_queue_nums: queues,
            write_queue_nums: queues,
            ..QueueData::default()
        };
        let broker_data = |(name, addr): &(String, String)| BrokerData {
            broker_name: name.clone(),
            broker_addrs: BTreeMap::from([(0, addr.clone())]),
            cluster: None,
        };
        TopicRouteData {
            queue_datas: brokers.iter().map(queue_data).collect(),
            broker_datas: brokers.iter().map(broker_data).collect(),
            filter_server_table: servers,
            ..TopicRouteData::default()
        }
    }
}
