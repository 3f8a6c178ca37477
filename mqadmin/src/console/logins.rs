//! Lets visitors sign in with any account of the cluster. Each account has a site of its own, so that nobody sees plots or findings
//! that were read with another's rights.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use minimq_client::{Credentials, ErrorKind};

use super::guard::{Keys, Refusal};
use super::site::{SampledSite, Site};
use crate::connection::context::Context;
use crate::connection::tls::TlsKeys;
use crate::failure::Failure;

/// Most accounts whose sites are kept. The one that was used longest ago gives way, and loses its plots.
const MAX_LOGINS: usize = 16;

struct Login {
    account: Credentials,
    sampled: SampledSite,
}

pub(super) struct Logins {
    anonymous: Context,
    tls: TlsKeys,
    interval: Duration,
    /// The most recently used comes first.
    known: RefCell<VecDeque<Login>>,
}

impl Logins {
    pub(super) fn new(anonymous: Context, tls: TlsKeys, interval: Duration) -> Self {
        Self {
            anonymous,
            tls,
            interval,
            known: RefCell::default(),
        }
    }

    /// Asks the brokers each time, so that a deleted account or an old password stops working at once.
    pub(super) async fn site_of(&self, keys: &Keys) -> Result<Rc<Site>, Refusal> {
        let account = Credentials::new(&keys.access, &keys.secret);
        let known = self
            .known
            .borrow()
            .iter()
            .find(|login| login.has(keys))
            .map(|login| login.sampled.site.cx.clone());
        let cx = match known {
            Some(cx) => cx,
            None => self.connect(account.clone()).await?,
        };
        let verdict = verify(&cx).await;

        let mut known = self.known.borrow_mut();
        let position = known.iter().position(|login| login.has(keys));
        let login = match (verdict, position.and_then(|at| known.remove(at))) {
            // Those who have signed in need the console most while the brokers are away.
            (Ok(()) | Err(Refusal::Unverified), Some(login)) => login,
            (Ok(()), None) => Login {
                account,
                sampled: SampledSite::start(cx, self.interval),
            },
            (Err(refusal), _) => return Err(refusal),
        };
        let site = login.sampled.site.clone();
        known.push_front(login);
        known.truncate(MAX_LOGINS);
        Ok(site)
    }

    async fn connect(&self, account: Credentials) -> Result<Context, Refusal> {
        let name_servers = self.anonymous.client.name_servers().join(";");
        let cx = Context::without_options(&name_servers, self.tls.0.clone(), Some(account));
        cx.await.map_err(|_| Refusal::WrongAccount)
    }
}

impl Login {
    fn has(&self, keys: &Keys) -> bool {
        self.account.are(&keys.access, &keys.secret)
    }
}

/// Succeeds if a broker knows the account. Every account may ask for its quotas.
async fn verify(cx: &Context) -> Result<(), Refusal> {
    let places = cx.places(None).await.map_err(|failure| match failure {
        Failure::Client(error) if error.kind() == ErrorKind::Unauthenticated => {
            Refusal::WrongAccount
        }
        _ => Refusal::Unverified,
    })?;
    let mut refusal = Refusal::Unverified;
    let mut answers =
        FuturesUnordered::from_iter(places.iter().map(|place| cx.admin.quotas(&place.addr)));
    while let Some(answer) = answers.next().await {
        match answer.map_err(|error| error.kind()) {
            Ok(_) => return Ok(()),
            Err(ErrorKind::Unauthenticated | ErrorKind::PermissionDenied) => {
                refusal = Refusal::WrongAccount
            }
            Err(_) => {}
        }
    }
    Err(refusal)
}
