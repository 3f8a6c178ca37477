//! The host functions that a guest imports to read the current message, and the host's state for each instance. All
//! guest pointers are bounds-checked. Only `abort` traps, and no guest argument controls how much the host allocates.

use std::borrow::Cow;
use std::fmt::Write as _;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use minimq_protocol::message::MessageView;
use minimq_protocol::message::id::MAX_ID_LEN;
use minimq_protocol::message::properties::name;
use minimq_protocol::message::sys_flag::message as message_flag;
use minimq_protocol::name::RETRY_PREFIX;
use parking_lot::Mutex;
use wasmtime::{Caller, Linker, Memory, ResourceLimiter};

use crate::abi;
use crate::budget::Reservation;
use crate::config::EngineConfig;
use crate::context::{Failure, FilterContext};
use crate::deployment::Deployment;
use crate::explained::sanitize_line;
use crate::printed::{LineBuffers, Stream};
use crate::property_index::PropertyIndex;
use crate::time_limit::TimeLimit;

const MAX_LOG_LINES_PER_SECOND: u32 = 10;
/// Each time a filter has read this many bytes of the body, it gets another `EngineConfig::message_timeout`.
const BODY_BYTES_PER_TIME_STEP: usize = 64 << 10;
/// Each time a filter has read this many bytes of the body, it may use another `EngineConfig::max_memory`. Parsing
/// needs much memory: a tree of small JSON objects takes 50 times the size of its text.
const BODY_BYTES_PER_MEMORY_STEP: usize = 256 << 10;

/// Rate limit for a filter's log lines, shared by all its instances. Holds the start of the current one-second window,
/// and the number of lines in it.
#[derive(Debug, Default)]
pub(crate) struct LogLimit(Mutex<Option<(Instant, u32)>>);

impl LogLimit {
    fn try_acquire(&self) -> bool {
        let mut window = self.0.lock();
        let now = Instant::now();
        match &mut *window {
            Some((begin, lines)) if now.duration_since(*begin) < Duration::from_secs(1) => {
                *lines = lines.saturating_add(1);
                *lines <= MAX_LOG_LINES_PER_SECOND
            }
            other => {
                *other = Some((now, 1));
                true
            }
        }
    }
}

pub(crate) struct Host {
    pub(crate) context: FilterContext,
    /// `None` for a consumer's upload.
    pub(crate) deployment: Option<Arc<Deployment>>,
    message: Option<MessageView<Bytes>>,
    /// How many bytes of the body the filter has copied. Capped at the body's length, so that reading the body again
    /// does not raise the limits further.
    body_bytes_read: usize,
    /// Whether the time limit grows with `body_bytes_read`. It does under the engine's limit for a message, but not
    /// under a limit given to `Instance::batch_within`.
    pub(crate) time_limit_scales: bool,
    pub(crate) panic_text: Option<String>,
    /// The filter's explanation of the error that it returns.
    pub(crate) error_text: Option<String>,
    line_buffers: LineBuffers,
    properties: PropertyIndex,
    /// The decompressed body, cached at first use. `Some(None)` if decompression failed.
    decompressed_body: Option<Option<Vec<u8>>>,
    pub(crate) memory: Option<Memory>,
    pub(crate) limits: Limits,
    pub(crate) time: TimeLimit,
    log_limit: Arc<LogLimit>,
    max_body_size: usize,
}

impl Host {
    pub(crate) fn new(
        context: FilterContext,
        log_limit: Arc<LogLimit>,
        reservation: Reservation,
        config: &EngineConfig,
    ) -> Self {
        Self {
            context,
            deployment: None,
            message: None,
            body_bytes_read: 0,
            time_limit_scales: false,
            panic_text: None,
            error_text: None,
            line_buffers: LineBuffers::default(),
            properties: PropertyIndex::default(),
            decompressed_body: None,
            memory: None,
            limits: Limits {
                reservation,
                grow_failed: false,
                refused_by: None,
                memory_multiplier: 1,
                max_memory: config.max_memory,
                max_table_elements: config.max_table_elements,
            },
            time: TimeLimit::begin(config.start_timeout),
            log_limit,
            max_body_size: config.max_body_size,
        }
    }

    pub(crate) fn begin_message(&mut self, message: &MessageView<Bytes>) {
        self.message = Some(message.clone());
        (self.body_bytes_read, self.panic_text) = (0, None);
        self.error_text = None;
        (self.limits.memory_multiplier, self.limits.refused_by) = (1, None);
    }

    /// Raises the limits after the filter has copied more of the body.
    fn record_body_read(&mut self, copied_bytes: usize, body_len: usize) {
        self.body_bytes_read = (self.body_bytes_read + copied_bytes).min(body_len);
        self.limits.memory_multiplier = 1 + self.body_bytes_read / BODY_BYTES_PER_MEMORY_STEP;
        if self.time_limit_scales {
            self.time.multiplier = 1 + (self.body_bytes_read / BODY_BYTES_PER_TIME_STEP) as u32;
        }
    }

    /// Buffers what the guest prints, and logs each line that is now complete.
    pub(crate) fn print(&mut self, stream: Stream, bytes: &[u8]) {
        for (index, piece) in bytes.split(|byte| *byte == b'\n').enumerate() {
            if index > 0 {
                self.end_line(stream);
            }
            self.line_buffers.append(stream, piece);
        }
    }

    fn end_line(&mut self, stream: Stream) {
        if let Some(line) = self.line_buffers.take_line(stream) {
            log(self, stream.level_of(&line), &line);
        }
    }

    /// Flushes printed output and forgets the message. Called after initialization and after each message.
    pub(crate) fn end_call(&mut self) {
        self.end_line(Stream::Stdout);
        self.end_line(Stream::Stderr);
        self.message = None;
        self.properties.reset();
        self.decompressed_body = None;
    }

    fn properties(&mut self) -> Option<(&[u8], &mut PropertyIndex)> {
        let text = self.message.as_ref()?.properties().as_bytes();
        Some((text, &mut self.properties))
    }

    /// The body as the producer sent it, decompressed.
    fn plain_body(&mut self) -> Option<&[u8]> {
        let message = self.message.as_ref()?;
        if !message_flag::is_compressed(message.sys_flag()) {
            return Some(message.body());
        }
        // Decompressing a large body can take longer than the filter's time limit. That is not the filter's fault, so
        // the time is excluded. The work is still bounded, because it is done once per message, for at most
        // `max_body_size` bytes.
        let decompress = || message.plain_body(self.max_body_size).ok();
        self.decompressed_body
            .get_or_insert_with(|| self.time.exclude(decompress).map(Cow::into_owned))
            .as_deref()
    }

    /// The number that the guest asks for with `selector`, or an ABI error code.
    fn number(&mut self, selector: i32) -> Result<i64, i32> {
        use abi::number as n;
        if selector == n::BODY_LEN {
            return self
                .plain_body()
                .map(|b| b.len() as i64)
                .ok_or(abi::BODY_NOT_DECODABLE);
        }
        let message = self.message.as_ref().ok_or(abi::ABSENT)?;
        Ok(match selector {
            n::QUEUE_ID => message.queue_id().into(),
            n::QUEUE_OFFSET => message.queue_offset(),
            n::PHYSICAL_OFFSET => message.physical_offset(),
            n::BORN_MS => message.born_timestamp(),
            n::STORED_MS => message.store_timestamp(),
            n::FLAG => message.flag().into(),
            n::SYS_FLAG => message.sys_flag().into(),
            n::RECONSUME_TIMES => message.reconsume_times().into(),
            n::STORED_BODY_LEN => message.body().len() as i64,
            n::BODY_CRC => message.body_crc().into(),
            n::PREPARED_OFFSET => message.prepared_transaction_offset(),
            n::RECORD_SIZE => message.size() as i64,
            _ => return Err(abi::UNKNOWN_SELECTOR),
        })
    }
}

#[derive(Clone, Copy)]
pub(crate) enum MemoryLimit {
    Instance,
    Total,
}

impl MemoryLimit {
    pub(crate) fn refusal_text(self) -> &'static str {
        match self {
            Self::Instance => "it was refused more memory (maxFilterMemory)",
            Self::Total => "the memory for all filters ran out (maxFilterMemoryTotal)",
        }
    }
}

pub(crate) struct Limits {
    pub(crate) reservation: Reservation,
    /// Set when memory was added to `reservation` but could not be allocated. The instance must then shrink
    /// `reservation` again.
    pub(crate) grow_failed: bool,
    /// The limit that refused a request for more memory, if any.
    pub(crate) refused_by: Option<MemoryLimit>,
    max_memory: usize,
    /// The current call may use this multiple of `max_memory`.
    memory_multiplier: usize,
    max_table_elements: usize,
}

impl ResourceLimiter for Limits {
    fn memory_growing(
        &mut self,
        _current: usize,
        desired: usize,
        _maximum: Option<usize>,
    ) -> wasmtime::Result<bool> {
        let exceeded_limit = if desired > self.max_memory.saturating_mul(self.memory_multiplier) {
            MemoryLimit::Instance
        } else if self.reservation.grow_to(desired) {
            return Ok(true);
        } else {
            MemoryLimit::Total
        };
        self.refused_by = Some(exceeded_limit);
        Ok(false)
    }

    fn memory_grow_failed(&mut self, _error: wasmtime::Error) -> wasmtime::Result<()> {
        self.grow_failed = true;
        Ok(())
    }

    fn table_growing(
        &mut self,
        _current: usize,
        desired: usize,
        _maximum: Option<usize>,
    ) -> wasmtime::Result<bool> {
        Ok(desired <= self.max_table_elements)
    }
}

pub(crate) fn guest_slice(memory: &[u8], at: i32, length: i32) -> Option<&[u8]> {
    let (at, length) = (at as u32 as usize, usize::try_from(length).ok()?);
    memory.get(at..at.checked_add(length)?)
}

pub(crate) fn guest_slice_mut(memory: &mut [u8], at: i32, length: i32) -> Option<&mut [u8]> {
    let (at, length) = (at as u32 as usize, usize::try_from(length).ok()?);
    memory.get_mut(at..at.checked_add(length)?)
}

pub(crate) fn write_to_guest(memory: &mut [u8], at: i32, value: &[u8]) -> Option<()> {
    guest_slice_mut(memory, at, value.len() as i32).map(|out| out.copy_from_slice(value))
}

/// Copies as much of `value` to the guest as fits. Returns the full length of `value`.
fn copy_to_guest(memory: &mut [u8], out: i32, capacity: i32, value: &[u8]) -> i32 {
    let Some(out) = guest_slice_mut(memory, out, capacity) else {
        return abi::BAD_POINTER;
    };
    let length = out.len().min(value.len());
    if let (Some(out), Some(value)) = (out.get_mut(..length), value.get(..length)) {
        out.copy_from_slice(value);
    }
    i32::try_from(value.len()).unwrap_or(i32::MAX)
}

fn write_number(memory: &mut [u8], out: i32, value: [u8; 8]) -> i32 {
    write_to_guest(memory, out, &value).map_or(abi::BAD_POINTER, |()| 0)
}

pub(crate) type Guest<'c> = Caller<'c, Host>;

pub(crate) fn memory_and_host<'c>(
    caller: &'c mut Guest<'_>,
) -> Option<(&'c mut [u8], &'c mut Host)> {
    let memory = caller.data().memory?;
    Some(memory.data_and_store_mut(caller))
}

fn with_memory(caller: &mut Guest<'_>, action: impl FnOnce(&mut [u8], &mut Host) -> i32) -> i32 {
    memory_and_host(caller).map_or(abi::BAD_POINTER, |(memory, host)| action(memory, host))
}

/// Looks up a property or parameter. The two integers are the address and length of its name in guest memory. The error
/// is an ABI error code.
type Lookup = for<'h> fn(&[u8], &'h mut Host, i32, i32) -> Result<&'h [u8], i32>;

fn property<'h>(
    memory: &[u8],
    host: &'h mut Host,
    name_ptr: i32,
    length: i32,
) -> Result<&'h [u8], i32> {
    let name = guest_slice(memory, name_ptr, length)
        .filter(|name| name.is_ascii() || std::str::from_utf8(name).is_ok())
        .ok_or(abi::BAD_POINTER)?;
    let (text, index) = host.properties().ok_or(abi::ABSENT)?;
    index.value(text, name).ok_or(abi::ABSENT)
}

fn parameter<'h>(
    memory: &[u8],
    host: &'h mut Host,
    name_ptr: i32,
    length: i32,
) -> Result<&'h [u8], i32> {
    let name = guest_slice(memory, name_ptr, length).ok_or(abi::BAD_POINTER)?;
    let deployment = host.deployment.as_ref().ok_or(abi::ABSENT)?;
    deployment.parameter(name).ok_or(abi::ABSENT)
}

/// Looks up a value, parses it as a number, and writes it to `out`. Returns 0 or an ABI error code.
fn lookup_number<T: std::str::FromStr>(
    memory: &mut [u8],
    host: &mut Host,
    (lookup, name_ptr, name_len, out): (Lookup, i32, i32, i32),
    to_bytes: fn(T) -> [u8; 8],
) -> i32 {
    let value = match lookup(memory, host, name_ptr, name_len) {
        Ok(value) => value,
        Err(code) => return code,
    };
    // Most numbers have no blanks around them, so try without trimming first.
    let parse = |text: &str| text.parse().or_else(|_| text.trim().parse()).ok();
    match std::str::from_utf8(value).ok().and_then(parse) {
        Some(number) => write_number(memory, out, to_bytes(number)),
        None => abi::NOT_A_NUMBER,
    }
}

fn text(memory: &mut [u8], host: &mut Host, selector: i32, out: i32, capacity: i32) -> i32 {
    use abi::text as t;
    let context = &host.context;
    match selector {
        t::GROUP => return copy_to_guest(memory, out, capacity, context.group.as_bytes()),
        t::CLASS_NAME => {
            return copy_to_guest(memory, out, capacity, context.class_name.as_bytes());
        }
        _ => {}
    }
    let Some(message) = &host.message else {
        return abi::ABSENT;
    };
    let index = &mut host.properties;
    let mut property = |name: &str| {
        let value = index.value(message.properties().as_bytes(), name.as_bytes())?;
        std::str::from_utf8(value).ok()
    };
    let mut id = [0; MAX_ID_LEN];
    let mut address = String::new();
    let value = match selector {
        // For a retried message, a deployed filter gets the topic to which it is attached.
        t::TOPIC if host.deployment.is_some() && message.topic().starts_with(RETRY_PREFIX) => {
            Some(&*context.topic)
        }
        t::TOPIC => Some(message.topic()),
        t::TAGS => property(name::TAGS),
        t::KEYS => property(name::KEYS),
        t::MESSAGE_ID => Some(match property(name::UNIQ_KEY) {
            Some(key) => key,
            None => message.message_id().write(&mut id),
        }),
        t::OFFSET_MESSAGE_ID => Some(message.message_id().write(&mut id)),
        t::BORN_HOST | t::STORE_HOST => {
            let socket_address = if selector == t::BORN_HOST {
                message.born_host()
            } else {
                message.store_host()
            };
            let _ = write!(address, "{socket_address}");
            Some(address.as_str())
        }
        _ => return abi::UNKNOWN_SELECTOR,
    };
    value.map_or(abi::ABSENT, |value| {
        copy_to_guest(memory, out, capacity, value.as_bytes())
    })
}

fn body(memory: &mut [u8], host: &mut Host, from: i32, out: i32, length: i32) -> i32 {
    let Some(out) = guest_slice_mut(memory, out, length) else {
        return abi::BAD_POINTER;
    };
    let Ok(from) = usize::try_from(from) else {
        return abi::BAD_POINTER;
    };
    let Some(body) = host.plain_body() else {
        return abi::BODY_NOT_DECODABLE;
    };
    let rest = body.get(from..).unwrap_or_default();
    let copied = rest.len().min(out.len());
    if let (Some(out), Some(rest)) = (out.get_mut(..copied), rest.get(..copied)) {
        out.copy_from_slice(rest);
    }
    let body_len = body.len();
    host.record_body_read(copied, body_len);
    copied as i32
}

fn log(host: &mut Host, level: i32, bytes: &[u8]) {
    if level == abi::ERROR_TEXT {
        host.error_text = (!bytes.is_empty()).then(|| sanitize_line(bytes));
        return;
    }
    if level == abi::PANIC_TEXT {
        host.panic_text = Some(sanitize_line(bytes));
    }
    if let Some(deployment) = &host.deployment
        && let Some(observer) = &deployment.observer
    {
        return observer.record_line(level, bytes);
    }
    if !host.log_limit.try_acquire() {
        return;
    }
    let line = String::from_utf8_lossy(bytes.get(..abi::MAX_TEXT).unwrap_or(bytes));
    let (topic, group) = (&*host.context.topic, &*host.context.group);
    // `{line:?}` escapes control characters, so a filter cannot forge further lines or send commands to a terminal.
    if let Some(deployment) = &host.deployment {
        let level = abi::level_name(level);
        deployment.log(format!("{level} {line:?}"));
    }
    match level {
        ..=0 => tracing::error!(topic, group, "filter says {line:?}"),
        abi::WARN => tracing::warn!(topic, group, "filter says {line:?}"),
        abi::INFO => tracing::info!(topic, group, "filter says {line:?}"),
        _ => tracing::debug!(topic, group, "filter says {line:?}"),
    }
}

/// A string of AssemblyScript: UTF-16, preceded by its length in bytes.
fn read_utf16_string(memory: &[u8], at: i32) -> Option<String> {
    let length = guest_slice(memory, at.checked_sub(4)?, 4)?;
    let length = u32::from_le_bytes(length.try_into().ok()?).min(abi::MAX_TEXT as u32);
    let units = guest_slice(memory, at, length as i32)?;
    let units = units
        .chunks_exact(2)
        .map(|pair| u16::from_le_bytes([pair[0], pair[1]]));
    Some(
        char::decode_utf16(units)
            .map(|decoded| decoded.unwrap_or(char::REPLACEMENT_CHARACTER))
            .collect(),
    )
}

fn abort(memory: &[u8], message: i32, file: i32, line: i32, column: i32) -> Failure {
    let text = read_utf16_string(memory, message).unwrap_or_default();
    let file = read_utf16_string(memory, file).unwrap_or_default();
    let [text, file] = [text, file].map(|part| sanitize_line(part.as_bytes()));
    Failure::Aborted(format!("{text} ({file}:{line}:{column})"))
}

/// Defines the import `function`, and its variants with the suffixes `_i64` and `_f64`.
fn link_lookup(linker: &mut Linker<Host>, function: &str, lookup: Lookup) -> wasmtime::Result<()> {
    linker.func_wrap(
        abi::HOST,
        function,
        move |mut guest: Guest<'_>, name: i32, length: i32, out: i32, cap: i32| {
            with_memory(&mut guest, |memory, host| {
                match lookup(memory, host, name, length) {
                    Ok(value) => copy_to_guest(memory, out, cap, value),
                    Err(code) => code,
                }
            })
        },
    )?;
    linker.func_wrap(
        abi::HOST,
        &format!("{function}_i64"),
        move |mut guest: Guest<'_>, name: i32, length: i32, out: i32| {
            with_memory(&mut guest, |memory, host| {
                lookup_number(memory, host, (lookup, name, length, out), i64::to_le_bytes)
            })
        },
    )?;
    linker.func_wrap(
        abi::HOST,
        &format!("{function}_f64"),
        move |mut guest: Guest<'_>, name: i32, length: i32, out: i32| {
            with_memory(&mut guest, |memory, host| {
                lookup_number(memory, host, (lookup, name, length, out), f64::to_le_bytes)
            })
        },
    )?;
    Ok(())
}

pub(crate) fn link(linker: &mut Linker<Host>) -> wasmtime::Result<()> {
    let host = abi::HOST;
    link_lookup(linker, "property", property)?;
    link_lookup(linker, "parameter", parameter)?;
    linker.func_wrap(host, "property_count", |mut guest: Guest<'_>| {
        let properties = guest.data_mut().properties();
        properties.map_or(0, |(text, index)| index.count(text) as i32)
    })?;
    linker.func_wrap(
        host,
        "property_name",
        |mut guest: Guest<'_>, index: i32, out: i32, cap: i32| {
            with_memory(&mut guest, |memory, host| {
                let name = host.properties().and_then(|(text, properties)| {
                    properties.name(text, usize::try_from(index).ok()?)
                });
                name.map_or(abi::ABSENT, |name| copy_to_guest(memory, out, cap, name))
            })
        },
    )?;
    linker.func_wrap(
        host,
        "text",
        |mut guest: Guest<'_>, selector: i32, out: i32, cap: i32| {
            with_memory(&mut guest, |memory, host| {
                text(memory, host, selector, out, cap)
            })
        },
    )?;
    linker.func_wrap(
        host,
        "number",
        |mut guest: Guest<'_>, selector: i32, out: i32| {
            with_memory(&mut guest, |memory, host| match host.number(selector) {
                Ok(value) => write_number(memory, out, value.to_le_bytes()),
                Err(code) => code,
            })
        },
    )?;
    linker.func_wrap(
        host,
        "body",
        |mut guest: Guest<'_>, from: i32, out: i32, length: i32| {
            with_memory(&mut guest, |memory, host| {
                body(memory, host, from, out, length)
            })
        },
    )?;
    linker.func_wrap(
        host,
        "log",
        |mut guest: Guest<'_>, level: i32, at: i32, length: i32| {
            if let Some((memory, host)) = memory_and_host(&mut guest)
                && let Some(bytes) = guest_slice(memory, at, length)
            {
                log(host, level, bytes);
            }
        },
    )?;
    let (module, name) = abi::ABORT;
    linker.func_wrap(
        module,
        name,
        |mut guest: Guest<'_>,
         message: i32,
         file: i32,
         line: i32,
         column: i32|
         -> wasmtime::Result<()> {
            let aborted = match memory_and_host(&mut guest) {
                Some((memory, _)) => abort(memory, message, file, line, column),
                None => Failure::Aborted(String::new()),
            };
            Err(wasmtime::Error::new(aborted))
        },
    )?;
    Ok(())
}
