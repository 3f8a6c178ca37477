//! Groups that receive and acknowledge single messages (POP of RocketMQ 5.x). A message that is not acknowledged in time comes again
//! from its original record: it is not copied, and has no timer in the log.
//!
//! | module | what |
//! |---|---|
//! | `queue` | what is in flight in one queue, and the steps that change it |
//! | `table` | that for all groups; only the journal changes it |
//! | `requests` | codes 200050, 200051, 200053 and 200151 |
//! | `desk` | one task for each group and topic, which does these requests in turn |
//! | `take`, `settle` | its two kinds of work: handing out, and acknowledging or putting off |
//! | `retries` | how they also get what waits in the group's retry topic |
//! | `assignment` | codes 400 and 401, by which stock consumers learn whether they pull or receive |
//! | `admin` | figures (code 31008), and resets |

mod admin;
mod assignment;
mod desk;
mod queue;
mod requests;
mod retries;
mod settle;
mod table;
mod take;

pub(crate) use admin::received_queues;
pub(crate) use assignment::{query_assignment, set_mode};
pub(crate) use desk::Desks;
#[cfg(test)]
pub(crate) use queue::Claim;
pub(crate) use queue::{Run, Step};
pub(crate) use requests::{acknowledge, acknowledge_batch, change_invisible_time, receive};
pub(crate) use settle::pause_ms;
pub(crate) use table::Received;
