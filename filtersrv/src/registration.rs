//! Registers this filter server with its broker: at startup, periodically, and when the connection is lost. The broker
//! removes a filter server whose connection ends, so this server unregisters by closing the connection.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use minimq_common::config::Config;
use minimq_common::listen::is_confined;
use minimq_protocol::Command;
use minimq_protocol::code::{request, response};
use minimq_protocol::gateway::{CHECKS_ACCESS_FIELD, OPEN_ACCESS_FIELD};
use minimq_protocol::header::{
    CONFINED, JUDGES, PullMessageRequest, RegisterFilterServerRequest, RegisterFilterServerResponse,
};
use minimq_protocol::message::sys_flag::pull as pull_flag;
use minimq_protocol::name::{FILTERSRV_CONSUMER_GROUP, SELF_TEST_TOPIC};
use minimq_protocol::remark::Remark;
use minimq_remoting::{CallError, Client, Connection, Credentials, RequestSigner};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::config::FiltersrvConfig;

const TIMEOUT: Duration = Duration::from_secs(3);
/// The pause after a failed registration. It does not grow, because once the broker is back, groups with filters cannot
/// consume until this server has registered.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BrokerIdentity {
    pub(crate) name: String,
    pub(crate) id: i64,
    admission: Admission,
}

/// Which clients the broker admits, as it has declared at the registration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Admission {
    Anybody,
    Accounts,
    /// The broker has not answered yet, is RocketMQ's, or checks only certificates.
    Unknown,
}

impl Admission {
    fn of(answer: &Command) -> Self {
        if answer.ext.contains(OPEN_ACCESS_FIELD) {
            Self::Anybody
        } else if answer.ext.contains(CHECKS_ACCESS_FIELD) {
            Self::Accounts
        } else {
            Self::Unknown
        }
    }
}

pub(crate) struct Registration {
    broker_addr: String,
    /// The address at which consumers reach this server. Set when the port is bound, before `run`.
    address: OnceLock<String>,
    is_confined: bool,
    interval: Duration,
    /// The client for registrations and for the broker's requests. Pulls use a separate connection.
    client: Client,
    identity: watch::Sender<Option<BrokerIdentity>>,
    /// Why the last registration failed. Also set before the first attempt.
    failure: Mutex<Option<String>>,
}

impl Registration {
    pub(crate) fn new(config: &Config<FiltersrvConfig>, client: Client) -> Self {
        let settings = config.get();
        Self {
            broker_addr: settings.connect_which_broker.clone(),
            address: OnceLock::new(),
            is_confined: is_confined(config),
            interval: Duration::from_millis(settings.register_interval),
            client,
            identity: watch::Sender::new(None),
            failure: Mutex::new(Some("it has not answered".to_owned())),
        }
    }

    /// Only the first call has an effect.
    pub(crate) fn set_address(&self, address: String) {
        let _ = self.address.set(address);
    }

    pub(crate) fn admission(&self) -> Admission {
        self.identity
            .borrow()
            .as_ref()
            .map_or(Admission::Unknown, |broker| broker.admission)
    }

    pub(crate) fn address(&self) -> &str {
        self.address.get().map_or("", String::as_str)
    }

    /// `None` before the first registration.
    pub(crate) fn broker(&self) -> Option<BrokerIdentity> {
        self.identity.borrow().clone()
    }

    /// A health message if the last registration has failed, or none has succeeded yet.
    pub(crate) fn problem(&self) -> Option<String> {
        let failure = self.failure.lock().clone()?;
        Some(format!(
            "the broker {} has not taken this filter server yet: {failure}",
            self.broker_addr
        ))
    }

    pub(crate) async fn wait_until_registered(&self) {
        // `self` owns the sender, so this cannot fail.
        let _ = self.identity.subscribe().wait_for(Option::is_some).await;
    }

    /// Keeps this server registered until `stop`, then unregisters it.
    pub(crate) async fn run(self: Arc<Self>, stop: CancellationToken) {
        loop {
            let earliest_retry = Instant::now() + RETRY_INTERVAL;
            let attempt = tokio::select! {
                attempt = self.register() => attempt,
                () = stop.cancelled() => break,
            };
            let failure = attempt.as_ref().err().cloned();
            let previous_failure = std::mem::replace(&mut *self.failure.lock(), failure);
            let (wait, connection) = match attempt {
                Ok((connection, identity)) => {
                    self.record_identity(identity, &connection).await;
                    (self.interval, Some(connection))
                }
                Err(reason) => {
                    if previous_failure.as_ref() != Some(&reason) {
                        tracing::warn!(
                            broker = self.broker_addr,
                            reason,
                            "registration failed, next attempt in {} s",
                            RETRY_INTERVAL.as_secs()
                        );
                    }
                    (RETRY_INTERVAL, None)
                }
            };
            tokio::select! {
                () = stop.cancelled() => break,
                () = tokio::time::sleep(wait) => {}
                () = closed(connection.as_ref()) => {
                    tracing::warn!(broker = self.broker_addr, "the connection to the broker was lost");
                    // Register again at once, but not more often than once a second: a broker may accept each
                    // registration and then close the connection.
                    tokio::select! {
                        () = stop.cancelled() => break,
                        () = tokio::time::sleep_until(earliest_retry) => {}
                    }
                }
            }
        }
        self.client.close_all();
    }

    async fn register(&self) -> Result<(Connection, BrokerIdentity), String> {
        let header = RegisterFilterServerRequest {
            filter_server_addr: self.address(),
        };
        // `JUDGES` tells the broker that this server can run deployed filters.
        let mut command = Command::request_with(request::REGISTER_FILTER_SERVER, &header)
            .with_ext(JUDGES, "true");
        if self.is_confined {
            command.ext.push(CONFINED, "true");
        }
        let error_text = |error: CallError| error.to_string();
        let connection = self
            .client
            .connect(&self.broker_addr)
            .await
            .map_err(error_text)?;
        let answer = connection
            .call(command, TIMEOUT)
            .await
            .map_err(error_text)?;
        if answer.code != response::SUCCESS {
            return Err(format!(
                "the broker answers {}: {}",
                answer.code,
                answer.remark()
            ));
        }
        let header: RegisterFilterServerResponse<'_> =
            answer.header().map_err(|error| error.to_string())?;
        let identity = BrokerIdentity {
            name: header.broker_name.to_owned(),
            id: header.broker_id,
            admission: Admission::of(&answer),
        };
        Ok((connection, identity))
    }

    async fn record_identity(&self, identity: BrokerIdentity, connection: &Connection) {
        let has_changed = self
            .identity
            .send_replace(Some(identity.clone()))
            .is_none_or(|old| old != identity);
        if has_changed {
            tracing::info!(
                broker = identity.name,
                id = identity.id,
                address = self.address(),
                "registered"
            );
            self.log_if_subscribe_denied(connection).await;
        }
    }

    /// Pulls from a test topic that every broker has, and logs an error if this server's account may not subscribe.
    async fn log_if_subscribe_denied(&self, connection: &Connection) {
        let header = PullMessageRequest {
            consumer_group: FILTERSRV_CONSUMER_GROUP,
            topic: SELF_TEST_TOPIC,
            max_msg_nums: 1,
            sys_flag: pull_flag::SUBSCRIPTION,
            subscription: Some("*"),
            ..PullMessageRequest::default()
        };
        let command = Command::request_with(request::PULL_MESSAGE, &header);
        if let Ok(answer) = connection.call(command, TIMEOUT).await
            && Remark::parse(answer.remark()).denial(answer.code).is_some()
        {
            tracing::error!(
                remark = answer.remark(),
                "the account accessKey of this filter server may not subscribe at the broker: give it SUB on the \
                 topics and groups it filters for"
            );
        }
    }
}

/// Never returns if there is no connection.
async fn closed(connection: Option<&Connection>) {
    match connection {
        Some(connection) => connection.closed().await,
        None => std::future::pending().await,
    }
}

pub(crate) fn signer(config: &FiltersrvConfig) -> Option<Arc<dyn RequestSigner>> {
    let (access_key, secret_key) = (config.access_key.as_ref()?, config.secret_key.as_ref()?);
    Some(Arc::new(Credentials::new(access_key, secret_key)))
}
