//! The client through which actors call a broker. It bundles a connection, a seeded random generator and the model.

use std::time::Duration;

use fastrand::Rng;
use futures_util::future::BoxFuture;
use minimq_protocol::code::response;
use minimq_protocol::refusal::RefusalKind;
use minimq_protocol::{Command, Header, SerializeType};
use minimq_remoting::{CallError, Connection, Credentials, RequestSigner};
use tokio::sync::OwnedMutexGuard;

use super::Shared;
use super::model::{Model, Outcome};
use super::scenario::{ACCOUNT, Access, PASSWORD, Scenario};

/// Number of connections to each broker. Actors share them, so the broker reads the requests of several actors
/// together.
const SHARED_CONNECTIONS: u64 = 2;
/// A running broker must answer each request within this time, under any fault.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A broker's answer, or `None` if the connection was closed.
pub(super) struct Answer(pub(super) Option<Command>);

impl Answer {
    pub(super) fn ok(self) -> Option<Command> {
        self.0.filter(|answer| answer.code == response::SUCCESS)
    }

    /// `Refused` is only for errors that guarantee that the request had no effect. Other errors are `Unknown`.
    pub(super) fn outcome(&self) -> Outcome {
        use RefusalKind::{DiskFull, NotMaster, ReadingLog, StaleRoute, TooFewInSync};
        let Some(answer) = &self.0 else {
            return Outcome::Unknown;
        };
        match (answer.code, RefusalKind::of(answer)) {
            (response::SUCCESS, None) => Outcome::Acknowledged,
            _ if answer
                .remark()
                .starts_with("only a part of the request is done") =>
            {
                Outcome::Unknown
            }
            (response::TOPIC_NOT_EXIST | response::ILLEGAL_OPERATION, _)
            | (_, Some(DiskFull | NotMaster | ReadingLog | StaleRoute | TooFewInSync)) => {
                Outcome::Refused
            }
            _ => Outcome::Unknown,
        }
    }
}

/// The release of the application that a client plays.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Release {
    /// It subscribes to [`OLD_TAG`] only.
    Old,
    /// It has its group's selector.
    New,
}

/// A tag that every selector matches.
pub(super) const OLD_TAG: &str = "T0";

pub(super) struct Client {
    pub(super) model: Shared<Model>,
    pub(super) scenario: Scenario,
    pub(super) rng: Rng,
    pub(super) connection: Connection,
    pub(super) release: Release,
    pool: minimq_remoting::Client,
    /// The broker's index within its set. [`Self::node`] is its index in the network.
    host: usize,
    serialize: SerializeType,
}

impl Client {
    /// The total time for which the connected broker's process has been paused.
    pub(super) fn stalled_ms(&self) -> i64 {
        self.model.get().stalled_ms[self.host]
    }

    /// Returns `None` if the broker is down.
    pub(super) async fn connect(
        pool: minimq_remoting::Client,
        model: Shared<Model>,
        mut rng: Rng,
        host: usize,
    ) -> Option<Self> {
        let scenario = model.get().scenario;
        let connection_number = rng.u64(..SHARED_CONNECTIONS);
        Some(Self {
            connection: open(&pool, scenario.first_node + host, connection_number).await?,
            serialize: rng.choice([SerializeType::Json, SerializeType::Rocketmq])?,
            release: Release::New,
            model,
            scenario,
            rng,
            pool,
            host,
        })
    }

    /// Another client on the same connection.
    pub(super) fn fork(&mut self) -> Self {
        Self {
            model: self.model.clone(),
            rng: self.rng.fork(),
            connection: self.connection.clone(),
            pool: self.pool.clone(),
            ..*self
        }
    }

    /// Returns a client of the current master, or of the same broker if there is no master, on one of the shared
    /// connections.
    pub(super) async fn reconnect(&mut self) -> Option<Self> {
        let host = self.model.get().master.unwrap_or(self.host);
        Self::connect(self.pool.clone(), self.model.clone(), self.rng.fork(), host).await
    }

    /// Another client of the same broker, on a connection that nobody else uses. The caller closes it.
    pub(super) async fn with_dedicated_connection(&mut self) -> Option<Self> {
        let connection_number = self.rng.u64(SHARED_CONNECTIONS..);
        let connection = open(&self.pool, self.node(), connection_number).await?;
        Some(Self {
            connection,
            ..self.fork()
        })
    }

    /// The type and the text of this client's filter as a member of `group`.
    pub(super) fn filter_in(&self, group: &str) -> (&'static str, &'static str) {
        let selector = self.model.get().selector_of(group);
        match self.release {
            Release::Old => ("TAG", OLD_TAG),
            Release::New => (selector.language(), selector.expression()),
        }
    }

    pub(super) fn node(&self) -> usize {
        self.scenario.first_node + self.host
    }

    pub(super) fn is_at_master(&self) -> bool {
        self.model.get().master == Some(self.host)
    }

    /// Sends a request as the administrator. The request is queued before the future is polled, so calls made without
    /// an `await` between them reach the broker in one read, in order.
    pub(super) fn call(&self, request: Command) -> impl Future<Output = Answer> + use<> {
        self.call_as(ACCOUNT, request)
    }

    fn signed(&self, user: &str, mut request: Command) -> Command {
        if self.scenario.access == Access::Users {
            Credentials::new(user, PASSWORD).sign(&mut request);
        }
        request.with_serialize(self.serialize)
    }

    /// Panics if the request times out.
    pub(super) fn call_as(
        &self,
        user: &str,
        request: Command,
    ) -> impl Future<Output = Answer> + use<> {
        let is_admin = user == ACCOUNT;
        let (code, host, model) = (request.code, self.host, self.model.clone());
        let call = self
            .connection
            .start_call(self.signed(user, request), TIMEOUT);
        async move {
            let answer = async { call?.await }.await;
            assert!(
                !matches!(answer, Err(CallError::Timeout { .. })),
                "{host} never answers request {code}"
            );
            if let Ok(answer) = &answer
                && (answer.code == response::SYSTEM_ERROR
                    || answer.code == response::NO_PERMISSION && is_admin
                    || RefusalKind::of(answer).is_some())
            {
                let remark = answer.remark();
                // A malformed header is a bug in the actor, which would then test nothing.
                assert!(
                    !remark.starts_with("header field"),
                    "request {code}: {remark}"
                );
                // Drop paths from the logged text: temporary folders differ between runs, and the history must be
                // reproducible.
                let words = Vec::from_iter(remark.split(' ').filter(|word| !word.contains('/')));
                model.get().log_event(format!(
                    "{host} refuses request {code}: {}",
                    words.join(" ")
                ));
            }
            Answer(answer.ok().map(|answer| *answer))
        }
    }

    pub(super) fn call_with_header<'h>(
        &self,
        code: i32,
        header: &impl Header<'h>,
    ) -> BoxFuture<'static, Answer> {
        Box::pin(self.call(Command::request_with(code, header)))
    }

    pub(super) fn oneway(&self, request: Command) -> Option<()> {
        self.connection.oneway(self.signed(ACCOUNT, request)).ok()
    }

    /// Takes a named lock that keeps actors from doing the same job concurrently. Returns `None` if another actor holds
    /// it.
    pub(super) fn try_lock(&self, name: &str) -> Option<OwnedMutexGuard<()>> {
        let lock = self
            .model
            .get()
            .actor_locks
            .entry(name.to_owned())
            .or_default()
            .clone();
        lock.try_lock_owned().ok()
    }

    pub(super) fn one_in(&mut self, count: u8) -> bool {
        self.rng.u8(..count) == 0
    }

    pub(super) async fn pause_up_to(&mut self, max_ms: u64) {
        tokio::time::sleep(Duration::from_millis(self.rng.u64(..max_ms))).await;
    }

    pub(super) fn log_event(&self, event: String) {
        self.model
            .get()
            .log_event(format!("at {}, {event}", self.host));
    }
}

/// Opens a connection to a node. The pool keeps one connection per address, so the connection number is made part of
/// the address to allow several.
async fn open(
    pool: &minimq_remoting::Client,
    node: usize,
    connection_number: u64,
) -> Option<Connection> {
    pool.connect(&format!("{connection_number}.broker:{node}"))
        .await
        .ok()
}
