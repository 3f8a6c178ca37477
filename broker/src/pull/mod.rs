//! Pulling: codes 11 and 361 (`PullMessageProcessor` of RocketMQ 4.9.8). `request` receives a pull, `check` decides
//! whether it is allowed and chooses its filter, `read` reads messages and answers, `held` keeps pulls that wait for
//! messages, `wake` reads again for them, `old_reads` paces consumers that catch up, `deployed` answers a group that has a deployed filter.

mod check;
mod deployed;
mod held;
mod old_reads;
mod plan;
mod read;
mod request;
mod wake;

pub(crate) use check::{filter_for, permitted};
pub use held::HeldPulls;
pub use old_reads::{Budget, OldReads};
pub use request::pull;
pub use wake::ArrivalListener;
