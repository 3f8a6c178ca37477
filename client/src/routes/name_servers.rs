//! The client's list of name servers or gateways. Lookups go to a preferred server, and to the others if it does not
//! answer (`MQClientAPIImpl` of RocketMQ 4.9.8).

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use minimq_protocol::Command;
use minimq_protocol::code::response;
use minimq_protocol::gateway::{GATEWAY_FIELD, KNOWS_GATEWAYS_FIELD};
use minimq_protocol::header::fingerprint::FINGERPRINTS_FIELD;
use minimq_protocol::text::address_list;
use minimq_remoting::{CallError, Client as Remoting, SendError};
use parking_lot::RwLock;

use crate::error::{Error, Result};
use crate::routes::fingerprints::Fingerprints;
use crate::system::random;

/// How long a name server may take before the next one is asked too.
const HEDGE_DELAY: Duration = Duration::from_millis(300);

#[derive(Debug, Default)]
pub(crate) struct NameServers {
    state: RwLock<State>,
    pub(crate) fingerprints: Fingerprints,
}

#[derive(Debug, Default)]
struct State {
    list: Vec<Arc<str>>,
    /// The index in `list` of the server that is asked first.
    preferred: usize,
    /// The cluster-internal addresses of the name servers, if the last answer came from a gateway.
    behind_gateway: Option<Vec<Arc<str>>>,
}

impl NameServers {
    /// Parses `host:port` items joined by `;` or `,`.
    pub(crate) fn new(text: &str) -> Self {
        let servers = Self::default();
        servers.replace(text);
        servers
    }

    /// Replaces the list and picks the preferred server at random. Ignores an empty list. Returns whether the list has
    /// changed.
    pub(crate) fn replace(&self, text: &str) -> bool {
        let list = parse(text);
        let mut state = self.state.write();
        if list.is_empty() || list == state.list {
            return false;
        }
        state.preferred = random::below(list.len());
        state.list = list;
        true
    }

    pub(crate) fn list(&self) -> Vec<Arc<str>> {
        self.state.read().list.clone()
    }

    pub(crate) fn preferred_first(&self) -> Vec<Arc<str>> {
        let state = self.state.read();
        let mut list = state.list.clone();
        list.rotate_left(state.preferred);
        list
    }

    pub(crate) fn behind_gateway(&self) -> Option<Vec<Arc<str>>> {
        self.state.read().behind_gateway.clone()
    }

    /// A gateway adds `GATEWAY_FIELD`, which lists the name servers behind it. After such an answer, the client dials
    /// through the gateway.
    pub(crate) fn record_answer(&self, answer: &Command) {
        self.fingerprints.record(answer);
        self.state.write().behind_gateway = answer.ext.get(GATEWAY_FIELD).map(parse);
    }

    /// Returns the address of the first server that answers, and its answer. If the preferred server fails or is slow,
    /// the others are asked too, each once. Several servers may thus get the request, so it must be read-only.
    pub(crate) async fn call(
        &self,
        remoting: &Remoting,
        request: &Command,
        timeout: Duration,
    ) -> Result<(Arc<str>, Command)> {
        let (list, first) = {
            let state = self.state.read();
            (state.list.clone(), state.preferred)
        };
        let mut unasked = (0..list.len()).map(|step| (first + step) % list.len());
        let mut gateway_failure = None;
        let mut calls = FuturesUnordered::new();
        let mut last_error = None;
        // Each failure, and each `HEDGE_DELAY` without an answer, adds a call to one more server.
        loop {
            if let Some(index) = unasked.next() {
                let call =
                    remoting.call(&list[index], with_lookup_fields(request.clone()), timeout);
                calls.push(async move { (index, call.await) });
            }
            match tokio::time::timeout(HEDGE_DELAY, calls.next()).await {
                Ok(Some((index, Ok(answer)))) => {
                    self.record_answer(&answer);
                    // This gateway cannot reach the name servers, but another may. Keep its answer as a last resort.
                    if answer.code == response::SERVICE_NOT_AVAILABLE
                        && answer.ext.contains(GATEWAY_FIELD)
                    {
                        gateway_failure = Some((list[index].clone(), answer));
                        continue;
                    }
                    if index != first {
                        self.set_preferred(&list[index]);
                    }
                    return Ok((list[index].clone(), answer));
                }
                Ok(Some((_, Err(error)))) => {
                    tracing::debug!(%error, "name server does not answer");
                    // Prefer the error of a server that has closed the connection. That server is running, so its error
                    // is more informative.
                    last_error = last_error.filter(is_closed).or(Some(error));
                }
                Ok(None) => break,
                Err(_still_waiting) => {}
            }
        }
        gateway_failure.ok_or_else(|| {
            last_error.map_or(Error::NoNameServer, |source| Error::NameServers {
                tried: list.join(";"),
                source,
            })
        })
    }

    fn set_preferred(&self, addr: &Arc<str>) {
        let mut state = self.state.write();
        if let Some(index) = state.list.iter().position(|listed| listed == addr) {
            state.preferred = index;
        }
    }
}

pub(crate) fn is_closed(error: &CallError) -> bool {
    matches!(error, CallError::Send(SendError::Closed { .. }))
}

/// `KNOWS_GATEWAYS_FIELD` makes a gateway leave the cluster-internal addresses in the answer. `FINGERPRINTS_FIELD` asks
/// for the brokers' fingerprints. Servers without these extensions ignore both.
pub(crate) fn with_lookup_fields(request: Command) -> Command {
    request
        .with_ext(KNOWS_GATEWAYS_FIELD, "true")
        .with_ext(FINGERPRINTS_FIELD, "true")
}

fn parse(text: &str) -> Vec<Arc<str>> {
    let mut list: Vec<Arc<str>> = Vec::new();
    for item in address_list(text) {
        // As in the Java client, a URL stands for the last part of its path.
        let item = item.strip_prefix("http://").unwrap_or(item);
        let item = item.rsplit('/').next().unwrap_or(item);
        if !item.is_empty() && !list.iter().any(|known| &**known == item) {
            list.push(item.into());
        }
    }
    list
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_is_read_as_java_reads_it() {
        let texts = |text| {
            parse(text)
                .iter()
                .map(|listed| listed.to_string())
                .collect::<Vec<_>>()
        };
        assert_eq!(texts("a:1;b:2; a:1;"), ["a:1", "b:2"]);
        assert_eq!(texts("http://x.y/z/host:9876"), ["host:9876"]);
        assert!(texts(" ; ").is_empty());
    }

    #[test]
    fn an_empty_list_replaces_nothing() {
        let servers = NameServers::new("a:1");
        assert!(!servers.replace(""));
        assert!(!servers.replace("a:1"));
        assert!(servers.replace("b:1;a:1"));
        assert_eq!(servers.list().len(), 2);
    }

    #[tokio::test]
    async fn a_dead_name_server_is_left_for_the_next_one() {
        use minimq_protocol::code::request::GET_ROUTEINFO_BY_TOPIC;
        use minimq_remoting::{Answers, ClientConfig, Connection, Server, ServerConfig, Service};
        struct AlwaysAnswers;
        impl Service for AlwaysAnswers {
            type Session = ();
            fn open(&self, _: &Connection) {}
            fn request(&self, _: &mut (), request: Command, answers: &mut Answers<'_>) {
                answers.refuse(request.id(), response::SUCCESS, "here");
            }
        }
        let server = Server::bind(
            ServerConfig::new("127.0.0.1:0".parse().unwrap()),
            Arc::new(AlwaysAnswers),
        )
        .unwrap()
        .spawn();
        let live = server.local_addr().to_string();
        let dead = minimq_testkit::ports::unused_address().to_string();
        let servers = NameServers::new(&format!("{dead};{live}"));
        let remoting = Remoting::new(ClientConfig::default()).unwrap();
        for _ in 0..2 {
            let (addr, answer) = servers
                .call(
                    &remoting,
                    &Command::request(GET_ROUTEINFO_BY_TOPIC),
                    Duration::from_secs(3),
                )
                .await
                .unwrap();
            assert_eq!((&*addr, answer.remark()), (live.as_str(), "here"));
        }
        assert_eq!(
            servers.state.read().list[servers.state.read().preferred].as_ref(),
            live
        );
    }
}
