//! A hyper executor that runs all gRPC calls of a connection on that connection's task.
//!
//! All streams of an HTTP/2 connection share one lock. With a task for each call, threads would contend for that lock,
//! and the connection would write each response separately. On one task, all responses that are ready leave in one
//! write.

use std::future::poll_fn;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::task::Poll;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::sync::mpsc;

/// Sends each call's future to `run_with_calls`, instead of spawning it.
#[derive(Clone)]
pub struct CallExecutor(mpsc::UnboundedSender<BoxFuture<'static, ()>>);

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for CallExecutor {
    fn execute(&self, call: F) {
        // This fails only when the connection has ended, and then its calls end too.
        let _ = self.0.send(call.boxed());
    }
}

/// Runs a connection together with its calls. Calls that are still open when the connection ends are dropped.
pub async fn run_with_calls<C: Future>(
    make_connection: impl FnOnce(CallExecutor) -> C,
) -> C::Output {
    let (sender, mut receiver) = mpsc::unbounded_channel();
    let mut connection = pin!(make_connection(CallExecutor(sender)));
    let mut calls = FuturesUnordered::new();
    poll_fn(|cx| {
        // Poll the calls before the connection, so that the connection writes their responses in this same poll.
        while let Poll::Ready(Some(_)) = calls.poll_next_unpin(cx) {}
        let output = connection.as_mut().poll(cx);
        // The connection adds calls only while it is polled, so the channel need not wake this task.
        while let Ok(call) = receiver.try_recv() {
            // A panic ends only its own call.
            calls.push(AssertUnwindSafe(call).catch_unwind());
        }
        // A new call can wake this task only after its first poll.
        while let Poll::Ready(Some(_)) = calls.poll_next_unpin(cx) {}
        output
    })
    .await
}

#[cfg(test)]
mod tests {
    use hyper::rt::Executor;
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn a_call_that_waits_or_panics_holds_up_no_other() {
        let (sender, answer) = oneshot::channel();
        let answered = run_with_calls(|executor| {
            executor.execute(std::future::pending());
            executor.execute(async { panic!("a fault in one call") });
            executor.execute(async { sender.send(7).unwrap() });
            answer
        });
        assert_eq!(answered.await, Ok(7));
    }

    #[tokio::test]
    async fn a_call_that_arrives_with_the_end_of_its_connection_is_begun_and_then_dropped() {
        let (sender, mut steps) = mpsc::unbounded_channel();
        run_with_calls(async |executor| {
            executor.execute(async move {
                sender.send("begun").unwrap();
                std::future::pending().await
            });
        })
        .await;
        assert_eq!(steps.recv().await, Some("begun"));
        assert_eq!(steps.recv().await, None);
    }
}
