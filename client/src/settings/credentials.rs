//! The credentials that sign a client's requests, either fixed or from the application's callback.

use std::panic::RefUnwindSafe;
use std::sync::Arc;

use minimq_protocol::Command;
use minimq_remoting::{Credentials, RequestSigner};
use parking_lot::Mutex;

use crate::system::panics;

#[derive(Debug, Clone)]
pub(crate) enum CredentialsSource {
    Fixed(Arc<Credentials>),
    Provided(Arc<Provider>),
}

impl CredentialsSource {
    pub(crate) fn provided_by(provide: impl Fn() -> Credentials + Send + Sync + 'static) -> Self {
        Self::Provided(Arc::new(Provider {
            provide: Box::new(provide),
            last: Mutex::default(),
        }))
    }

    pub(crate) fn into_signer(self) -> Arc<dyn RequestSigner> {
        match self {
            Self::Fixed(credentials) => credentials,
            Self::Provided(provider) => provider,
        }
    }
}

pub(crate) struct Provider {
    provide: Box<dyn Fn() -> Credentials + Send + Sync>,
    /// The credentials that `provide` returned last. They sign a request if `provide` panics.
    last: Mutex<Option<Credentials>>,
}

// Panics of the callback are caught. Without this impl, `ClientBuilder` would not be unwind safe.
impl RefUnwindSafe for Provider {}

impl RequestSigner for Provider {
    fn sign(&self, request: &mut Command) {
        if let Ok(credentials) = panics::catch_panic("the credentials provider", &self.provide) {
            credentials.sign(request);
            *self.last.lock() = Some(credentials);
        } else if let Some(last) = &*self.last.lock() {
            last.sign(request);
        }
    }
}

impl std::fmt::Debug for Provider {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Provider").finish_non_exhaustive()
    }
}
