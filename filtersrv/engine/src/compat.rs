//! Public functions that are kept for backward compatibility.

use std::sync::Arc;

use crate::context::{FilterContext, InstanceError};
use crate::filter::Filter;
use crate::instance::Instance;

impl Filter {
    /// As [`Filter::instantiate_in`] without a `Deployment`, for a filter that has no parameters.
    pub fn instantiate(
        self: &Arc<Self>,
        context: FilterContext,
    ) -> Result<Instance, InstanceError> {
        self.instantiate_in(context, None)
    }
}
