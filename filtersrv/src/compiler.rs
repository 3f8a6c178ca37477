//! Compiles modules on background threads, because a compilation cannot be interrupted. If several clients upload the
//! same module, it is compiled once. The number of waiting modules is limited.

use std::collections::{HashMap, VecDeque};
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, mpsc};

use bytes::Bytes;
use minimq_filter_engine::{CompileError, Engine, Filter, FilterHash};
use minimq_protocol::filter::verdicts::MAX_CACHED_MODULES;
use parking_lot::Mutex;
use tokio::sync::watch;

pub(crate) type CompileResult = Result<Arc<Filter>, CompileError>;

/// Modules of at least this size go to a separate thread. They take seconds to compile, and smaller ones should not
/// wait behind them.
const LARGE_MODULE_BYTES: usize = 512 << 10;
const MAX_RECENT_BYTES: usize = 32 << 20;

#[derive(Debug, Default)]
struct Compilations {
    in_flight: HashMap<FilterHash, watch::Receiver<Option<CompileResult>>>,
    /// An LRU cache of results, newest last. The engine keeps a compiled module only while something uses it. Without
    /// this cache, a module would be freed between its upload and its first use by a consumer group, or while that
    /// group is idle.
    recent: VecDeque<(FilterHash, CompileResult)>,
}

impl Compilations {
    fn cache(&mut self, hash: FilterHash, compiled: CompileResult) {
        self.recent.push_back((hash, compiled));
        while self.recent.len() > MAX_CACHED_MODULES || self.recent_bytes() > MAX_RECENT_BYTES {
            self.recent.pop_front();
        }
    }

    fn recent_bytes(&self) -> usize {
        let filters = self.recent.iter().flat_map(|(_, compiled)| compiled);
        filters.map(|filter| filter.size()).sum()
    }

    fn take_cached(&mut self, hash: FilterHash) -> Option<CompileResult> {
        let at = self.recent.iter().position(|(known, _)| *known == hash)?;
        self.recent.remove(at).map(|(_, compiled)| compiled)
    }
}

struct Job {
    hash: FilterHash,
    upload: Bytes,
    done: watch::Sender<Option<CompileResult>>,
}

#[derive(Debug)]
pub(crate) enum Compilation {
    Finished(CompileResult),
    Waiting(watch::Receiver<Option<CompileResult>>),
}

#[derive(Debug, thiserror::Error)]
#[error(
    "[OVERLOAD]system busy: {0} modules wait to be compiled, that is the limit; upload again later"
)]
pub(crate) struct CompilerBusy(usize);

/// Queues modules for the two compiler threads, which end when this is dropped.
#[derive(Debug)]
pub(crate) struct Compiler {
    engine: Engine,
    compilations: Arc<Mutex<Compilations>>,
    small_jobs: mpsc::Sender<Job>,
    large_jobs: mpsc::Sender<Job>,
    max_in_flight: usize,
}

impl Compiler {
    pub(crate) fn start(engine: Engine, max_in_flight: usize) -> std::io::Result<Self> {
        let compilations = Arc::new(Mutex::default());
        let start_thread = || {
            let (jobs, waiting) = mpsc::channel();
            let (engine, compilations) = (engine.clone(), compilations.clone());
            std::thread::Builder::new()
                .name("filter-compiler".to_owned())
                .spawn(move || {
                    while let Ok(job) = waiting.recv() {
                        run_job(&engine, &compilations, job);
                    }
                })
                .map(|_| jobs)
        };
        Ok(Self {
            small_jobs: start_thread()?,
            large_jobs: start_thread()?,
            engine,
            compilations,
            max_in_flight,
        })
    }

    /// Starts to compile an upload, unless it is already compiled or waiting.
    pub(crate) fn compile(
        &self,
        hash: FilterHash,
        upload: Bytes,
    ) -> Result<Compilation, CompilerBusy> {
        let mut compilations = self.compilations.lock();
        if let Some(compiled) = compilations
            .take_cached(hash)
            .or_else(|| self.engine.find(&hash).map(Ok))
        {
            // A module becomes the most recently used entry. An error is not put back, so the next request compiles the
            // module again.
            if compiled.is_ok() {
                compilations.cache(hash, compiled.clone());
            }
            return Ok(Compilation::Finished(compiled));
        }
        let in_flight = &mut compilations.in_flight;
        if let Some(receiver) = in_flight.get(&hash) {
            return Ok(Compilation::Waiting(receiver.clone()));
        }
        if in_flight.len() >= self.max_in_flight {
            return Err(CompilerBusy(in_flight.len()));
        }
        let (done, receiver) = watch::channel(None);
        in_flight.insert(hash, receiver.clone());
        let jobs = match upload.len() {
            ..LARGE_MODULE_BYTES => &self.small_jobs,
            _ => &self.large_jobs,
        };
        // The thread ends only when this sender is dropped, so sending does not fail.
        let _ = jobs.send(Job { hash, upload, done });
        Ok(Compilation::Waiting(receiver))
    }
}

fn run_job(engine: &Engine, compilations: &Mutex<Compilations>, job: Job) {
    // If the compiler panics, only this module fails.
    let compiled = std::panic::catch_unwind(AssertUnwindSafe(|| engine.compile(&job.upload)));
    let compiled = compiled.unwrap_or_else(|_| {
        tracing::error!(hash = %job.hash, "the compiler panicked");
        Err(CompileError::Compiler(
            "the compiler failed on it".to_owned(),
        ))
    });
    let mut compilations = compilations.lock();
    compilations.in_flight.remove(&job.hash);
    // An error may be temporary, so it is normally not cached. But if no requester still waits, keep the error for the
    // next request, which takes it out of the cache.
    if compiled.is_ok() || job.done.is_closed() {
        compilations.cache(job.hash, compiled.clone());
    }
    job.done.send_replace(Some(compiled));
}

impl Compilation {
    pub(crate) async fn wait(&mut self) -> CompileResult {
        match self {
            Self::Finished(compiled) => compiled.clone(),
            Self::Waiting(receiver) => match receiver.wait_for(Option::is_some).await {
                Ok(compiled) => match &*compiled {
                    Some(compiled) => compiled.clone(),
                    None => Err(stopping_error()),
                },
                Err(_) => Err(stopping_error()),
            },
        }
    }
}

fn stopping_error() -> CompileError {
    CompileError::Busy("the filter server is stopping".to_owned())
}

#[cfg(test)]
mod tests {
    use minimq_filter_engine::EngineConfig;

    use super::*;

    fn compiler() -> Compiler {
        Compiler::start(Engine::new(EngineConfig::default()).unwrap(), 8).unwrap()
    }

    fn submit(compiler: &Compiler, code: &str) -> Compilation {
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
            numbered(number).wait().await.unwrap();
        }
        // The loop has compiled one module more than the cache holds, so only the oldest is gone.
        assert!(matches!(numbered(1), Compilation::Finished(Ok(_))));
        assert!(matches!(numbered(0), Compilation::Waiting(_)));
    }

    #[tokio::test]
    async fn a_small_module_passes_a_large_one_whose_error_waits_for_the_next_request() {
        let mut compiler = compiler();
        // Hold back the large jobs, so that the test decides when they run.
        let (jobs, held) = mpsc::channel();
        compiler.large_jobs = jobs;
        // This module fails to compile, because its function returns no value.
        let large = " ".repeat(LARGE_MODULE_BYTES);
        drop(submit(&compiler, &large));
        submit(&compiler, "i32.const 1").wait().await.unwrap();

        run_job(
            &compiler.engine,
            &compiler.compilations,
            held.try_recv().unwrap(),
        );
        assert!(matches!(
            submit(&compiler, &large),
            Compilation::Finished(Err(_))
        ));
        assert!(matches!(submit(&compiler, &large), Compilation::Waiting(_)));
    }
}
