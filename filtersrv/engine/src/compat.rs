//! Released functions that newer ones have replaced. They stay so that programs written against a release compile.

use std::sync::Arc;

use crate::context::{FilterContext, InstanceError};
use crate::filter::Filter;
use crate::instance::Instance;

impl Filter {
    /// Like [`Filter::instantiate_in`] without a `Deployment`: for a filter that a consumer has uploaded, which has no
    /// parameters.
    pub fn instantiate(
        self: &Arc<Self>,
        context: FilterContext,
    ) -> Result<Instance, InstanceError> {
        self.instantiate_in(context, None)
    }
}
