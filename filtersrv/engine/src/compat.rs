//! Public functions that are kept for backward compatibility.

use std::sync::Arc;

use crate::context::{FilterContext, InstanceError};
use crate::filter::Filter;
use crate::instance::Instance;

impl Filter {
    /// Creates a runnable instance of a filter that has no parameters, such as one uploaded by a consumer. Equivalent
    /// to [`Filter::instantiate_in`] without a `Deployment`.
    pub fn instantiate(
        self: &Arc<Self>,
        context: FilterContext,
    ) -> Result<Instance, InstanceError> {
        self.instantiate_in(context, None)
    }
}
