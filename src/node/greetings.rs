//! Asks the nodes that run name servers whether they belong together with this one, and prints what is wrong.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use minimq_common::clock::Clock;
use minimq_common::ready;
use minimq_namesrv::internal::{GreetingError, greet};
use minimq_remoting::{CallError, Client, ClientConfig, RequestSigner, SendError};

use super::peers::Peer;
use super::settings::Settings;

const INTERVAL: Duration = Duration::from_secs(1);
/// `mqadmin cluster health` allows the same.
const MAX_CLOCK_SKEW_S: i64 = 5;

/// What is wrong between this node and another.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Discord {
    Silent,
    OtherKey,
    /// It closes plain connections.
    HasKey,
    /// The dates of its certificate do not fit this machine's clock.
    CertificateOutOfDate,
    OtherList(Vec<String>),
    ClockAhead,
    ClockBehind,
    Refuses(String),
}

pub(super) struct Greetings<'s> {
    settings: &'s Settings<'s>,
    client: Client,
}

impl<'s> Greetings<'s> {
    pub(super) fn new(settings: &'s Settings<'s>) -> Result<Self, String> {
        let config = ClientConfig {
            connect_timeout: Duration::from_secs(1),
            signer: settings
                .account()
                .map(|account| Arc::new(account) as Arc<dyn RequestSigner>),
            tls: settings.client_tls(),
            ..ClientConfig::default()
        };
        let client = Client::new(config).map_err(|error| error.to_string())?;
        Ok(Self { settings, client })
    }

    pub(super) async fn watch(&self) -> Infallible {
        let place = &self.settings.place;
        let others = place
            .name_servers()
            .iter()
            .enumerate()
            .filter(|(_, peer)| *peer != place.own());
        join_all(others.map(|(slot, peer)| self.watch_one(slot, peer))).await;
        std::future::pending().await
    }

    /// Prints each discord once it has been seen twice, since a node that starts or stops may close a connection.
    async fn watch_one(&self, slot: usize, peer: &Peer) {
        let (mut last, mut told) = (None, None);
        loop {
            let found = self.ask(slot, peer).await.err();
            if found != told && (found == last || found.is_none()) {
                match &found {
                    Some(discord) => ready::announce(self.describe(peer, discord)),
                    None => ready::announce(format_args!("{} answers", peer.name())),
                }
                told.clone_from(&found);
            }
            last = found;
            tokio::time::sleep(INTERVAL).await;
        }
    }

    async fn ask(&self, slot: usize, peer: &Peer) -> Result<(), Discord> {
        let asked_ms = Clock::system().now_ms();
        let greeting = greet(&self.client, &peer.address(), slot as u64)
            .await
            .map_err(|error| match error {
                GreetingError::Refused(remark) => Discord::Refuses(remark),
                GreetingError::Call(error) => self.cause_of(&error),
            })?;
        if self
            .settings
            .place
            .name_servers()
            .iter()
            .map(Peer::address)
            .ne(greeting.peers.iter().cloned())
        {
            return Err(Discord::OtherList(greeting.peers));
        }
        match greeting.time_ms {
            Some(time) if time - Clock::system().now_ms() > MAX_CLOCK_SKEW_S * 1000 => {
                Err(Discord::ClockAhead)
            }
            Some(time) if asked_ms - time > MAX_CLOCK_SKEW_S * 1000 => Err(Discord::ClockBehind),
            _ => Ok(()),
        }
    }

    /// Only the text of a failed connection tells what TLS has refused.
    fn cause_of(&self, error: &CallError) -> Discord {
        match error {
            CallError::Connect { reason, .. } | CallError::BackingOff { reason, .. }
                if reason.contains("certificate") =>
            {
                match reason.contains("expired") || reason.contains("not valid yet") {
                    true => Discord::CertificateOutOfDate,
                    false => Discord::OtherKey,
                }
            }
            CallError::Send(SendError::Closed { .. }) if self.settings.key.is_none() => {
                Discord::HasKey
            }
            _ => Discord::Silent,
        }
    }

    fn describe(&self, peer: &Peer, discord: &Discord) -> String {
        const CLOCKS: &str = "synchronise the clocks, by NTP for instance";
        let name = peer.name();
        match discord {
            Discord::Silent => format!(
                "waiting for {name}, which does not answer on port {}: start its node, or check its name, --port and the firewall",
                peer.port
            ),
            Discord::OtherKey => {
                format!("{name} has another key, or none: give all nodes the same file with --key")
            }
            Discord::HasKey => format!(
                "{name} closes plain connections, as a node with a key does: start this node with the same --key"
            ),
            Discord::CertificateOutOfDate => format!(
                "the clock of {name} is more than a day apart from this one, so its certificate is refused: {CLOCKS}"
            ),
            Discord::OtherList(theirs) => {
                let option = if self.settings.place.is_in_first_set() {
                    "all nodes the same --peers"
                } else {
                    "this node that list as --join"
                };
                format!(
                    "{name} has another list, --peers {}: give {option}",
                    theirs.join(",")
                )
            }
            Discord::ClockAhead => format!(
                "the clock of {name} is more than {MAX_CLOCK_SKEW_S} s ahead of this one: {CLOCKS}"
            ),
            Discord::ClockBehind => format!(
                "the clock of {name} is more than {MAX_CLOCK_SKEW_S} s behind this one: {CLOCKS}"
            ),
            Discord::Refuses(remark) => format!(
                "{name} refuses this node: give all nodes the same --key, and the same --peers in the same order. It says: {remark}"
            ),
        }
    }
}
