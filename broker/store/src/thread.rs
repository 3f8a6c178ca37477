//! Starts the store's background threads.

use std::sync::Arc;
use std::thread::{Builder, JoinHandle};

use crate::error::StoreError;

pub(crate) fn spawn<T: Send + Sync + 'static>(
    name: &str,
    component: &Arc<T>,
    run: fn(&T),
) -> Result<JoinHandle<()>, StoreError> {
    let component = Arc::clone(component);
    Builder::new()
        .name(name.into())
        .spawn(move || run(&component))
        .map_err(|error| StoreError::io(name, "start thread", error))
}
