//! Keeps a panic in the application's code from ending a task of the client.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// A panic is logged under the name `what`, and its message is returned as the error.
pub(crate) fn catch_panic<T>(what: &str, code: impl FnOnce() -> T) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(code)).map_err(|panic| {
        let panic = panic_text(&*panic);
        tracing::error!(%panic, "{what} panicked");
        panic
    })
}

pub(crate) fn panic_text(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    text.or_else(|| panic.downcast_ref::<String>().cloned())
        .unwrap_or_else(|| "a panic without text".to_owned())
}
