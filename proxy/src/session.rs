//! One producer or consumer of an SDK. It has its own connection to each broker that it uses. So a broker sees it as it sees any
//! other client: it lists it, renews its messages while it lives, and releases them when that connection ends.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, Weak};

use http::HeaderMap;
use minimq_protocol::body::{ConsumeType, ConsumerRunningInfo, SubscriptionData};
use minimq_protocol::code::{request, response};
use minimq_protocol::{Command, Language};
use minimq_remoting::{Answers, Client, ClientConfig, ClientTls, ServerRequests};
use parking_lot::Mutex;
use tokio::sync::Notify;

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

/// What a client does. Only calls that a broker has allowed change it.
#[derive(Default)]
pub(crate) struct Activity {
    /// The topics that it sends to, each with the type of message that the topic is limited to.
    pub(crate) published: BTreeMap<String, Option<i32>>,
    pub(crate) sends_transactions: bool,
    pub(crate) group: Option<String>,
    pub(crate) is_push: bool,
    pub(crate) subscriptions: BTreeMap<String, SubscriptionData>,
    /// Its open stream of Telemetry.
    pub(crate) stream: Option<telemetry::Sender>,
    /// How often it has said that it ends. Its waiting calls then end too.
    pub(crate) terminations: u64,
}

/// The client as brokers know it.
pub(crate) struct Member {
    state: Weak<State>,
    pub(crate) identity: Identity,
    pub(crate) language: Language,
    pub(crate) version: String,
    pub(crate) activity: Mutex<Activity>,
    /// Wakes all waiters when its topics may have changed.
    pub(crate) topics_changed: Notify,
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

/// All sessions. Each lives as long as a connection or a call has it.
pub(crate) struct Sessions {
    all: Mutex<HashMap<Identity, Weak<Session>>>,
    tls: ClientTls,
}

impl Sessions {
    pub(crate) fn new(tls: ClientTls) -> Self {
        Self {
            all: Mutex::default(),
            tls,
        }
    }

    pub(crate) fn open(
        &self,
        state: &Arc<State>,
        identity: &Identity,
        headers: &HeaderMap,
    ) -> Result<Arc<Session>> {
        let mut all = self.all.lock();
        let most = state.config.grpc.max_connections;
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

impl ServerRequests for Member {
    fn request(&self, request: Command, answers: &mut Answers<'_>) {
        match request.code {
            request::CHECK_TRANSACTION_STATE => {
                if let Some(state) = self.state.upgrade() {
                    telemetry::check_transaction(&state, self, &request);
                }
            }
            request::GET_CONSUMER_RUNNING_INFO => {
                let properties = [
                    (
                        ConsumerRunningInfo::CONSUME_TYPE,
                        ConsumeType::ConsumePop.as_str(),
                    ),
                    (ConsumerRunningInfo::CLIENT_VERSION, &self.version),
                ];
                let info = ConsumerRunningInfo {
                    properties: properties
                        .into_iter()
                        .map(|(key, value)| (key.to_owned(), value.to_owned()))
                        .collect(),
                    subscription_set: self
                        .activity
                        .lock()
                        .subscriptions
                        .values()
                        .cloned()
                        .collect(),
                    ..Default::default()
                };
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
