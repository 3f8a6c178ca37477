//! Compiles uploads on background threads. If several clients upload the same module, it is compiled once. Compiling
//! cannot be interrupted, so it never runs on a network thread, and the number of waiting modules is limited.

use std::collections::{HashMap, VecDeque};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::mpsc;

use bytes::Bytes;
use minimq_filter_engine::{CompileError, Engine, Filter, FilterHash};
use minimq_protocol::internal::verdicts::MAX_CACHED_MODULES;
use parking_lot::Mutex;
use tokio::sync::watch;

/// Result of a compilation.
pub(crate) type Compiled = Result<Arc<Filter>, CompileError>;

/// Modules of this size have a thread of their own. They take seconds, for which smaller ones should not wait.
const LARGE_MODULE: usize = 512 << 10;
/// Maximum total size of the modules whose results are kept.
const MAX_RECENT_BYTES: usize = 32 << 20;

#[derive(Debug, Default)]
struct Compilations {
    flights: HashMap<FilterHash, watch::Receiver<Option<Compiled>>>,
    /// The latest results, the newest last. Nothing else holds a module between deploying and attaching, or while its group is idle.
    recent: VecDeque<(FilterHash, Compiled)>,
}

impl Compilations {
    fn keep(&mut self, hash: FilterHash, compiled: Compiled) {
        self.recent.push_back((hash, compiled));
        while self.recent.len() > MAX_CACHED_MODULES || self.recent_bytes() > MAX_RECENT_BYTES {
            self.recent.pop_front();
        }
    }

    fn recent_bytes(&self) -> usize {
        let filters = self.recent.iter().flat_map(|(_, compiled)| compiled);
        filters.map(|filter| filter.size()).sum()
    }

    fn take(&mut self, hash: FilterHash) -> Option<Compiled> {
        let at = self.recent.iter().position(|(known, _)| *known == hash)?;
        self.recent.remove(at).map(|(_, compiled)| compiled)
    }
}

struct Job {
    hash: FilterHash,
    upload: Bytes,
    done: watch::Sender<Option<Compiled>>,
}

/// A compilation that may not have ended yet.
#[derive(Debug)]
pub(crate) enum Flight {
    /// The result is known already.
    Landed(Compiled),
    /// The module is being compiled, or waits for that.
    Waiting(watch::Receiver<Option<Compiled>>),
}

/// The limit of waiting modules is reached.
#[derive(Debug, thiserror::Error)]
#[error(
    "[OVERLOAD]system busy: {0} modules wait to be compiled, that is the limit; upload again later"
)]
pub(crate) struct CompilerBusy(usize);

/// Sends modules to the threads. They end when this is dropped.
#[derive(Debug)]
pub(crate) struct Compiler {
    engine: Engine,
    compilations: Arc<Mutex<Compilations>>,
    small_jobs: mpsc::Sender<Job>,
    large_jobs: mpsc::Sender<Job>,
    limit: usize,
}

impl Compiler {
    /// Starts the threads.
    pub(crate) fn start(engine: Engine, limit: usize) -> std::io::Result<Self> {
        let compilations = Arc::new(Mutex::default());
        let start_thread = || {
            let (jobs, waiting) = mpsc::channel();
            let (engine, compilations) = (engine.clone(), compilations.clone());
            std::thread::Builder::new()
                .name("filter-compiler".to_owned())
                .spawn(move || {
                    while let Ok(job) = waiting.recv() {
                        work(&engine, &compilations, job);
                    }
                })
                .map(|_| jobs)
        };
        Ok(Self {
            small_jobs: start_thread()?,
            large_jobs: start_thread()?,
            engine,
            compilations,
            limit,
        })
    }

    /// Starts to compile an upload, unless it is already compiled or waiting.
    pub(crate) fn compile(&self, hash: FilterHash, upload: Bytes) -> Result<Flight, CompilerBusy> {
        let mut compilations = self.compilations.lock();
        if let Some(compiled) = compilations
            .take(hash)
            .or_else(|| self.engine.find(&hash).map(Ok))
        {
            if compiled.is_ok() {
                compilations.keep(hash, compiled.clone());
            }
            return Ok(Flight::Landed(compiled));
        }
        let flights = &mut compilations.flights;
        if let Some(flight) = flights.get(&hash) {
            return Ok(Flight::Waiting(flight.clone()));
        }
        if flights.len() >= self.limit {
            return Err(CompilerBusy(flights.len()));
        }
        let (done, flight) = watch::channel(None);
        flights.insert(hash, flight.clone());
        let jobs = match upload.len() {
            ..LARGE_MODULE => &self.small_jobs,
            _ => &self.large_jobs,
        };
        // The thread ends only when this sender is dropped, so sending does not fail.
        let _ = jobs.send(Job { hash, upload, done });
        Ok(Flight::Waiting(flight))
    }
}

fn work(engine: &Engine, compilations: &Mutex<Compilations>, job: Job) {
    // If the compiler panics, only this module fails.
    let compiled = std::panic::catch_unwind(AssertUnwindSafe(|| engine.compile(&job.upload)));
    let compiled = compiled.unwrap_or_else(|_| {
        tracing::error!(hash = %job.hash, "the compiler panicked");
        Err(CompileError::Compiler(
            "the compiler failed on it".to_owned(),
        ))
    });
    let mut compilations = compilations.lock();
    compilations.flights.remove(&job.hash);
    // An error may be temporary, so it is kept only until somebody has got it.
    if compiled.is_ok() || job.done.is_closed() {
        compilations.keep(job.hash, compiled.clone());
    }
    job.done.send_replace(Some(compiled));
}

impl Flight {
    /// Waits for the result.
    pub(crate) async fn land(&mut self) -> Compiled {
        match self {
            Self::Landed(compiled) => compiled.clone(),
            Self::Waiting(flight) => match flight.wait_for(Option::is_some).await {
                Ok(compiled) => match &*compiled {
                    Some(compiled) => compiled.clone(),
                    None => Err(gone()),
                },
                Err(_) => Err(gone()),
            },
        }
    }
}

fn gone() -> CompileError {
    CompileError::Busy("the filter server is stopping".to_owned())
}

#[cfg(test)]
mod tests {
    use minimq_filter_engine::EngineConfig;

    use super::*;

    fn compiler() -> Compiler {
        Compiler::start(Engine::new(EngineConfig::default()).unwrap(), 8).unwrap()
    }

    fn submit(compiler: &Compiler, code: &str) -> Flight {
        let module = format!(
            r#"(module (memory (export "memory") 1) (func (export "minimq_filter_abi_1"))
               (func (export "filter") (result i32) {code}))"#
        );
        compiler
            .compile(FilterHash::of(module.as_bytes()), module.into())
            .unwrap()
    }

    #[tokio::test]
    async fn an_unused_module_stays_compiled_until_newer_ones_displace_it() {
        let compiler = compiler();
        let numbered = |number| submit(&compiler, &format!("i32.const {number}"));
        for number in 0..=MAX_CACHED_MODULES {
            numbered(number).land().await.unwrap();
        }
        assert!(matches!(numbered(1), Flight::Landed(Ok(_))));
        assert!(matches!(numbered(0), Flight::Waiting(_)));
    }

    #[tokio::test]
    async fn a_small_module_passes_a_large_one_whose_error_waits_for_the_next_request() {
        let mut compiler = compiler();
        let (jobs, held) = mpsc::channel();
        compiler.large_jobs = jobs;
        let large = " ".repeat(LARGE_MODULE);
        drop(submit(&compiler, &large));
        submit(&compiler, "i32.const 1").land().await.unwrap();

        work(
            &compiler.engine,
            &compiler.compilations,
            held.try_recv().unwrap(),
        );
        assert!(matches!(submit(&compiler, &large), Flight::Landed(Err(_))));
        assert!(matches!(submit(&compiler, &large), Flight::Waiting(_)));
    }
}
