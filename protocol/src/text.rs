//! Lengths of time and lists of addresses, as users write them.

/// Parses a length of time such as `90s` or `1h30m`. A day has 24 hours.
pub fn parse_duration(text: &str) -> Result<std::time::Duration, String> {
    let span = text.trim().parse::<jiff::Span>().ok();
    let days = jiff::SpanRelativeTo::days_are_24_hours();
    let signed = span.and_then(|span| span.to_duration(days).ok());
    signed
        .and_then(|signed| signed.try_into().ok())
        .ok_or_else(|| format!("\"{text}\" is not a length of time: use 500ms, 90s, 1h30m or 300d"))
}

/// The items of a list of addresses that a user has written, which `;` or `,` separates.
pub fn address_list(text: &str) -> impl Iterator<Item = &str> {
    let items = text.split([';', ',']).map(str::trim);
    items.filter(|item| !item.is_empty())
}
