//! Deployed filters. They run in filter servers, never in the broker.
//!
//! An attachment is *missing* if other broker sets have it and this one does not.

mod apply;
mod capacity;
mod late_calls;
mod manage;
mod missing;

use std::sync::Arc;

pub(crate) use apply::NoVerdict;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use late_calls::LateCalls;
pub(crate) use manage::DeploymentPlan;
use minimq_common::clock::Clock;
use minimq_common::config::Config;
use minimq_protocol::body::FilterAttachment;
use minimq_protocol::filter::mismatches::MismatchReport;
use minimq_protocol::message::MessageView;
use minimq_store::Store;
pub(crate) use missing::MissingAttachments;

use crate::base::Refusal;
use crate::config::BrokerConfig;
use crate::consume::retries::Retries;
use crate::log::Log;
use crate::state::{ActiveAttachment, DeployedFilterTable, TopicTable};

pub(crate) const NO_SERVER: &str = "no filter server of this release is registered at this broker. Start mqfiltersrv \
    with it as connectWhichBroker, or start `minimq` without `--filter-servers 0`";

pub(crate) struct Filters {
    pub(crate) config: Arc<Config<BrokerConfig>>,
    pub(crate) clock: Clock,
    pub(crate) store: Arc<Store>,
    pub(crate) log: Arc<Log>,
    pub(crate) topics: Arc<TopicTable>,
    pub(crate) deployed: Arc<DeployedFilterTable>,
    pub(crate) missing: MissingAttachments,
    pub(crate) late_calls: LateCalls,
    pub(crate) retries: Arc<Retries>,
    pub(crate) runner: Arc<dyn FilterRunner>,
}

/// A filter's result for a prefix of a batch of messages. The filter may stop before the end of the batch.
pub(crate) struct Evaluation {
    /// For each message of the prefix, whether it is kept.
    pub(crate) verdicts: Vec<bool>,
    /// The error, if the filter failed on the message after the prefix.
    pub(crate) failure: Option<String>,
    /// The lines that the filter has logged.
    pub(crate) log: Bytes,
    /// Counts of message values whose type did not fit the expression. `None` if the filter is a module, or if the
    /// filter server is of an earlier release that does not report them.
    pub(crate) mismatches: Option<MismatchReport>,
}

impl Evaluation {
    /// Discards all results after the `count`-th kept message.
    fn truncate_after_kept(&mut self, count: usize) {
        let mut kept = (0..self.verdicts.len()).filter(|at| self.verdicts[*at]);
        if let Some(last) = kept.nth(count - 1) {
            self.verdicts.truncate(last + 1);
            self.failure = None;
        }
    }
}

#[derive(Clone, Copy)]
pub(crate) enum Purpose {
    /// Delivery to a consumer. The filter server stops once it has kept `max_kept` messages; older releases ignore this
    /// limit.
    Delivery { max_kept: usize },
    /// A dry run, whose verdicts are only displayed.
    Trial,
}

pub(crate) enum EvaluationError {
    NoServer(String),
    Refused(String),
}

/// The filter servers, which run the modules.
pub(crate) trait FilterRunner: Send + Sync {
    fn is_available(&self) -> bool;

    fn evaluate<'a>(
        &'a self,
        attached: &'a ActiveAttachment,
        messages: &'a [MessageView],
        purpose: Purpose,
    ) -> BoxFuture<'a, Result<Evaluation, EvaluationError>>;

    /// Loads a module on all filter servers, blocking the thread. Returns whether any server accepted it, or an error
    /// if one refuses it.
    fn load_everywhere(
        &self,
        attachment: Option<&FilterAttachment>,
        module: &Bytes,
    ) -> Result<bool, Refusal>;
}
