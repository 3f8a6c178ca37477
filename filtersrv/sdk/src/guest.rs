//! `Message` as built for WebAssembly. Each method calls a function that the filter server provides (ABI 1).

use alloc::string::String;
use alloc::vec::Vec;

use crate::{Error, Level, Texts};

mod host {
    #[link(wasm_import_module = "minimq")]
    unsafe extern "C" {
        pub(super) fn property(name: *const u8, name_len: usize, out: *mut u8, cap: usize) -> i32;
        pub(super) fn property_i64(name: *const u8, name_len: usize, out: *mut i64) -> i32;
        pub(super) fn property_f64(name: *const u8, name_len: usize, out: *mut f64) -> i32;
        pub(super) fn parameter(name: *const u8, name_len: usize, out: *mut u8, cap: usize) -> i32;
        pub(super) fn parameter_i64(name: *const u8, name_len: usize, out: *mut i64) -> i32;
        pub(super) fn parameter_f64(name: *const u8, name_len: usize, out: *mut f64) -> i32;
        pub(super) fn property_name(index: i32, out: *mut u8, cap: usize) -> i32;
        pub(super) fn text(which: i32, out: *mut u8, cap: usize) -> i32;
        pub(super) fn number(which: i32, out: *mut i64) -> i32;
        pub(super) fn body(from: usize, out: *mut u8, len: usize) -> i32;
        pub(super) fn log(level: i32, at: *const u8, len: usize);
    }
}

/// The current message.
#[derive(Debug)]
pub struct Message {
    pub(crate) texts: Texts,
}

fn checked(code: i32) -> Result<usize, Error> {
    usize::try_from(code).map_err(|_| Error::from_code(code))
}

/// `copy_into` returns the text's whole length, even if the buffer is too small for it.
fn read_text(copy_into: impl Fn(*mut u8, usize) -> i32) -> Result<String, Error> {
    let mut bytes: Vec<u8> = alloc::vec![0; 128];
    let mut length = checked(copy_into(bytes.as_mut_ptr(), bytes.len()))?;
    if length > bytes.len() {
        bytes.resize(length, 0);
        length = checked(copy_into(bytes.as_mut_ptr(), bytes.len()))?;
    }
    bytes.truncate(length);
    Ok(String::from_utf8(bytes)
        .unwrap_or_else(|e| String::from_utf8_lossy(e.as_bytes()).into_owned()))
}

/// With the feature `panic-text`, passes the text of each panic to the server. `#[filter]` and `#[init]` call this.
#[doc(hidden)]
pub fn report_panics() {
    #[cfg(feature = "panic-text")]
    {
        extern crate std;
        static HOOK: std::sync::Once = std::sync::Once::new();
        // A special level of `log`: if the filter then traps, the server reports the text as the reason.
        const PANIC_TEXT: i32 = -1;
        HOOK.call_once(|| {
            std::panic::set_hook(alloc::boxed::Box::new(|panic| {
                let text = alloc::format!("{panic}");
                // SAFETY: the text is a live slice.
                unsafe { host::log(PANIC_TEXT, text.as_ptr(), text.len()) }
            }));
        });
    }
}

/// Gives the server the text of the error that the filter is about to return.
pub(crate) fn report_error(text: &str) {
    // The text is passed through a special level of `log`. A separate import would make older servers refuse the
    // module.
    const ERROR_TEXT: i32 = -2;
    // SAFETY: the text is a live slice.
    unsafe { host::log(ERROR_TEXT, text.as_ptr(), text.len()) }
}

impl Message {
    /// The current message. Used by the code that `#[filter]` generates.
    pub fn current() -> Self {
        Self {
            texts: Texts::default(),
        }
    }

    pub(crate) fn property_text(&self, name: &str) -> Option<String> {
        // SAFETY: both ranges are live slices of this guest; the host checks them again.
        read_text(|out, cap| unsafe { host::property(name.as_ptr(), name.len(), out, cap) }).ok()
    }

    /// A property as a whole number.
    pub fn property_i64(&self, name: &str) -> Result<i64, Error> {
        let mut value = 0;
        // SAFETY: `value` outlives the call, the name is a live slice.
        checked(unsafe { host::property_i64(name.as_ptr(), name.len(), &mut value) })?;
        Ok(value)
    }

    /// A property as a number.
    pub fn property_f64(&self, name: &str) -> Result<f64, Error> {
        let mut value = 0.0;
        // SAFETY: `value` outlives the call, the name is a live slice.
        checked(unsafe { host::property_f64(name.as_ptr(), name.len(), &mut value) })?;
        Ok(value)
    }

    pub(crate) fn parameter_text(&self, name: &str) -> Option<String> {
        // SAFETY: as for a property.
        read_text(|out, cap| unsafe { host::parameter(name.as_ptr(), name.len(), out, cap) }).ok()
    }

    /// A parameter as a whole number.
    pub fn parameter_i64(&self, name: &str) -> Result<i64, Error> {
        let mut value = 0;
        // SAFETY: as for a property.
        checked(unsafe { host::parameter_i64(name.as_ptr(), name.len(), &mut value) })?;
        Ok(value)
    }

    /// A parameter as a number.
    pub fn parameter_f64(&self, name: &str) -> Result<f64, Error> {
        let mut value = 0.0;
        // SAFETY: as for a property.
        checked(unsafe { host::parameter_f64(name.as_ptr(), name.len(), &mut value) })?;
        Ok(value)
    }

    pub(crate) fn property_name(&self, index: i32) -> Option<String> {
        // SAFETY: the range given is a live buffer.
        read_text(|out, cap| unsafe { host::property_name(index, out, cap) }).ok()
    }

    pub(crate) fn text(&self, which: i32) -> Result<String, Error> {
        // SAFETY: the range given is a live buffer.
        read_text(|out, cap| unsafe { host::text(which, out, cap) })
    }

    pub(crate) fn number(&self, which: i32) -> Result<i64, Error> {
        let mut value = 0;
        // SAFETY: `value` outlives the call.
        checked(unsafe { host::number(which, &mut value) })?;
        Ok(value)
    }

    /// Copies the decompressed body, starting at byte `from`, into `out`. Returns the number of copied bytes.
    pub fn read_body(&self, from: usize, out: &mut [u8]) -> Result<usize, Error> {
        // SAFETY: `out` is a live slice of this length.
        checked(unsafe { host::body(from, out.as_mut_ptr(), out.len()) })
    }

    /// Writes a line to the server's log. Lines are cut at 1 KiB, and at most ten are written in a second.
    pub fn log(&self, level: Level, line: &str) {
        // SAFETY: the line is a live slice.
        unsafe { host::log(level as i32, line.as_ptr(), line.len()) }
    }
}
