//! Types and parsers for the values of command-line options. An option of type `String` is trimmed and must not be
//! empty; `FreeText` and `OrEmpty` relax that.

use std::fmt::Display;
use std::ops::{Deref, RangeInclusive};
use std::str::FromStr;
use std::time::Duration;

use clap::ValueEnum;
use minimq_common::config::{Reading, Value};

use super::times;
use crate::failure::Failure;

const MAX_SECONDS: f64 = 86_400.0;

/// What is wrong with a value. The text continues a sentence that begins with the option's name:
/// `is "x", it must be …`.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct WrongValue(pub String);

impl WrongValue {
    pub fn new(text: &str, expected: impl Display) -> Self {
        Self(format!("is \"{text}\", it must be {expected}"))
    }

    /// `name` includes the option's dashes.
    pub fn for_option(&self, name: &str) -> Failure {
        Failure::Value {
            name: name.to_owned(),
            problem: self.0.clone(),
        }
    }
}

/// Any text, exactly as it was typed.
#[derive(Clone)]
pub struct FreeText(String);

impl From<&str> for FreeText {
    fn from(text: &str) -> Self {
        Self(text.to_owned())
    }
}

impl Deref for FreeText {
    type Target = str;

    fn deref(&self) -> &str {
        &self.0
    }
}

/// A trimmed text that may be empty, which means "none".
///
/// Options of type `String` refuse an empty value, because it usually comes from an unset variable in a script.
/// Treating it as an absent option would widen the command to all brokers or groups.
#[derive(Clone)]
pub struct OrEmpty(String);

impl From<&str> for OrEmpty {
    fn from(text: &str) -> Self {
        Self(text.trim().to_owned())
    }
}

impl Deref for OrEmpty {
    type Target = str;

    fn deref(&self) -> &str {
        &self.0
    }
}

/// Trimmed items that were separated by commas.
#[derive(Clone, Default)]
pub struct List(pub Vec<String>);

impl From<&str> for List {
    fn from(text: &str) -> Self {
        Self(text.split(',').map(|item| item.trim().to_owned()).collect())
    }
}

impl List {
    pub fn non_empty(&self) -> impl Iterator<Item = &str> {
        self.0
            .iter()
            .map(String::as_str)
            .filter(|item| !item.is_empty())
    }
}

pub fn integer<T: FromStr>(text: &str) -> Result<T, WrongValue> {
    let text = text.trim();
    text.parse()
        .map_err(|_| WrongValue::new(text, "a whole number"))
}

pub fn check_range<T: PartialOrd + Display>(
    number: T,
    range: &RangeInclusive<T>,
) -> Result<T, WrongValue> {
    if range.contains(&number) {
        return Ok(number);
    }
    Err(WrongValue(format!(
        "is {number}, it must be from {} to {}",
        range.start(),
        range.end()
    )))
}

pub fn within<T: FromStr + PartialOrd + Display + Clone>(
    range: RangeInclusive<T>,
) -> impl Fn(&str) -> Result<T, WrongValue> + Clone {
    move |text| check_range(integer(text)?, &range)
}

pub fn boolean(text: &str) -> Result<bool, WrongValue> {
    <bool as Value>::parse(text, Reading::RunTime)
        .map_err(|expected| WrongValue::new(text.trim(), expected))
}

/// Reads `90s` or `5m`, or a number of seconds, which may have a fraction.
pub fn in_seconds(text: &str) -> Option<f64> {
    let with_unit = || Some(times::duration(text).ok()?.as_secs_f64());
    text.trim().parse().ok().or_else(with_unit)
}

/// Parses a duration of at most a day, in the forms of [`in_seconds`].
pub fn seconds(text: &str) -> Result<Duration, WrongValue> {
    let seconds = in_seconds(text)
        .ok_or_else(|| WrongValue::new(text, "a length of time, such as 500ms, 90s or 5m"))?;
    check_range(seconds, &(0.0..=MAX_SECONDS))
        .map(Duration::from_secs_f64)
        .map_err(|wrong| WrongValue(format!("{wrong} seconds")))
}

/// Parses the number of times that a command repeats.
pub fn rounds(text: &str) -> Result<u64, WrongValue> {
    within(1..=u64::from(u32::MAX))(text)
}

pub fn choice<T: Copy>(text: &str, choices: &[(&str, T)]) -> Result<T, WrongValue> {
    let text = text.trim();
    let found = choices.iter().find(|(word, _)| *word == text);
    found.map(|(_, meaning)| *meaning).ok_or_else(|| {
        let mut words = Vec::from_iter(choices.iter().map(|(word, _)| *word));
        let last = words.pop().unwrap_or_default();
        WrongValue::new(text, format!("{} or {last}", words.join(", ")))
    })
}

/// Parses a word into an enum variant. Unlike clap's own parser, it reports errors in the style of the other options.
pub fn variant<T: ValueEnum + Copy>(text: &str) -> Result<T, WrongValue> {
    let variants = T::value_variants();
    let words = Vec::from_iter(variants.iter().filter_map(T::to_possible_value));
    let choices = words.iter().zip(variants);
    let choices = Vec::from_iter(choices.map(|(word, variant)| (word.get_name(), *variant)));
    let ignore_case = false;
    T::from_str(text, ignore_case).or_else(|_| choice(text, &choices))
}

/// Fails if `is_lacking`, which means that `option` was given without the option `needed`.
pub fn refuse_without(is_lacking: bool, option: &str, needed: &str) -> Result<(), Failure> {
    if is_lacking {
        return Err(Failure::Usage(format!(
            "{option} has no effect without {needed}"
        )));
    }
    Ok(())
}
