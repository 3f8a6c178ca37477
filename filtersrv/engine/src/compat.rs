//! Released functions that newer ones have replaced. They stay so that programs written against a release compile.

use std::sync::Arc;

use crate::context::{FilterContext, InstanceError};
use crate::filter::Filter;
use crate::instance::Instance;

impl Filter {
    /// As [`Filter::instantiate_in`], for a filter that is not deployed.
    pub fn instantiate(
        self: &Arc<Self>,
        context: FilterContext,
    ) -> Result<Instance, InstanceError> {
        self.instantiate_in(context, None)
    }
}
