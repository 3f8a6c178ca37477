//! The parameters in a request's URL. An operation takes the parameters that it knows, and any others are refused.

use std::fmt::Display;
use std::ops::RangeInclusive;
use std::time::Duration;

use jiff::Timestamp;
use minimq_protocol::text::parse_duration;
use percent_encoding::percent_decode_str;

use crate::http::error::{Error, Result};

/// A message has at most 128 properties. This limit leaves room for all of them, and for as many message keys.
const MAX_PARAMETERS: usize = 256;

/// An earlier time is refused: it lies in 1970, so the client has probably given seconds instead of milliseconds.
const EARLIEST_TIME_MS: i64 = 10_000_000_000;
/// What `parse_time` takes, for error messages.
pub(super) const A_TIME: &str = "a time such as 2027-01-31T08:00:00Z (write + as %2B), or milliseconds, not seconds, since 1970";

/// Returns milliseconds since 1970.
pub(super) fn parse_time(text: &str) -> Option<i64> {
    match text.parse::<i64>() {
        Ok(ms) => (ms >= EARLIEST_TIME_MS).then_some(ms),
        Err(_) => Some(text.parse::<Timestamp>().ok()?.as_millisecond()),
    }
}

/// Decodes the escapes in a part of a URL, and refuses a `%` that starts no escape. This forces callers to escape the
/// `%` in the names of dead-letter topics. Otherwise most unescaped names would work, but `%DLQ%dead` would be misread,
/// because `%de` is an escape.
pub(super) fn unescape(text: &str) -> Result<String> {
    let is_escape = |after_percent: &str| {
        let digits = after_percent.as_bytes().get(..2);
        digits.is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit))
    };
    match percent_decode_str(text).decode_utf8() {
        Ok(decoded) if text.split('%').skip(1).all(is_escape) => Ok(decoded.into_owned()),
        _ => Err(Error::invalid(format!(
            "\"{text:.200}\" in the URL is not escaped UTF-8: write % as %25, as in %25DLQ%25billing"
        ))),
    }
}

pub(super) struct Query {
    parameters: Vec<(String, String)>,
    /// The names that the operation has asked for. The error about an unknown parameter lists them.
    known: Vec<&'static str>,
}

impl Query {
    pub(super) fn parse(text: &str) -> Result<Self> {
        let pairs = || text.split('&').filter(|pair| !pair.is_empty());
        if pairs().nth(MAX_PARAMETERS).is_some() {
            let message = format!("a URL has at most {MAX_PARAMETERS} parameters");
            return Err(Error::invalid(message));
        }
        let parameters = pairs().map(|pair| {
            let pair = pair.replace('+', " ");
            let (name, value) = pair.split_once('=').unwrap_or((&pair, ""));
            Ok((unescape(name)?, unescape(value)?))
        });
        Ok(Self {
            parameters: parameters.collect::<Result<_>>()?,
            known: Vec::new(),
        })
    }

    /// The values of a parameter that may be repeated. An empty value is refused, because it usually comes from an
    /// unset variable in a script.
    pub(super) fn all(&mut self, name: &'static str) -> Result<Vec<String>> {
        self.known.push(name);
        let found = self.parameters.extract_if(.., |(given, _)| given == name);
        let values: Vec<_> = found.map(|(_, value)| value).collect();
        if values.iter().any(String::is_empty) {
            let message = format!("the parameter {name} is empty: give a value, or leave it out");
            return Err(Error::invalid(message));
        }
        Ok(values)
    }

    pub(super) fn text(&mut self, name: &'static str) -> Result<Option<String>> {
        let mut values = self.all(name)?;
        if values.len() > 1 {
            let message = format!("the parameter {name} is given more than once");
            return Err(Error::invalid(message));
        }
        Ok(values.pop())
    }

    /// For a parameter that may well be empty, such as an exception's message. That counts as not given.
    pub(super) fn ignore_if_empty(&mut self, name: &str) {
        self.parameters
            .retain(|(given, value)| given != name || !value.is_empty());
    }

    /// `expected` describes the valid values, for the error message.
    pub(super) fn parsed<T>(
        &mut self,
        name: &'static str,
        expected: impl Display,
        parse: impl FnOnce(&str) -> Option<T>,
    ) -> Result<Option<T>> {
        let Some(text) = self.text(name)? else {
            return Ok(None);
        };
        parse(&text).map(Some).ok_or_else(|| {
            Error::invalid(format!(
                "the parameter {name} must be {expected}, not \"{text:.200}\""
            ))
        })
    }

    pub(super) fn millis(
        &mut self,
        name: &'static str,
        allowed: RangeInclusive<i64>,
    ) -> Result<Option<i64>> {
        let expected = "a length of time, such as 500ms, 20s or 1h30m";
        let millis = self.parsed(name, expected, |text| {
            i64::try_from(parse_duration(text).ok()?.as_millis()).ok()
        })?;
        if millis.is_some_and(|millis| !allowed.contains(&millis)) {
            let [least, most] =
                [allowed.start(), allowed.end()].map(|ms| Duration::from_millis(*ms as u64));
            let message = format!("the parameter {name} must be from {least:?} to {most:?}");
            return Err(Error::invalid(message));
        }
        Ok(millis)
    }

    /// The parameters `property.NAME`, without that prefix.
    pub(super) fn properties(&mut self) -> Vec<(String, String)> {
        const PREFIX: &str = "property.";
        self.known.push("property.NAME");
        self.parameters
            .extract_if(.., |(name, _)| name.starts_with(PREFIX))
            .map(|(mut name, value)| (name.split_off(PREFIX.len()), value))
            .collect()
    }

    /// Fails if a parameter has not been taken.
    pub(super) fn finish(self) -> Result<()> {
        let Some((name, _)) = self.parameters.first() else {
            return Ok(());
        };
        let known = match &*self.known {
            [] => "none".to_owned(),
            known => known.join(", "),
        };
        Err(Error::invalid(format!(
            "\"{name:.200}\" is no parameter of this route, which takes {known}"
        )))
    }
}
