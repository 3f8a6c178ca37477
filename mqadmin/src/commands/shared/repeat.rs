//! Runs a command round after round.

use std::time::Duration;

use crate::connection::context::Context;
use crate::options::values::refuse_without;
use crate::output::report::{Report, warn};
use crate::output::text;
use crate::syntax::command::Outcome;

/// Runs `act` once. With an interval, runs it repeatedly and shows each report; `times` limits how often.
pub(crate) async fn repeat<F>(
    cx: &Context,
    interval: Option<Duration>,
    times: Option<u64>,
    act: impl Fn() -> F,
) -> Outcome
where
    F: Future<Output = Outcome>,
{
    let Some(interval) = interval else {
        refuse_without(times.is_some(), "--times", "--interval")?;
        return act().await;
    };
    let mut incomplete = 0;
    let mut done = 0;
    loop {
        let report = act().await?.missing(cx.reach.take_unreached());
        incomplete += u64::from(!report.not_done().is_empty());
        cx.show(&report)?;
        for missing in report.not_done() {
            warn(&format!("mqadmin: {missing}"));
        }
        done += 1;
        if times.is_some_and(|times| done >= times) {
            return Ok(after_rounds(incomplete));
        }
        tokio::time::sleep(interval).await;
    }
}

/// The result of a command that has shown its rounds, and what was missing in them.
pub(crate) fn after_rounds(incomplete: u64) -> Report {
    let rounds = text::count_as(incomplete, "round was", "rounds were");
    Report::shown().missing((incomplete > 0).then(|| format!("{rounds} incomplete")))
}
