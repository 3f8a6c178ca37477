//! The list of name servers. Chooses the one for requests, and another one if it does not answer (`MQClientAPIImpl`
//! of RocketMQ 4.9.8).

use std::io::Read;
use std::sync::Arc;
use std::time::Duration;

use minimq_protocol::Command;
use minimq_remoting::Client as Remoting;
use parking_lot::RwLock;

use crate::error::{Error, Result};
use crate::random;

/// Limit in bytes of the head of an endpoint's answer, and of its body.
const MAX_ENDPOINT_ANSWER: u64 = 64 * 1024;

/// The name servers known.
#[derive(Debug, Default)]
pub(crate) struct NameServers {
    state: RwLock<State>,
}

#[derive(Debug, Default)]
struct State {
    list: Vec<Arc<str>>,
    chosen: usize,
}

impl NameServers {
    /// Parses `host:port` items joined by `;` or `,`.
    pub(crate) fn new(text: &str) -> Self {
        let servers = Self::default();
        servers.replace(text);
        servers
    }

    /// Replaces the list and chooses a random name server. Ignores an empty list.
    pub(crate) fn replace(&self, text: &str) -> bool {
        let list = parse(text);
        let mut state = self.state.write();
        if list.is_empty() || list == state.list {
            return false;
        }
        state.chosen = random::below(list.len());
        state.list = list;
        true
    }

    pub(crate) fn list(&self) -> Vec<Arc<str>> {
        self.state.read().list.clone()
    }

    /// Sends a request to the chosen name server. If it does not answer, tries the others, each once.
    pub(crate) async fn call(
        &self,
        remoting: &Remoting,
        request: &Command,
        timeout: Duration,
    ) -> Result<(Arc<str>, Command)> {
        let (list, first) = {
            let state = self.state.read();
            (state.list.clone(), state.chosen)
        };
        let mut failed = None;
        for step in 0..list.len() {
            let at = (first + step) % list.len();
            let Some(addr) = list.get(at) else { break };
            match remoting.call(addr, request.clone(), timeout).await {
                Ok(answer) => {
                    if step > 0 {
                        self.choose(addr);
                    }
                    return Ok((addr.clone(), answer));
                }
                Err(error) => {
                    tracing::debug!(%addr, %error, "name server does not answer");
                    failed = Some(error);
                }
            }
        }
        match failed {
            Some(source) => Err(Error::NameServers {
                tried: list.join(";"),
                source,
            }),
            None => Err(Error::NoNameServer),
        }
    }

    fn choose(&self, addr: &Arc<str>) {
        let mut state = self.state.write();
        if let Some(at) = state.list.iter().position(|one| one == addr) {
            state.chosen = at;
        }
    }
}

fn parse(text: &str) -> Vec<Arc<str>> {
    let mut list: Vec<Arc<str>> = Vec::new();
    for item in text.split([';', ',']) {
        let item = item.trim();
        let item = item.strip_prefix("http://").unwrap_or(item);
        let item = item.rsplit('/').next().unwrap_or(item);
        if !item.is_empty() && !list.iter().any(|known| &**known == item) {
            list.push(item.into());
        }
    }
    list
}

/// Fetches the list from an HTTP endpoint. Expects status 200, and reads the first line of the body.
pub(crate) async fn fetch_endpoint(url: &str, timeout: Duration) -> Result<String> {
    if !url.starts_with("http://") {
        return Err(Error::invalid(
            "name server endpoint",
            format!("{url} is not an http:// URL"),
        ));
    }
    let io = |source| Error::io(format!("asking {url} for name servers"), source);
    let target = url.to_owned();
    let exchange = tokio::task::spawn_blocking(move || http_get(&target, timeout));
    // This time limit includes the wait for a free thread. The one in `http_get` frees the thread.
    match tokio::time::timeout(timeout, exchange).await {
        Ok(Ok(Ok((status, body)))) => endpoint_list(status, &body).ok_or_else(|| {
            Error::bad_answer(url, format!("no name servers (HTTP status {status})"))
        }),
        Err(_) | Ok(Ok(Err(ureq::Error::Timeout(_)))) => Err(Error::Timeout {
            what: format!("no answer from {url}"),
            after: timeout,
        }),
        Ok(Ok(Err(ureq::Error::Protocol(error)))) => Err(Error::bad_answer(url, error)),
        Ok(Ok(Err(error))) => Err(io(error.into_io())),
        Ok(Err(error)) => Err(io(std::io::Error::other(error))),
    }
}

/// Returns status and body. Blocks, ignores proxy variables, and does not follow redirects.
fn http_get(url: &str, timeout: Duration) -> std::result::Result<(u16, String), ureq::Error> {
    let agent = ureq::Agent::config_builder()
        .proxy(None)
        .max_redirects(0)
        .http_status_as_error(false)
        .max_response_header_size(MAX_ENDPOINT_ANSWER as usize)
        .timeout_global(Some(timeout))
        .build()
        .new_agent();
    let answer = agent.get(url).header("Connection", "close").call()?;
    let status = answer.status().as_u16();
    let mut body = Vec::new();
    let reader = answer.into_body().into_reader();
    reader.take(MAX_ENDPOINT_ANSWER).read_to_end(&mut body)?;
    Ok((status, String::from_utf8_lossy(&body).into_owned()))
}

fn endpoint_list(status: u16, body: &str) -> Option<String> {
    let line = body.trim().lines().next()?.trim();
    (status == 200).then(|| line.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_is_read_as_java_reads_it() {
        let texts = |text| {
            parse(text)
                .iter()
                .map(|one| one.to_string())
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

    #[test]
    fn only_a_good_http_answer_gives_a_list() {
        assert_eq!(
            endpoint_list(200, " h:1;h:2\nmore").as_deref(),
            Some("h:1;h:2")
        );
        assert_eq!(endpoint_list(404, "h:1"), None);
        assert_eq!(endpoint_list(200, "  "), None);
    }

    #[tokio::test]
    async fn a_silent_endpoint_times_out() {
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}/nsaddr", silent.local_addr().unwrap());
        let result = fetch_endpoint(&url, Duration::from_millis(50)).await;
        assert!(matches!(result, Err(Error::Timeout { .. })), "{result:?}");
    }

    #[tokio::test]
    async fn a_dead_name_server_is_left_for_the_next_one() {
        use minimq_remoting::{Answers, ClientConfig, Connection, Server, ServerConfig, Service};
        struct Ok200;
        impl Service for Ok200 {
            type Session = ();
            fn open(&self, _: &Connection) {}
            fn request(&self, _: &mut (), request: Command, answers: &mut Answers<'_>) {
                answers.refuse(request.id(), 0, "here");
            }
        }
        let server = Server::bind(
            ServerConfig::new("127.0.0.1:0".parse().unwrap()),
            Arc::new(Ok200),
        )
        .unwrap()
        .spawn();
        let live = server.local_addr().to_string();
        let probe = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let dead = probe.local_addr().unwrap().to_string();
        drop(probe);
        let servers = NameServers::new(&format!("{dead};{live}"));
        let remoting = Remoting::new(ClientConfig::default()).unwrap();
        for _ in 0..2 {
            let (addr, answer) = servers
                .call(&remoting, &Command::request(105), Duration::from_secs(3))
                .await
                .unwrap();
            assert_eq!((&*addr, answer.remark()), (live.as_str(), "here"));
        }
        assert_eq!(
            servers.state.read().list[servers.state.read().chosen].as_ref(),
            live
        );
    }
}
