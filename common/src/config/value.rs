//! The value types of configuration keys.

use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

/// When a value is parsed: at startup, or in a run-time update. It makes no difference to the types in this file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reading {
    /// At start.
    Start,
    /// At run time.
    RunTime,
}

/// A type that a configuration key can have.
pub trait Value: Sized {
    /// Describes the accepted values for error messages, as in "a number".
    const EXPECTED: &'static str;

    /// Parses `text`, ignoring surrounding whitespace.
    ///
    /// # Errors
    /// A description of the expected value, usually [`Value::EXPECTED`].
    fn parse(text: &str, reading: Reading) -> Result<Self, String>;

    /// The text that [`Value::parse`] reads as this value; `None` if nothing is set.
    fn show(&self) -> Option<String>;
}

impl Value for bool {
    const EXPECTED: &'static str = "true or false";

    fn parse(text: &str, _reading: Reading) -> Result<Self, String> {
        let text = text.trim();
        if text.eq_ignore_ascii_case("true") {
            Ok(true)
        } else if text.eq_ignore_ascii_case("false") {
            Ok(false)
        } else {
            Err(Self::EXPECTED.to_owned())
        }
    }

    fn show(&self) -> Option<String> {
        Some(self.to_string())
    }
}

macro_rules! whole_numbers {
    ($($type:ty),*) => {$(
        impl Value for $type {
            const EXPECTED: &'static str = "a whole number";

            fn parse(text: &str, _reading: Reading) -> Result<Self, String> {
                text.trim().parse().map_err(|error: std::num::ParseIntError| match error.kind() {
                    std::num::IntErrorKind::PosOverflow | std::num::IntErrorKind::NegOverflow => {
                        format!("a whole number from {} to {}", <$type>::MIN, <$type>::MAX)
                    }
                    _ => Self::EXPECTED.to_owned(),
                })
            }

            fn show(&self) -> Option<String> {
                Some(self.to_string())
            }
        }
    )*};
}

whole_numbers!(i32, i64, u16, u32, u64, usize);

impl Value for f64 {
    const EXPECTED: &'static str = "a number";

    fn parse(text: &str, _reading: Reading) -> Result<Self, String> {
        match text.trim().parse() {
            Ok(number) if f64::is_finite(number) => Ok(number),
            _ => Err(Self::EXPECTED.to_owned()),
        }
    }

    fn show(&self) -> Option<String> {
        // Always with a fraction, as Java writes a double.
        Some(format!("{self:?}"))
    }
}

impl Value for String {
    const EXPECTED: &'static str = "a text";

    fn parse(text: &str, _reading: Reading) -> Result<Self, String> {
        Ok(text.trim().to_owned())
    }

    fn show(&self) -> Option<String> {
        Some(self.clone())
    }
}

impl Value for IpAddr {
    const EXPECTED: &'static str = "an IP address, such as 127.0.0.1 or ::";

    fn parse(text: &str, _reading: Reading) -> Result<Self, String> {
        crate::listen::parse_ip(text).ok_or_else(|| Self::EXPECTED.to_owned())
    }

    fn show(&self) -> Option<String> {
        Some(self.to_string())
    }
}

impl Value for PathBuf {
    const EXPECTED: &'static str = "a path";

    fn parse(text: &str, _reading: Reading) -> Result<Self, String> {
        let trimmed = Path::new(text.trim());
        if trimmed.as_os_str().is_empty() || text.contains('\0') {
            return Err(Self::EXPECTED.to_owned());
        }
        // RocketMQ does not trim, so it may have created a folder whose name ends in a blank. Use that folder if it
        // exists.
        let as_given = Path::new(text);
        let path = if !trimmed.exists() && as_given.exists() {
            as_given
        } else {
            trimmed
        };
        Ok(path.to_owned())
    }

    fn show(&self) -> Option<String> {
        Some(self.to_string_lossy().into_owned())
    }
}

/// An empty text means "not set".
impl<T: Value> Value for Option<T> {
    const EXPECTED: &'static str = T::EXPECTED;

    fn parse(text: &str, reading: Reading) -> Result<Self, String> {
        if text.trim().is_empty() {
            return Ok(None);
        }
        T::parse(text, reading)
            .map(Some)
            .map_err(|expected| expected + ", or nothing")
    }

    fn show(&self) -> Option<String> {
        self.as_ref().and_then(Value::show)
    }
}

/// A number of bytes, with an optional unit in any case: `K`, `KB` and `KiB` all mean 1024, and likewise with `M`, `G`
/// and `T`. It is formatted without a unit, because Apache RocketMQ cannot parse units.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ByteSize(pub u64);

impl ByteSize {
    /// This many mebibytes.
    #[must_use]
    pub const fn mib(count: u64) -> Self {
        Self(count << 20)
    }
}

impl Value for ByteSize {
    const EXPECTED: &'static str = "a number of bytes, as in 1048576 or 1M";

    fn parse(text: &str, _reading: Reading) -> Result<Self, String> {
        let text = text.trim();
        let (digits, unit) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
        let shift = match unit.to_ascii_lowercase().as_str() {
            "" | "b" => 0,
            "k" | "kb" | "kib" => 10,
            "m" | "mb" | "mib" => 20,
            "g" | "gb" | "gib" => 30,
            "t" | "tb" | "tib" => 40,
            _ => return Err(Self::EXPECTED.to_owned()),
        };
        let bytes = digits
            .trim_end()
            .parse::<u64>()
            .ok()
            .and_then(|count| count.checked_mul(1 << shift));
        // RocketMQ stores sizes as signed 64-bit integers.
        match bytes.filter(|&bytes| i64::try_from(bytes).is_ok()) {
            Some(bytes) => Ok(Self(bytes)),
            None => Err(Self::EXPECTED.to_owned()),
        }
    }

    fn show(&self) -> Option<String> {
        Some(self.0.to_string())
    }
}

/// Checks a value against the `range` with which its configuration key is declared.
///
/// # Errors
/// A description of the expected value, with both ends of the range.
pub fn check_range<T: Value + PartialOrd>(
    value: &T,
    range: &RangeInclusive<T>,
) -> Result<(), String> {
    if range.contains(value) {
        return Ok(());
    }
    let format_bound = |value: &T| value.show().unwrap_or_default();
    Err(format!(
        "{} from {} to {}",
        T::EXPECTED,
        format_bound(range.start()),
        format_bound(range.end())
    ))
}
