//! Filters that are deployed by name. `manage` changes their modules and attachments, and `apply` decides which messages a group gets.
//! `late_calls` keeps the verdicts that come too late for their request, and `room` limits the stored versions.
//! No module runs in the broker.

mod apply;
mod late_calls;
mod manage;
mod missing;
mod room;

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use minimq_common::clock::Clock;
use minimq_common::config::Config;
use minimq_protocol::body::FilterAttachment;
use minimq_protocol::internal::sql::MismatchReport;
use minimq_protocol::message::MessageView;
use minimq_store::Store;

use crate::base::Refusal;
use crate::config::BrokerConfig;
use crate::consume::retries::Retries;
use crate::log::Log;
use crate::state::{Attached, Deployed, TopicTable};

pub(crate) use apply::NoVerdict;
use late_calls::LateCalls;
pub(crate) use manage::Deployment;
pub(crate) use missing::MissingAttachments;

pub(crate) const NO_SERVER: &str = "no filter server of this release is registered at this broker. Start mqfiltersrv with it as connectWhichBroker";

/// Deployed filters.
pub(crate) struct Filters {
    pub(crate) config: Arc<Config<BrokerConfig>>,
    pub(crate) clock: Clock,
    pub(crate) store: Arc<Store>,
    pub(crate) log: Arc<Log>,
    pub(crate) topics: Arc<TopicTable>,
    pub(crate) deployed: Arc<Deployed>,
    pub(crate) missing: MissingAttachments,
    pub(crate) late_calls: LateCalls,
    pub(crate) retries: Arc<Retries>,
    pub(crate) runner: Arc<dyn FilterRunner>,
}

/// What a filter says of the first messages of a batch.
pub(crate) struct Evaluation {
    /// Whether it keeps each of them.
    pub(crate) verdicts: Vec<bool>,
    /// Why it has failed at the next one, if it has.
    pub(crate) failure: Option<String>,
    /// What it has logged.
    pub(crate) log: Bytes,
    /// `None` for a module, and from a filter server of 0.1.5.
    pub(crate) mismatches: Option<MismatchReport>,
}

impl Evaluation {
    /// Forgets what follows once this many messages are kept.
    fn end_after_kept(&mut self, count: usize) {
        let mut kept = (0..self.verdicts.len()).filter(|at| self.verdicts[*at]);
        if let Some(last) = kept.nth(count - 1) {
            self.verdicts.truncate(last + 1);
            self.failure = None;
        }
    }
}

/// What verdicts are needed for.
#[derive(Clone, Copy)]
pub(crate) enum Purpose {
    /// A filter server stops after `max_kept` kept messages, unless it is of an older release.
    Delivery { max_kept: usize },
    /// They are only shown.
    Trial,
}

/// Why a batch was not evaluated.
pub(crate) enum EvaluationError {
    NoServer(String),
    Refused(String),
}

/// The filter servers, which run the modules.
pub(crate) trait FilterRunner: Send + Sync {
    /// Whether one is registered.
    fn is_available(&self) -> bool;

    fn evaluate<'a>(
        &'a self,
        attached: &'a Attached,
        messages: &'a [MessageView],
        purpose: Purpose,
    ) -> BoxFuture<'a, Result<Evaluation, EvaluationError>>;

    /// Gives a module to all of them, and waits on this thread. Returns whether one has taken it; an error if one refuses it.
    fn load_everywhere(
        &self,
        attachment: Option<&FilterAttachment>,
        module: &Bytes,
    ) -> Result<bool, Refusal>;
}
