//! Runs messages through a sandboxed instance under time and memory limits, and turns traps into `Failure`s.

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use minimq_protocol::message::MessageView;
use wasmtime::{AsContextMut, Store, Trap, TypedFunc, UpdateDeadline};

use crate::abi;
use crate::budget::Reservation;
use crate::context::{Failure, FilterContext, InstanceError};
use crate::deployment::Deployment;
use crate::filter::Filter;
use crate::host::Host;
use crate::ticker::TickerGuard;
use crate::time_limit::TimeLimit;

/// An instance of a filter in its own sandbox. Processes one message at a time.
pub struct Instance {
    store: Store<Host>,
    filter_export: TypedFunc<(), i32>,
    compiled: Arc<Filter>,
    /// WebAssembly memory never shrinks, so the instance is replaced when its memory exceeds this size: half of the
    /// memory limit, or the initial size if that is larger.
    recycle_threshold: usize,
    spent: bool,
}

impl Instance {
    pub(crate) fn start(
        compiled: &Arc<Filter>,
        context: FilterContext,
        deployment: Option<Arc<Deployment>>,
    ) -> Result<Self, InstanceError> {
        let engine = &compiled.engine;
        let reservation = Reservation::acquire(&engine.budget)
            .ok_or_else(|| InstanceError::TooMany(engine.budget.max_instances()))?;
        let mut host = Host::new(
            context,
            compiled.log_limit.clone(),
            reservation,
            &engine.config,
        );
        host.deployment = deployment;
        let mut store = Store::new(&engine.wasm, host);
        store.limiter(|host| &mut host.limits);
        // A call's deadline is counted in ticks. When the deadline has passed, this callback stops the call if its CPU
        // time is used up, and otherwise extends the deadline.
        store.epoch_deadline_callback(|mut store| {
            let more_ticks = store.data_mut().time.check();
            Ok(more_ticks.map_or(UpdateDeadline::Interrupt, UpdateDeadline::Continue))
        });
        let ticks = store.data_mut().time.begin_call();
        store.set_epoch_deadline(ticks);
        // The deadline is enforced only while this guard keeps the timer running.
        let _ticker_guard = engine.ticker.keep_ticking();
        let initialised = initialise(compiled, &mut store);
        store.data_mut().end_call();
        let filter_export = initialised
            .map_err(|error| InstanceError::Start(classify_failure(&error, store.data_mut())))?;
        release_unallocated_memory(&mut store);
        let memory = store.data().limits.reservation.memory();
        Ok(Self {
            store,
            filter_export,
            compiled: compiled.clone(),
            recycle_threshold: memory.max(engine.config.max_memory / 2),
            spent: false,
        })
    }

    /// The compiled filter that this instance runs.
    pub fn filter(&self) -> &Arc<Filter> {
        &self.compiled
    }

    /// The size of its memory in bytes.
    pub fn memory(&self) -> usize {
        self.store.data().limits.reservation.memory()
    }

    /// Whether this instance must be replaced before the next message: it has trapped, aborted or timed out, or its
    /// memory has grown and is above half of the limit.
    pub fn is_spent(&self) -> bool {
        self.spent
    }

    /// Starts a batch. The timer that enforces the time limits runs until the `Batch` is dropped.
    pub fn batch(&mut self) -> Batch<'_> {
        self.set_time_limit(None);
        Batch::of(self)
    }

    /// As [`Instance::batch`], but each message gets exactly `limit`, whatever its size, instead of the engine's time
    /// limit.
    pub fn batch_within(&mut self, limit: Duration) -> Batch<'_> {
        self.set_time_limit(Some(limit));
        Batch::of(self)
    }

    /// `None` stands for the engine's limit.
    fn set_time_limit(&mut self, limit: Option<Duration>) {
        let host = self.store.data_mut();
        host.time = TimeLimit::begin(limit.unwrap_or(self.compiled.engine.config.message_timeout));
        host.time_limit_scales = limit.is_none();
    }
}

impl fmt::Debug for Instance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Instance")
            .field("filter", &self.compiled)
            .field("memory", &self.memory())
            .field("spent", &self.spent)
            .finish()
    }
}

/// A sequence of messages that one instance processes.
#[derive(Debug)]
pub struct Batch<'i> {
    instance: &'i mut Instance,
    _ticker_guard: TickerGuard,
    /// Not `Send`, because it measures the processor time of the thread on which it was created.
    _thread: PhantomData<*const ()>,
}

impl<'i> Batch<'i> {
    fn of(instance: &'i mut Instance) -> Self {
        Self {
            _ticker_guard: instance.compiled.engine.ticker.keep_ticking(),
            instance,
            _thread: PhantomData,
        }
    }

    /// Returns whether the filter keeps the message. Check [`Batch::is_spent`] before the next message.
    pub fn run(&mut self, message: &MessageView<Bytes>) -> Result<bool, Failure> {
        let instance = &mut *self.instance;
        let ticks = instance.store.data_mut().time.begin_call();
        instance.store.set_epoch_deadline(ticks);
        instance.store.data_mut().begin_message(message);
        let result = instance
            .filter_export
            .call(instance.store.as_context_mut(), ());
        release_unallocated_memory(&mut instance.store);
        let host = instance.store.data_mut();
        host.end_call();
        match result {
            Ok(result) => {
                instance.spent |= host.limits.reservation.memory() > instance.recycle_threshold;
                match result {
                    0 => Ok(false),
                    1.. => Ok(true),
                    code => Err(Failure::Guest {
                        code,
                        text: host.error_text.take(),
                    }),
                }
            }
            Err(error) => {
                instance.spent = true;
                Err(classify_failure(&error, host))
            }
        }
    }

    /// As [`Batch::run`], but a message that exceeds the engine's time limit gets a second try on a new instance. The
    /// first try may have lost its time to collecting the garbage of earlier messages, or to a pause of the virtual
    /// machine.
    pub fn run_with_retry(&mut self, message: &MessageView<Bytes>) -> Result<bool, Failure> {
        let verdict = self.run(message);
        let host = self.instance.store.data();
        // The engine's limit scales, and that of `batch_within` does not.
        let uses_engine_limit = host.time_limit_scales;
        if !(uses_engine_limit && matches!(verdict, Err(Failure::TimedOut(_)))) {
            return verdict;
        }
        let (context, deployment) = (host.context.clone(), host.deployment.clone());
        let Ok(fresh) = Instance::start(&self.instance.compiled, context, deployment) else {
            return verdict;
        };
        *self.instance = fresh;
        self.instance.set_time_limit(None);
        self.run(message)
    }

    /// As [`Instance::is_spent`].
    pub fn is_spent(&self) -> bool {
        self.instance.spent
    }
}

/// Instantiates the module and runs its initialisers. Returns the exported function `filter`.
fn initialise(compiled: &Filter, store: &mut Store<Host>) -> wasmtime::Result<TypedFunc<(), i32>> {
    let instance = compiled.instance_pre.instantiate(&mut *store)?;
    store.data_mut().memory = instance.get_memory(&mut *store, abi::MEMORY);
    let set_up = abi::SET_UP
        .iter()
        .find_map(|name| instance.get_func(&mut *store, name));
    if let Some(set_up) = set_up {
        set_up.typed::<(), ()>(&*store)?.call(&mut *store, ())?;
    }
    if let Some(init) = instance.get_func(&mut *store, abi::INIT) {
        let result = init.typed::<(), i32>(&*store)?.call(&mut *store, ())?;
        if result < 0 {
            let text = store.data_mut().error_text.take();
            return Err(wasmtime::Error::new(Failure::Guest { code: result, text }));
        }
    }
    instance.get_typed_func(store, abi::FILTER)
}

/// Returns to the budget any memory that was reserved but could not be allocated.
fn release_unallocated_memory(store: &mut Store<Host>) {
    if std::mem::take(&mut store.data_mut().limits.grow_failed) {
        let memory = store.data().memory;
        let size = memory.map_or(0, |memory| memory.data_size(&*store));
        store.data_mut().limits.reservation.shrink_to(size);
    }
}

fn classify_failure(error: &wasmtime::Error, host: &mut Host) -> Failure {
    if let Some(failure) = error.downcast_ref::<Failure>() {
        return failure.clone();
    }
    let memory_refusal = host.limits.refused_by.map(|limit| limit.refusal_text());
    match (
        error.downcast_ref::<Trap>(),
        host.panic_text.take(),
        memory_refusal,
    ) {
        (Some(Trap::Interrupt), ..) => Failure::TimedOut(host.time.allowed()),
        (_, Some(text), Some(refusal)) => Failure::Aborted(format!("{text}, after {refusal}")),
        (_, Some(text), None) => Failure::Aborted(text),
        (Some(trap), None, Some(refusal)) => Failure::Trapped(format!("{trap}, after {refusal}")),
        (Some(trap @ Trap::UnreachableCodeReached), None, None) => Failure::Trapped(format!(
            "{trap}; in Rust that is a panic, whose text the SDK's feature panic-text shows"
        )),
        (Some(trap), None, None) => Failure::Trapped(trap.to_string()),
        (None, None, Some(refusal)) => Failure::Trapped(refusal.to_owned()),
        (None, None, None) => Failure::Trapped(format!("{error:#}")),
    }
}

impl Filter {
    /// Creates an instance and runs the module's start function, then its exports `_initialize` and `init`.
    /// `deployment` is `None` for a filter that a consumer has uploaded.
    pub fn instantiate(
        self: &Arc<Self>,
        context: FilterContext,
        deployment: Option<Arc<Deployment>>,
    ) -> Result<Instance, InstanceError> {
        Instance::start(self, context, deployment)
    }
}
