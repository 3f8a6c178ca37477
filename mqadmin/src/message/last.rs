//! `--last N`: finds the newest N matching messages across all queues of a topic.

use minimq_client::Delivery;
use minimq_ops::connection::context::Context;
use minimq_ops::failure::Failure;
use minimq_ops::options::values::check_range;
use minimq_ops::queries::search::{Found, Search, readable_queues};
use minimq_ops::queries::selection::Selection;

/// A limit is needed because the messages are sorted in memory.
const MAX_LAST: usize = 10_000;

pub(crate) async fn newest(
    cx: &Context,
    topic: &str,
    selection: &Selection,
    count: usize,
) -> Result<Found<Delivery>, Failure> {
    let max_matches =
        check_range(count, &(1..=MAX_LAST)).map_err(|error| error.for_option("--last"))?;
    // The search begins at the newest message, and may examine any number of messages to find its matches.
    let search = Search {
        queues: &readable_queues(cx, topic).await?,
        selection,
        max: max_matches,
        limit: i64::MAX,
        resume: "",
    };
    let always_continue = |_, _| true;
    search.run(cx, |message| message, always_continue).await
}
