//! Starts the store's background threads.

use std::sync::Arc;
use std::thread::{Builder, JoinHandle};

use crate::error::StoreError;

pub(crate) fn spawn<T: Send + Sync + 'static>(
    name: &str,
    part: &Arc<T>,
    run: fn(&T),
) -> Result<JoinHandle<()>, StoreError> {
    let part = Arc::clone(part);
    Builder::new()
        .name(name.into())
        .spawn(move || run(&part))
        .map_err(|error| StoreError::io(name, "start thread", error))
}
