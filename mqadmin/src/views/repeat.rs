//! Implements the options `--interval` and `--times`, which repeat a command. Each repetition is a round; a round is
//! incomplete if part of it failed, for example because a broker did not answer.

use std::time::Duration;

use minimq_ops::connection::context::Context;
use minimq_ops::options::values::refuse_without;
use minimq_ops::output::report::{Report, warn};
use minimq_ops::output::text;

use crate::syntax::command::Outcome;

pub(crate) async fn repeat<F>(
    cx: &Context,
    interval: Option<Duration>,
    times: Option<u64>,
    run_round: impl Fn() -> F,
) -> Outcome
where
    F: Future<Output = Outcome>,
{
    let Some(interval) = interval else {
        refuse_without(times.is_some(), "--times", "--interval")?;
        return run_round().await;
    };
    let mut incomplete_rounds = 0;
    let mut rounds_done = 0;
    loop {
        let report = run_round().await?.with_failures(cx.reach.take_unreached());
        incomplete_rounds += u64::from(!report.failures().is_empty());
        cx.show(&report)?;
        for failure in report.failures() {
            warn(&format!("mqadmin: {failure}"));
        }
        rounds_done += 1;
        if times.is_some_and(|times| rounds_done >= times) {
            return Ok(after_rounds(incomplete_rounds));
        }
        tokio::time::sleep(interval).await;
    }
}

/// The final report, after all rounds are printed.
pub(crate) fn after_rounds(incomplete_rounds: u64) -> Report {
    let rounds = text::count_as(incomplete_rounds, "round was", "rounds were");
    Report::already_printed()
        .with_failures((incomplete_rounds > 0).then(|| format!("{rounds} incomplete")))
}
