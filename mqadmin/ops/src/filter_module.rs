//! Compiles and runs a WebAssembly message filter inside mqadmin. This needs the Cargo feature `filters`.

use bytes::Bytes;
pub use engine::LocalFilter;
use minimq_common::user_text;

use crate::failure::Failure;

/// Maximum size of a module file. It is higher than the limit of any filter server.
const MAX_MODULE_BYTES: u64 = 16 << 20;

pub struct LogLine {
    /// Identifies the message that the filter was evaluating.
    pub message: String,
    pub level: &'static str,
    pub text: String,
}

/// Describes a tested filter. For a `--where` expression, only `hash` and `size` are set.
#[derive(Default)]
pub struct Summary {
    /// SHA-256 in hexadecimal.
    pub hash: String,
    /// The size in bytes of the module in binary format, or of the expression.
    pub size: usize,
    /// How many of the filter's log lines were not kept, because it has logged too many.
    pub omitted_log_lines: u64,
    pub unread_parameters: Vec<String>,
}

pub fn read_module(path: &str) -> Result<Bytes, Failure> {
    let read_failure = |error| Failure::io(format!("cannot read {path}"), error);
    let length = std::fs::metadata(path).map_err(read_failure)?.len();
    if length > MAX_MODULE_BYTES {
        return Err(Failure::Usage(format!(
            "{path} has {length} bytes, a module has at most {MAX_MODULE_BYTES}"
        )));
    }
    let module = std::fs::read(path).map_err(read_failure)?;
    // A module in text format may be UTF-16, or have a byte order mark. A binary one passes unchanged.
    Ok(user_text::decode(&module).into_owned().into())
}

/// Rejects a module that is not a valid filter, because a broker without a filter server would accept it unchecked.
/// Filter servers still apply their own limits when they compile the module.
#[cfg(feature = "filters")]
pub fn check_module(path: &str, module: &[u8]) -> Result<(), Failure> {
    minimq_filter_engine::check_upload(module)
        .map_err(|error| Failure::Refused(format!("{path}: {error}")))
}

#[cfg(not(feature = "filters"))]
pub fn check_module(_path: &str, _module: &[u8]) -> Result<(), Failure> {
    Ok(())
}

#[cfg(feature = "filters")]
mod engine {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use minimq_filter_engine::{
        CompileError, Deployment, Engine, EngineConfig, Filter, FilterContext, Instance, Observer,
    };
    use minimq_protocol::message::MessageView;

    use crate::compile_notice::CompileProgress;
    use crate::failure::Failure;
    use crate::filter_module::{LogLine, Summary};

    pub struct LocalFilter {
        filter: Arc<Filter>,
        context: FilterContext,
        deployment: Option<Arc<Deployment>>,
        observer: Arc<Observer>,
        instance: Option<Instance>,
    }

    impl LocalFilter {
        pub fn compile(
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

        /// Sets the filter's parameters. From now on, `observer` records what the filter logs and which parameters it
        /// reads.
        pub fn observed_with(mut self, parameters: BTreeMap<String, String>) -> Self {
            let deployment = minimq_filter_engine::Deployment::new(parameters)
                .observed_by(self.observer.clone());
            self.deployment = Some(Arc::new(deployment));
            self
        }

        pub fn summary(&self) -> Summary {
            Summary {
                hash: self.filter.hash().to_string(),
                size: self.filter.size(),
                omitted_log_lines: self.observer.omitted_lines(),
                unread_parameters: self.observer.unread_parameters(),
            }
        }

        /// Takes the lines logged since the last call, and attributes them to `message`.
        pub fn take_log(&self, message: impl Fn() -> String) -> Vec<LogLine> {
            let lines = self.observer.take_lines().into_iter();
            Vec::from_iter(lines.map(|line| LogLine {
                message: message(),
                level: line.level,
                text: line.text,
            }))
        }

        pub fn keeps(&mut self, message: &MessageView) -> Result<bool, String> {
            // An instance is spent once it has failed or uses too much memory.
            let instance = match self.instance.take().filter(|instance| !instance.is_spent()) {
                Some(instance) => instance,
                None => self
                    .filter
                    .instantiate(self.context.clone(), self.deployment.clone())
                    .map_err(|error| format!("the filter does not start: {error}"))?,
            };
            let instance = self.instance.insert(instance);
            instance
                .batch()
                .run_with_retry(message)
                .map_err(|failure| failure.to_string())
        }
    }
}

#[cfg(not(feature = "filters"))]
mod engine {
    use std::collections::BTreeMap;
    use std::convert::Infallible;

    use minimq_protocol::message::MessageView;

    use crate::failure::Failure;
    use crate::filter_module::{LogLine, Summary};

    /// Cannot be created without the feature `filters`.
    pub struct LocalFilter(Infallible);

    impl LocalFilter {
        pub fn compile(
            path: &str,
            _module: &[u8],
            _topic: &str,
            _group: &str,
        ) -> Result<Self, Failure> {
            Err(Failure::Refused(format!(
                "{path}: this mqadmin was built without its feature `filters`, which compiles modules; build it with \
                 default features"
            )))
        }

        pub fn observed_with(self, _: BTreeMap<String, String>) -> Self {
            self
        }

        pub fn summary(&self) -> Summary {
            match self.0 {}
        }

        pub fn take_log(&self, _: impl Fn() -> String) -> Vec<LogLine> {
            match self.0 {}
        }

        pub fn keeps(&mut self, _: &MessageView) -> Result<bool, String> {
            match self.0 {}
        }
    }
}
