//! Runs a filter module in this process. The feature `filters` adds the compiler; without it, every module is refused
//! with this reason.

use bytes::Bytes;
use minimq_common::user_text;

use crate::failure::Failure;

pub(super) use engine::LocalFilter;

/// Limit of a module in bytes, higher than that of any filter server.
const MAX_MODULE: u64 = 16 << 20;

/// A line that a filter has logged.
pub(crate) struct LogLine {
    /// The message that the filter was looking at.
    pub(super) message: String,
    pub(super) level: &'static str,
    pub(super) text: String,
}

/// What a filter is, and what its runs have shown so far. Only a module logs, and reads parameters.
#[derive(Default)]
pub(crate) struct Summary {
    /// SHA-256 in hexadecimal.
    pub(super) hash: String,
    /// Bytes of the binary form.
    pub(super) size: usize,
    pub(super) omitted_log_lines: u64,
    pub(super) unread_parameters: Vec<String>,
}

pub(super) fn read_module(path: &str) -> Result<Bytes, Failure> {
    let read = |error| Failure::io(format!("cannot read {path}"), error);
    let length = std::fs::metadata(path).map_err(read)?.len();
    if length > MAX_MODULE {
        return Err(Failure::Usage(format!(
            "{path} has {length} bytes, a module has at most {MAX_MODULE}"
        )));
    }
    let module = std::fs::read(path).map_err(read)?;
    Ok(user_text::decode(&module).into_owned().into())
}

/// Refuses what is no filter, which a broker without a filter server cannot do. Filter servers compile it, and apply their own limits.
#[cfg(feature = "filters")]
pub(super) fn check_module(path: &str, module: &[u8]) -> Result<(), Failure> {
    minimq_filter_engine::internal::check(module)
        .map_err(|error| Failure::Refused(format!("{path}: {error}")))
}

#[cfg(not(feature = "filters"))]
pub(super) fn check_module(_path: &str, _module: &[u8]) -> Result<(), Failure> {
    Ok(())
}

#[cfg(feature = "filters")]
mod engine {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use minimq_filter_engine::internal::{Observer, instantiate, observed_deployment, run};
    use minimq_filter_engine::{
        CompileError, Deployment, Engine, EngineConfig, Filter, FilterContext, Instance,
    };
    use minimq_protocol::message::MessageView;

    use super::{LogLine, Summary};
    use crate::commands::minimq::compile_notice::CompileProgress;
    use crate::failure::Failure;

    /// A compiled module and its present instance.
    pub(crate) struct LocalFilter {
        filter: Arc<Filter>,
        context: FilterContext,
        deployment: Option<Arc<Deployment>>,
        observer: Arc<Observer>,
        instance: Option<Instance>,
    }

    impl LocalFilter {
        pub(crate) fn compile(
            path: &str,
            module: &[u8],
            topic: &str,
            group: &str,
        ) -> Result<Self, Failure> {
            let _progress = CompileProgress::start(path, module.len());
            let refused = |error: CompileError| Failure::Refused(format!("{path}: {error}"));
            let filter = Engine::new(EngineConfig::default())
                .and_then(|engine| engine.compile(module))
                .map_err(refused)?;
            let context = FilterContext {
                topic: topic.into(),
                group: group.into(),
                class_name: path.into(),
            };
            Ok(Self {
                filter,
                context,
                deployment: None,
                observer: Arc::default(),
                instance: None,
            })
        }

        /// Sets the parameters, and records from now on what the filter logs and reads.
        pub(crate) fn observed_with(mut self, parameters: BTreeMap<String, String>) -> Self {
            let deployment = observed_deployment(parameters, self.observer.clone());
            self.deployment = Some(Arc::new(deployment));
            self
        }

        pub(crate) fn summary(&self) -> Summary {
            Summary {
                hash: self.filter.hash().to_string(),
                size: self.filter.size(),
                omitted_log_lines: self.observer.omitted_lines(),
                unread_parameters: self.observer.unread_parameters(),
            }
        }

        /// The lines since the last call, which belong to `message`.
        pub(crate) fn take_log(&self, message: impl Fn() -> String) -> Vec<LogLine> {
            let lines = self.observer.take_lines().into_iter();
            Vec::from_iter(lines.map(|line| LogLine {
                message: message(),
                level: line.level,
                text: line.text,
            }))
        }

        /// Whether it keeps the message.
        pub(crate) fn keeps(&mut self, message: &MessageView) -> Result<bool, String> {
            let instance = match self.instance.take().filter(|instance| !instance.is_spent()) {
                Some(instance) => instance,
                None => instantiate(&self.filter, self.context.clone(), self.deployment.clone())
                    .map_err(|error| format!("the filter does not start: {error}"))?,
            };
            let instance = self.instance.insert(instance);
            run(&mut instance.batch(), message).map_err(|failure| failure.to_string())
        }
    }
}

#[cfg(not(feature = "filters"))]
mod engine {
    use std::collections::BTreeMap;
    use std::convert::Infallible;

    use minimq_protocol::message::MessageView;

    use super::{LogLine, Summary};
    use crate::failure::Failure;

    /// Cannot be created without the feature `filters`.
    pub(crate) struct LocalFilter(Infallible);

    impl LocalFilter {
        pub(crate) fn compile(
            path: &str,
            _module: &[u8],
            _topic: &str,
            _group: &str,
        ) -> Result<Self, Failure> {
            Err(Failure::Refused(format!(
                "{path}: this mqadmin was built without its feature `filters`, which compiles modules; build it with default features"
            )))
        }

        pub(crate) fn observed_with(self, _: BTreeMap<String, String>) -> Self {
            self
        }

        pub(crate) fn summary(&self) -> Summary {
            match self.0 {}
        }

        pub(crate) fn take_log(&self, _: impl Fn() -> String) -> Vec<LogLine> {
            match self.0 {}
        }

        pub(crate) fn keeps(&mut self, _: &MessageView) -> Result<bool, String> {
            match self.0 {}
        }
    }
}
