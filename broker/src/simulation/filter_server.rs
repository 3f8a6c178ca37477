//! A fake filter server. Instead of running a module, it decides by the message's number. The seed chooses the filter's
//! cost, selectivity and failures.

use std::time::Duration;

use bytes::Bytes;
use fastrand::Rng;
use futures_util::future::BoxFuture;
use minimq_protocol::body::FilterAttachment;
use minimq_protocol::message::MessageView;

use crate::base::Refusal;
use crate::consume::filters::{Evaluation, EvaluationError, FilterRunner, Purpose};
use crate::state::ActiveAttachment;

use super::Shared;
use super::model::{Model, number_of};

/// Time budget for a batch, after which the server returns the verdicts computed so far.
const BATCH_TIME: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Debug)]
pub(super) struct FilterModule {
    /// The time to evaluate one message.
    cost: Duration,
    keeps_one_in: usize,
    fails_at_one_in: Option<usize>,
    /// What the broker does with a message on which the filter fails: `pass`, `drop` or `dead-letter`.
    pub(super) on_error: &'static str,
}

impl FilterModule {
    pub(super) fn random(rng: &mut Rng) -> Self {
        Self {
            cost: Duration::from_millis(rng.choice([1, 10, 100]).unwrap()),
            keeps_one_in: rng.choice([2, 3, 25]).unwrap(),
            fails_at_one_in: rng.bool().then_some(17),
            on_error: rng.choice(["pass", "drop", "dead-letter"]).unwrap(),
        }
    }

    /// Whether the filter keeps the message, or `None` if the filter traps on it.
    fn verdict(self, number: usize) -> Option<bool> {
        let fails = self
            .fails_at_one_in
            .is_some_and(|period| number.is_multiple_of(period));
        (!fails).then(|| number.is_multiple_of(self.keeps_one_in))
    }

    pub(super) fn passes(self, number: usize) -> bool {
        self.verdict(number).unwrap_or(self.on_error == "pass")
    }

    pub(super) fn makes_dead_letter(self, number: usize) -> bool {
        self.verdict(number).is_none() && self.on_error == "dead-letter"
    }
}

pub(super) struct SimulatedFilterServer(pub(super) Shared<Model>);

impl FilterRunner for SimulatedFilterServer {
    fn is_available(&self) -> bool {
        !self.0.get().is_filter_server_down
    }

    fn evaluate<'a>(
        &'a self,
        _: &'a ActiveAttachment,
        messages: &'a [MessageView],
        _: Purpose,
    ) -> BoxFuture<'a, Result<Evaluation, EvaluationError>> {
        let module = self.0.get().scenario.filter;
        let count_within_budget = messages
            .len()
            .min(BATCH_TIME.div_duration_f32(module.cost) as usize);
        let verdict = |message| module.verdict(number_of(message).unwrap());
        let verdicts = Vec::from_iter(messages[..count_within_budget].iter().map_while(verdict));
        Box::pin(async move {
            tokio::time::sleep(module.cost * verdicts.len().max(1) as u32).await;
            if !self.is_available() {
                tokio::time::sleep(Duration::from_secs(3)).await;
                return Err(EvaluationError::NoServer("it is away".to_owned()));
            }
            Ok(Evaluation {
                failure: (verdicts.len() < count_within_budget).then(|| "it traps".to_owned()),
                verdicts,
                log: Bytes::new(),
                mismatches: None,
            })
        })
    }

    fn load_everywhere(&self, _: Option<&FilterAttachment>, _: &Bytes) -> Result<bool, Refusal> {
        Ok(self.is_available())
    }
}
