//! Lets visitors sign in to the web console with any account of the cluster. Each account has its own `Site`, so that
//! nobody sees data that was read with another account's rights.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use minimq_client::{Credentials, ErrorKind};
use minimq_ops::connection::context::Context;
use minimq_ops::connection::tls::TlsKeys;
use minimq_ops::failure::Failure;

use super::guard::{BasicCredentials, Refusal};
use super::site::{SampledSite, Site};

/// Maximum number of cached sites. Beyond that, the least recently used site is evicted, and loses its plot history.
const MAX_LOGINS: usize = 16;

struct Login {
    account: Credentials,
    sampled: SampledSite,
}

pub(super) struct Logins {
    /// A connection without an account, which supplies the name servers' addresses.
    anonymous: Context,
    tls: TlsKeys,
    sample_interval: Duration,
    /// Most recently used first.
    cache: RefCell<VecDeque<Login>>,
}

impl Logins {
    pub(super) fn new(anonymous: Context, tls: TlsKeys, sample_interval: Duration) -> Self {
        Self {
            anonymous,
            tls,
            sample_interval,
            cache: RefCell::default(),
        }
    }

    /// Verifies a visitor's credentials, and returns the account's `Site`. It asks the brokers on every call, so that a
    /// deleted account or an old password stops working at once.
    pub(super) async fn site_of(
        &self,
        credentials: &BasicCredentials,
    ) -> Result<Rc<Site>, Refusal> {
        let account = Credentials::new(&credentials.access_key, &credentials.secret_key);
        let cached_context = self
            .cache
            .borrow()
            .iter()
            .find(|login| login.matches(credentials))
            .map(|login| login.sampled.site.cx.clone());
        let cx = match cached_context {
            Some(cx) => cx,
            None => self.connect(account.clone()).await?,
        };
        let verdict = verify(&cx).await;

        let mut cache = self.cache.borrow_mut();
        let position = cache.iter().position(|login| login.matches(credentials));
        let cached_login = position.and_then(|at| cache.remove(at));
        let login = match (verdict, cached_login) {
            // An account that was verified earlier stays signed in while the brokers are unreachable: that is when the
            // console is needed most.
            (Ok(()) | Err(Refusal::Unverified), Some(login)) => login,
            (Ok(()), None) => Login {
                account,
                sampled: SampledSite::start(cx, self.sample_interval),
            },
            (Err(refusal), _) => return Err(refusal),
        };
        let site = login.sampled.site.clone();
        cache.push_front(login);
        cache.truncate(MAX_LOGINS);
        Ok(site)
    }

    async fn connect(&self, account: Credentials) -> Result<Context, Refusal> {
        let name_servers = self.anonymous.client.name_servers().join(";");
        let cx = Context::without_options(&name_servers, self.tls.0.clone(), Some(account));
        cx.await.map_err(|_| Refusal::WrongAccount)
    }
}

impl Login {
    fn matches(&self, credentials: &BasicCredentials) -> bool {
        self.account
            .are(&credentials.access_key, &credentials.secret_key)
    }
}

/// Succeeds if any broker accepts the account. Probes with a quota request, which every account may send.
async fn verify(cx: &Context) -> Result<(), Refusal> {
    let brokers = cx
        .list_brokers(None)
        .await
        .map_err(|failure| match failure {
            Failure::Client(error) if error.kind() == ErrorKind::Unauthenticated => {
                Refusal::WrongAccount
            }
            _ => Refusal::Unverified,
        })?;
    let mut refusal = Refusal::Unverified;
    let mut answers =
        FuturesUnordered::from_iter(brokers.iter().map(|broker| cx.admin.quotas(&broker.addr)));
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
