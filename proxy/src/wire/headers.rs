//! The headers of a call.

use std::time::Duration;

use http::HeaderMap;

/// A header, or nothing if it is missing or no text.
pub(crate) fn header<'h>(headers: &'h HeaderMap, name: &str) -> &'h str {
    let value = headers
        .get(name)
        .and_then(|value| str::from_utf8(value.as_bytes()).ok());
    value.unwrap_or_default().trim()
}

/// The access key and the signature of `MQv2-HMAC-SHA1 Credential=KEY/…, SignedHeaders=x-mq-date-time, Signature=HEX`.
pub(crate) fn credential(authorization: &str) -> Option<(&str, &str)> {
    let (_, parts) = authorization.split_once(' ')?;
    let part = |name: &str| {
        parts
            .split(',')
            .find_map(|part| part.trim().strip_prefix(name)?.strip_prefix('='))
    };
    // Without an account, the Python SDK signs with an empty key.
    let key = part("Credential")?
        .split('/')
        .next()
        .filter(|key| !key.is_empty())?;
    Some((key, part("Signature").unwrap_or_default()))
}

/// Reads `grpc-timeout`: a number and its unit.
pub(crate) fn timeout_of(text: &str) -> Option<Duration> {
    let (number, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let unit = match unit {
        "H" => Duration::from_secs(3600),
        "M" => Duration::from_secs(60),
        "S" => Duration::from_secs(1),
        "m" => Duration::from_millis(1),
        "u" => Duration::from_micros(1),
        "n" => Duration::from_nanos(1),
        _ => return None,
    };
    Some(unit.saturating_mul(number.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_read_as_each_sdk_writes_them() {
        let of = |credential| {
            format!(
                "MQv2-HMAC-SHA1 Credential={credential}, SignedHeaders=x-mq-date-time, Signature=AB"
            )
        };
        assert_eq!(credential(&of("key")), Some(("key", "AB")));
        assert_eq!(
            credential(&of("key=/region/Rocketmq")),
            Some(("key=", "AB"))
        );
        assert_eq!(credential(&of("")), None);
        assert_eq!(credential("Credential=key"), None);
    }

    #[test]
    fn time_outs_are_read_in_every_unit_and_nonsense_is_none() {
        assert_eq!(
            timeout_of("2999871u"),
            Some(Duration::from_micros(2_999_871))
        );
        assert_eq!(
            timeout_of("99999999H"),
            Some(Duration::from_secs(99_999_999 * 3600))
        );
        for text in ["", "S", "3", "-3S", "3é"] {
            assert_eq!(timeout_of(text), None, "{text}");
        }
    }
}
