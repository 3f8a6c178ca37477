//! Not for users: what the filter server and `mqadmin` need of the engine. It may change in any release.

use std::collections::BTreeMap;
use std::sync::Arc;

use minimq_protocol::message::MessageView;

use crate::abi;
use crate::context::{Failure, FilterContext, InstanceError};
use crate::deployment::Deployment;
pub use crate::explained::Explained;
use crate::filter::Filter;
use crate::instance::{Batch, Instance};
pub use crate::observer::{LogLine, Observer};

/// Whether the filter imports a function whose result may depend on a message's body.
pub fn reads_bodies(filter: &Filter) -> bool {
    let mut imports = filter.prepared.module().imports();
    imports.any(|import| abi::reads_body(import.name()))
}

/// As [`Filter::instantiate_in`], with the text of the filter's error.
pub fn instantiate(
    filter: &Arc<Filter>,
    context: FilterContext,
    deployment: Option<Arc<Deployment>>,
) -> Result<Instance, Explained<InstanceError>> {
    Instance::start(filter, context, deployment)
}

/// As [`Batch::run`], with the text of the filter's error.
pub fn run(batch: &mut Batch<'_>, message: &MessageView) -> Result<bool, Explained<Failure>> {
    batch.run(message).map_err(|failure| batch.explain(failure))
}

/// As [`Deployment::new`], for a trial that `observer` watches.
pub fn observed_deployment(
    parameters: BTreeMap<String, String>,
    observer: Arc<Observer>,
) -> Deployment {
    observer.watch_parameters(parameters.keys().cloned());
    let mut deployment = Deployment::new(parameters);
    deployment.observer = Some(observer);
    deployment
}
