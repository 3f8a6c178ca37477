//! Decimal numbers of SQL expressions. They are compared digit by digit, so that none is rounded.

use std::cmp::Ordering;

/// The maximum length of a number's text. This bounds the work, since an expression may compare one number a thousand
/// times.
pub(crate) const MAX_NUMBER_LEN: usize = 1000;

/// The value `0.DIGITS` times ten to the power of `exponent`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Decimal<'t> {
    /// The text that was parsed. `negated` does not change it.
    pub(crate) text: &'t str,
    /// How the value compares with zero.
    sign: Ordering,
    /// The significant digits, without leading and trailing zeros. May contain the decimal point.
    digits: &'t str,
    exponent: i64,
}

impl<'t> Decimal<'t> {
    /// Reads digits with an optional sign, point and exponent.
    pub(crate) fn parse(text: &'t str) -> Option<Self> {
        if text.len() > MAX_NUMBER_LEN {
            return None;
        }
        let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
        let (mantissa, exponent) = match unsigned
            .bytes()
            .position(|byte| matches!(byte, b'e' | b'E'))
        {
            Some(at) => (&unsigned[..at], unsigned[at + 1..].parse::<i32>().ok()?),
            None => (unsigned, 0),
        };
        let point_index = mantissa.bytes().take_while(u8::is_ascii_digit).count();
        let is_number = match &mantissa.as_bytes()[point_index..] {
            [] | [b'.'] => point_index > 0,
            [b'.', fraction @ ..] => fraction.iter().all(u8::is_ascii_digit),
            _ => false,
        };
        let significant = mantissa.trim_start_matches(['0', '.']);
        let first_significant = mantissa.len() - significant.len();
        let sign = if significant.is_empty() {
            Ordering::Equal
        } else if text.starts_with('-') {
            Ordering::Less
        } else {
            Ordering::Greater
        };
        is_number.then(|| Self {
            text,
            sign,
            digits: significant.trim_end_matches(['0', '.']),
            // Add the distance from the first significant digit to the point: 123.4 is 0.1234e3, and 0.05 is 0.5e-1. If
            // that digit follows the point, the point's own character must not count.
            exponent: i64::from(exponent) + point_index as i64 - first_significant as i64
                + i64::from(first_significant > point_index),
        })
    }

    /// Parses like SQL's `CAST`, which allows whitespace around the number. The length limit includes the whitespace.
    pub(crate) fn cast(text: &'t str) -> Option<Self> {
        Self::parse((text.len() <= MAX_NUMBER_LEN).then_some(text)?.trim_ascii())
    }

    pub(crate) fn negated(self) -> Self {
        Self {
            sign: self.sign.reverse(),
            ..self
        }
    }

    pub(crate) fn compare(self, other: Self) -> Ordering {
        let digits = |number: Self| number.digits.bytes().filter(u8::is_ascii_digit);
        let by_magnitude = self
            .exponent
            .cmp(&other.exponent)
            .then_with(|| digits(self).cmp(digits(other)));
        self.sign.cmp(&other.sign).then(match self.sign {
            Ordering::Less => by_magnitude.reverse(),
            Ordering::Equal => Ordering::Equal,
            Ordering::Greater => by_magnitude,
        })
    }
}
