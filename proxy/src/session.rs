//! One producer or consumer of an SDK. It has its own connection to each broker that it uses, so a broker lists it as any other
//! client. A session outlasts the client's connections, because a balancer may open one for each call.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use http::HeaderMap;
use minimq_common::clock::Clock;
use minimq_common::internal::{ByteCount, Charge};
use minimq_protocol::body::{ConsumeType, ConsumerRunningInfo, SubscriptionData};
use minimq_protocol::code::{request, response};
use minimq_protocol::{Command, Language};
use minimq_remoting::{Answers, Client, ClientConfig, ClientTls, ServerRequests};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use crate::call::header;
use crate::server::State;
use crate::status::{Refusal, Result, code};
use crate::telemetry;

/// A client chooses its id, so one of another account is another client.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) struct Identity {
    pub(crate) client_id: String,
    pub(crate) access_key: Option<String>,
}

/// What the attributes of a topic mean for sends.
#[derive(Clone, Copy)]
pub(crate) struct SendRules {
    /// The type of message that the topic is limited to.
    pub(crate) only_type: Option<i32>,
    /// A broker set stores a repeated send once.
    pub(crate) has_dedup_window: bool,
}

/// A topic that a client sends to.
pub(crate) struct Published {
    pub(crate) rules: SendRules,
    /// The topic as the client names it, which may be without its namespace.
    pub(crate) own_name: String,
    pub(crate) _charges: [Charge; 2],
}

/// A topic that a client receives.
pub(crate) struct Subscribed {
    pub(crate) data: SubscriptionData,
    pub(crate) _charges: [Charge; 2],
}

/// What a client does. Only calls that a broker has allowed change it.
#[derive(Default)]
pub(crate) struct Activity {
    pub(crate) published: BTreeMap<String, Published>,
    pub(crate) sends_transactions: bool,
    pub(crate) group: Option<String>,
    pub(crate) is_push: bool,
    pub(crate) subscriptions: BTreeMap<String, Subscribed>,
    /// Its open stream of Telemetry.
    pub(crate) stream: Option<telemetry::Sender>,
    /// How often it has said that it ends. Its waiting calls then end too.
    pub(crate) terminations: u64,
}

impl Activity {
    pub(crate) fn consume_type(&self) -> ConsumeType {
        if self.is_push {
            ConsumeType::ConsumePassively
        } else {
            ConsumeType::ConsumeActively
        }
    }

    pub(crate) fn subscription_data(&self) -> impl Iterator<Item = SubscriptionData> {
        self.subscriptions.values().map(|one| one.data.clone())
    }

    fn has_ended(&self) -> bool {
        self.terminations > 0 && self.group.is_none() && self.published.is_empty()
    }
}

/// The client as brokers know it.
pub(crate) struct Member {
    state: Weak<State>,
    pub(crate) identity: Identity,
    pub(crate) language: Language,
    pub(crate) version: String,
    /// When this proxy first heard of it.
    started_ms: i64,
    pub(crate) has_ignored_namespace: AtomicBool,
    pub(crate) subscription_bytes: ByteCount,
    pub(crate) activity: Mutex<Activity>,
    /// Wakes all waiters when its topics may have changed.
    pub(crate) topics_changed: Notify,
}

/// What gRPC libraries take in one message of a response, unless they are told otherwise.
pub(crate) const USUAL_FRAME_LIMIT: usize = 4 << 20;

impl Member {
    /// Whether its SDK reads a message of this encoded length. Otherwise the whole call would fail.
    pub(crate) fn can_take(&self, len: usize) -> bool {
        len <= USUAL_FRAME_LIMIT
            || !matches!(
                self.language,
                Language::Dotnet | Language::NodeJs | Language::Rust
            )
    }
}

pub(crate) struct Session {
    pub(crate) member: Arc<Member>,
    pub(crate) brokers: Client,
    /// Whose turn it is among the queues.
    pub(crate) turn: AtomicUsize,
}

impl Drop for Session {
    fn drop(&mut self) {
        if let Some(state) = self.member.state.upgrade() {
            let mut all = state.sessions.all.lock();
            if all
                .get(&self.member.identity)
                .is_some_and(|known| known.strong_count() == 0)
            {
                all.remove(&self.member.identity);
            }
        }
    }
}

/// All sessions. Each lives as long as a connection or a call has it, or it lingers.
pub(crate) struct Sessions {
    all: Mutex<HashMap<Identity, Weak<Session>>>,
    /// Each with the end of its last connection. A session that ends locks `all`, so this is never locked under that.
    lingering: Mutex<HashMap<Identity, (Arc<Session>, Instant)>>,
    tls: ClientTls,
}

impl Sessions {
    pub(crate) fn new(tls: ClientTls) -> Self {
        Self {
            all: Mutex::default(),
            lingering: Mutex::default(),
            tls,
        }
    }

    /// Keeps the session of a connection that has ended, unless its client has said that it ends.
    pub(crate) fn linger(&self, state: &State, session: Arc<Session>) {
        let identity = session.member.identity.clone();
        let has_ended = session.member.activity.lock().has_ended();
        let mut lingering = self.lingering.lock();
        if has_ended || state.stopping.is_cancelled() {
            lingering.remove(&identity);
        } else {
            lingering.insert(identity, (session, Instant::now()));
        }
    }

    /// Ends the sessions that have lingered long enough, and all of them when the proxy stops.
    pub(crate) async fn expire(state: Arc<State>) {
        let time = state.timings.linger;
        let lingering = &state.sessions.lingering;
        while state
            .stopping
            .run_until_cancelled(sleep(time / 8))
            .await
            .is_some()
        {
            lingering
                .lock()
                .retain(|_, (_, since)| since.elapsed() < time);
        }
        lingering.lock().clear();
    }

    /// Sessions that only linger must not keep a new client out.
    fn make_room_for(&self, identity: &Identity, most: usize) {
        let all = self.all.lock();
        if all.len() >= most && !all.contains_key(identity) {
            drop(all);
            self.lingering.lock().clear();
        }
    }

    pub(crate) fn open(
        &self,
        state: &Arc<State>,
        identity: &Identity,
        headers: &HeaderMap,
    ) -> Result<Arc<Session>> {
        let most = state.config.grpc.max_connections;
        self.make_room_for(identity, most);
        let mut all = self.all.lock();
        if let Some(session) = all.get(identity).and_then(Weak::upgrade) {
            return Ok(session);
        }
        if all.len() >= most {
            let why = format!(
                "the proxy has {most} producers and consumers, no more are allowed (grpcMaxConnections)"
            );
            return Err(Refusal::new(code::TOO_MANY_REQUESTS, why));
        }
        let member = Arc::new(Member {
            state: Arc::downgrade(state),
            identity: identity.clone(),
            language: language_of(header(headers, "x-mq-language")),
            version: header(headers, "x-mq-client-version")
                .chars()
                .take(32)
                .collect(),
            started_ms: Clock::system().now_ms(),
            has_ignored_namespace: AtomicBool::new(false),
            subscription_bytes: ByteCount::default(),
            activity: Mutex::default(),
            topics_changed: Notify::new(),
        });
        let config = ClientConfig {
            tls: self.tls.clone(),
            ..ClientConfig::default()
        };
        let brokers = state.memory.to_brokers.client(config, member.clone());
        let session = Arc::new(Session {
            brokers: brokers.map_err(|error| {
                Refusal::new(
                    code::INTERNAL_SERVER_ERROR,
                    format!("TLS of the proxy: {error}"),
                )
            })?,
            member,
            turn: AtomicUsize::new(fastrand::usize(..1 << 16)),
        });
        all.insert(identity.clone(), Arc::downgrade(&session));
        Ok(session)
    }

    /// The number of clients whose namespace is ignored.
    pub(crate) fn with_ignored_namespace(&self) -> usize {
        let members = self.members().into_iter();
        members
            .filter(|member| member.has_ignored_namespace.load(Ordering::Relaxed))
            .count()
    }

    pub(crate) fn members(&self) -> Vec<Arc<Member>> {
        // A session that ends takes the lock, so none is dropped under it.
        let all: Vec<_> = self.all.lock().values().cloned().collect();
        all.iter()
            .filter_map(|session| Some(session.upgrade()?.member.clone()))
            .collect()
    }
}

fn language_of(name: &str) -> Language {
    match Language::from_name(name.as_bytes()) {
        // That is what the SDK for Node.js says.
        Language::Http => Language::NodeJs,
        Language::Unknown(_) if name == "GOLANG" => Language::Go,
        Language::Unknown(_) if name == "DOT_NET" => Language::Dotnet,
        Language::Unknown(_) => Language::Other,
        known => known,
    }
}

impl Member {
    /// RocketMQ's `consumerStatus` fails without the type or the start time.
    fn running_info(&self) -> ConsumerRunningInfo {
        let activity = self.activity.lock();
        let consume_type = activity.consume_type();
        let started = self.started_ms.to_string();
        let properties = [
            (ConsumerRunningInfo::CONSUME_TYPE, consume_type.as_str()),
            (ConsumerRunningInfo::RECEIVES, "true"),
            (ConsumerRunningInfo::CLIENT_VERSION, &self.version),
            (ConsumerRunningInfo::CONSUMER_START_TIMESTAMP, &started),
        ];
        ConsumerRunningInfo {
            properties: properties
                .into_iter()
                .map(|(key, value)| (key.to_owned(), value.to_owned()))
                .collect(),
            subscription_set: activity.subscription_data().collect(),
            ..Default::default()
        }
    }
}

impl ServerRequests for Member {
    fn request(&self, request: Command, answers: &mut Answers<'_>) {
        match request.code {
            request::CHECK_TRANSACTION_STATE => {
                if let Some(state) = self.state.upgrade() {
                    telemetry::check_transaction(&state, self, &request);
                }
            }
            request::GET_CONSUMER_RUNNING_INFO => {
                let info = self.running_info();
                answers.answer(
                    request.id(),
                    Command::response_to(&request, response::SUCCESS).with_body(info.to_wire()),
                );
            }
            // The broker keeps the offsets and shares the messages, so its notices about them change nothing here.
            _ => answers.refuse(
                request.id(),
                response::REQUEST_CODE_NOT_SUPPORTED,
                "the client uses a gRPC SDK, to which the proxy does not pass this request on",
            ),
        }
    }
}
