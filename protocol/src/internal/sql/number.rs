//! Parses numbers exactly like Java's `Integer`, `Long` and `Double.valueOf`, so that SQL subscriptions match the same
//! messages as in RocketMQ.

/// Java also accepts non-ASCII decimal digits, which come in blocks of ten code points. This table has the digit 0 of
/// each block in the basic multilingual plane.
const UNICODE_ZEROS: [u32; 36] = [
    0x0660, 0x06F0, 0x07C0, 0x0966, 0x09E6, 0x0A66, 0x0AE6, 0x0B66, 0x0BE6, 0x0C66, 0x0CE6, 0x0D66,
    0x0DE6, 0x0E50, 0x0ED0, 0x0F20, 0x1040, 0x1090, 0x17E0, 0x1810, 0x1946, 0x19D0, 0x1A80, 0x1A90,
    0x1B50, 0x1BB0, 0x1C40, 0x1C50, 0xA620, 0xA8D0, 0xA900, 0xA9D0, 0xA9F0, 0xAA50, 0xABF0, 0xFF10,
];

/// A number with at most this many digits always fits an `i64`.
const MAX_SAFE_DIGITS: usize = 18;

fn digit_value(c: char) -> Option<i64> {
    if let Some(d) = c.to_digit(10) {
        return Some(i64::from(d));
    }
    let code = c as u32;
    UNICODE_ZEROS
        .iter()
        .find(|&&zero| (zero..zero + 10).contains(&code))
        .map(|zero| i64::from(code - zero))
}

/// Parses a decimal integer: an optional sign, then only digits.
pub(super) fn parse_long(text: &str) -> Option<i64> {
    let (negative, digits) = match text.as_bytes().first()? {
        b'-' => (true, &text[1..]),
        b'+' => (false, &text[1..]),
        _ => (false, text),
    };
    if digits.is_empty() {
        return None;
    }
    // Fast path for ASCII digits.
    if digits.len() <= MAX_SAFE_DIGITS
        && let Some(n) = digits.bytes().try_fold(0, |sum: i64, byte| {
            let digit = byte.wrapping_sub(b'0');
            (digit < 10).then(|| sum * 10 + i64::from(digit))
        })
    {
        return Some(if negative { -n } else { n });
    }
    // A negative number is accumulated below zero, so that `i64::MIN` fits.
    digits.chars().try_fold(0i64, |sum, c| {
        let d = digit_value(c)?;
        let tens = sum.checked_mul(10)?;
        if negative {
            tens.checked_sub(d)
        } else {
            tens.checked_add(d)
        }
    })
}

pub(super) fn parse_int(text: &str) -> Option<i32> {
    parse_long(text).and_then(|n| i32::try_from(n).ok())
}

/// Parses an optional sign, and then `NaN`, `Infinity`, or a decimal or hexadecimal number that may end in `d` or `f`.
/// Ignores surrounding blanks.
pub(super) fn parse_double(text: &str) -> Option<f64> {
    let text = text.trim_matches(|c: char| c <= ' ');
    let (negative, unsigned) = match text.as_bytes().first()? {
        b'-' => (true, &text[1..]),
        b'+' => (false, &text[1..]),
        _ => (false, text),
    };
    let magnitude = match unsigned {
        "NaN" => f64::NAN,
        "Infinity" => f64::INFINITY,
        _ => {
            let body = unsigned
                .strip_suffix(['d', 'D', 'f', 'F'])
                .unwrap_or(unsigned);
            match body.strip_prefix("0x").or_else(|| body.strip_prefix("0X")) {
                // Stripping `d` or `f` has not removed a hexadecimal digit: a valid hexadecimal float always ends with
                // a decimal exponent.
                Some(hexadecimal) => hex_magnitude(hexadecimal)?,
                None => decimal_magnitude(body)?,
            }
        }
    };
    Some(if negative { -magnitude } else { magnitude })
}

fn decimal_magnitude(body: &str) -> Option<f64> {
    let (mantissa, exponent) = match body.find(['e', 'E']) {
        Some(at) => (&body[..at], Some(&body[at + 1..])),
        None => (body, None),
    };
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let is_all_digits = |s: &str| s.bytes().all(|b| b.is_ascii_digit());
    if whole.len() + fraction.len() == 0 || !is_all_digits(whole) || !is_all_digits(fraction) {
        return None;
    }
    if let Some(exponent) = exponent {
        let unsigned = exponent.strip_prefix(['+', '-']).unwrap_or(exponent);
        if unsigned.is_empty() || !is_all_digits(unsigned) {
            return None;
        }
    }
    body.parse().ok()
}

/// Parses an unsigned hexadecimal float without its `0x`, such as `1.8p3`, and rounds it to the nearest double.
fn hex_magnitude(body: &str) -> Option<f64> {
    let at = body.find(['p', 'P'])?;
    let mantissa = &body[..at];
    let exponent = &body[at + 1..];
    let unsigned = exponent.strip_prefix(['+', '-']).unwrap_or(exponent);
    if unsigned.is_empty() || !unsigned.bytes().all(|b| b.is_ascii_digit()) {
        return None;
    }
    // An exponent beyond `i32` gives 0 or infinity anyway, and the narrow type keeps the sums below from overflowing.
    let exponent: i32 = exponent.parse().unwrap_or(if exponent.starts_with('-') {
        i32::MIN
    } else {
        i32::MAX
    });
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    if whole.len() + fraction.len() == 0 {
        return None;
    }
    // Collect the digits so that the value is `significand · 2^scale`. Further digits are dropped once the significand
    // has over 58 bits, which is more than a double keeps. `sticky` records whether a dropped digit was non-zero.
    let mut significand = 0u64;
    let mut scale = i64::from(exponent);
    let mut sticky = false;
    for (i, c) in whole.chars().chain(fraction.chars()).enumerate() {
        let nibble = u64::from(c.to_digit(16)?);
        let is_in_fraction = i >= whole.len();
        if significand >> 58 == 0 {
            significand = (significand << 4) | nibble;
            scale -= if is_in_fraction { 4 } else { 0 };
        } else {
            sticky |= nibble != 0;
            scale += if is_in_fraction { 0 } else { 4 };
        }
    }
    Some(scale_to_double(significand, sticky, scale))
}

/// Rounds `significand · 2^scale` to the nearest double, ties to even. `sticky` says that non-zero bits below the
/// significand were dropped.
fn scale_to_double(significand: u64, sticky: bool, scale: i64) -> f64 {
    if significand == 0 {
        return 0.0;
    }
    let width = 64 - i64::from(significand.leading_zeros());
    let top = width + scale; // value lies in [2^(top-1), 2^top)
    // Finite doubles are below 2^1024, and the smallest positive one is 2^-1074.
    if top > 1024 {
        return f64::INFINITY;
    }
    if top < -1074 {
        return 0.0;
    }
    // A normal double has 53 significant bits. Below 2^-1022, a double is subnormal and loses one bit with each
    // halving.
    let kept_bits = if top > -1021 { 53 } else { 53 - (-1021 - top) };
    let dropped = width - kept_bits;
    let (rounded, exponent) = if dropped <= 0 {
        (significand, scale)
    } else {
        let dropped = dropped as u32;
        let (head, tail) = if dropped >= 64 {
            (0, significand)
        } else {
            (significand >> dropped, significand & ((1 << dropped) - 1))
        };
        let half = 1u64 << (dropped - 1).min(63);
        let rounds_up = tail > half || (tail == half && (sticky || head & 1 == 1));
        (head + u64::from(rounds_up), scale + i64::from(dropped))
    };
    // Multiply by 2^exponent in two halves, because that power alone may be out of range. At most 53 significant bits
    // are left, so the multiplications are exact.
    let half_exponent = (exponent / 2) as i32;
    rounded as f64
        * 2f64.powi(half_exponent)
        * 2f64.powi((exponent - i64::from(half_exponent)) as i32)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_are_read_as_in_java() {
        assert_eq!(parse_int("+5"), Some(5));
        assert_eq!(parse_int("-2147483648"), Some(i32::MIN));
        assert_eq!(parse_int("2147483648"), None);
        assert_eq!(parse_long("-9223372036854775808"), Some(i64::MIN));
        assert_eq!(parse_long("9223372036854775808"), None);
        assert_eq!(parse_long("１２"), Some(12));
        for bad in ["", "+", "-", " 5", "5 ", "5.0", "+-5", "0x5", "中"] {
            assert_eq!(parse_long(bad), None, "{bad}");
        }
    }

    #[test]
    fn doubles_are_read_as_in_java() {
        for (text, value) in [
            ("1e3", 1000.0),
            (" 5 ", 5.0),
            ("5.", 5.0),
            (".5", 0.5),
            ("1.5d", 1.5),
            ("1F", 1.0),
            ("-Infinity", f64::NEG_INFINITY),
            ("0x1p3", 8.0),
            ("0x1.8p1d", 3.0),
            ("0X.8P0", 0.5),
            ("0x1p-1074", f64::from_bits(1)),
            ("0x1.fffffffffffff7p1023", f64::MAX),
            ("0x1.fffffffffffff8p1023", f64::INFINITY),
            ("0x1p9223372036854775807", f64::INFINITY),
            ("0x1.8p-9223372036854775808", 0.0),
            ("1e400", f64::INFINITY),
        ] {
            assert_eq!(parse_double(text), Some(value), "{text}");
        }
        assert!(parse_double("NaN").unwrap().is_nan());
        for bad in [
            "",
            "inf",
            "nan",
            "infinity",
            "1e",
            ".",
            "e5",
            "1_0",
            "0x1",
            "d",
            "1dd",
            "--1",
            "Infinityd",
        ] {
            assert_eq!(parse_double(bad), None, "{bad}");
        }
    }
}
