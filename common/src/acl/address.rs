//! Parses and matches white lists, in all the forms that `plain_acl.yml` allows (`PlainPermissionManager` of RocketMQ
//! 4.9.8).
//!
//! An entry is an address, a comma-separated list, `10.0.0.{1,2}`, or a pattern in which a *part* (an IPv4 octet or an
//! IPv6 group) is `*` or a range such as `1-20`. Two things deliberately differ from 4.9.8:
//!
//! - `::` always stands for all missing zero groups. RocketMQ 4.9.8 reads it as one group in a pattern, so its
//!   `2001:db8::1-5` does not match `2001:db8::3`.
//! - The parts after the first `*` or range are checked too. In 4.9.8, `10.0.*.5` admits all of `10.0.*.*`.

use std::collections::{BTreeSet, HashSet};
use std::net::{IpAddr, Ipv4Addr};

/// An entry that is not an address.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "`{0}` is not an address: expected an IPv4 or IPv6 address, several by comma, a last part in braces as in \
     10.0.0.{{1,2}}, or a part that is * or a range as in 10.0.0.1-20"
)]
pub struct AddressError(pub String);

/// A parsed white list.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AddressList {
    matches_all: bool,
    exact: HashSet<IpAddr>,
    v4: Vec<Pattern<u8>>,
    v6: Vec<Pattern<u16>>,
}

/// The lowest and highest value of each part. Missing parts match any value.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Pattern<T>(Vec<(T, T)>);

impl<T: PartialOrd> Pattern<T> {
    fn matches(&self, parts: &[T]) -> bool {
        let mut pairs = self.0.iter().zip(parts);
        pairs.all(|((low, high), part)| low <= part && part <= high)
    }
}

impl AddressList {
    /// The entries as texts, for comparing lists.
    pub(super) fn sorted_entries(&self) -> BTreeSet<String> {
        let all = self.matches_all.then(|| "*".to_owned());
        (self.exact.iter().map(IpAddr::to_string))
            .chain(self.v4.iter().map(|pattern| format!("4{:?}", pattern.0)))
            .chain(self.v6.iter().map(|pattern| format!("6{:?}", pattern.0)))
            .chain(all)
            .collect()
    }

    /// Parses one entry, which may cover many addresses. An empty entry matches nothing.
    ///
    /// # Errors
    /// [`AddressError`] with the entry.
    pub fn parse(entry: &str) -> Result<Self, AddressError> {
        let mut list = Self::default();
        list.add(entry)?;
        Ok(list)
    }

    /// Adds an entry. If it is invalid, the list is unchanged.
    ///
    /// # Errors
    /// [`AddressError`] with the entry.
    pub fn add(&mut self, entry: &str) -> Result<(), AddressError> {
        let mut added = Self::default();
        added
            .expand_and_add(entry.trim())
            .ok_or_else(|| AddressError(entry.to_owned()))?;
        self.matches_all |= added.matches_all;
        self.exact.extend(added.exact);
        self.v4.extend(added.v4);
        self.v6.extend(added.v6);
        Ok(())
    }

    /// Whether an entry matches. An IPv4-mapped IPv6 address counts as IPv4.
    #[must_use]
    pub fn matches(&self, address: IpAddr) -> bool {
        if self.matches_all {
            return true;
        }
        let address = address.to_canonical();
        if self.exact.contains(&address) {
            return true;
        }
        match address {
            IpAddr::V4(v4) => self.v4.iter().any(|pattern| pattern.matches(&v4.octets())),
            IpAddr::V6(v6) => self
                .v6
                .iter()
                .any(|pattern| pattern.matches(&v6.segments())),
        }
    }

    /// Expands the entry's braces or commas. Returns `None` if the entry is invalid.
    fn expand_and_add(&mut self, entry: &str) -> Option<()> {
        if let Some(before_brace) = entry.strip_suffix('}') {
            let (head, last_parts) = before_brace.split_once('{')?;
            if !head.ends_with(['.', ':']) {
                return None;
            }
            for part in items(last_parts) {
                self.exact.insert(parse_exact(&format!("{head}{part}"))?);
            }
            return Some(());
        }
        for item in items(entry) {
            self.add_item(item)?;
        }
        Some(())
    }

    fn add_item(&mut self, item: &str) -> Option<()> {
        if matches!(item, "*" | "*.*.*.*" | "*:*:*:*:*:*:*:*") {
            self.matches_all = true;
        } else if !item.contains(['*', '-']) {
            self.exact.insert(parse_exact(item)?);
        } else if item.contains(':') {
            self.v6.push(parse_v6_pattern(item)?);
        } else {
            self.v4.push(parse_v4_pattern(item)?);
        }
        Some(())
    }
}

fn items(list: &str) -> impl Iterator<Item = &str> {
    list.split(',')
        .map(str::trim)
        .filter(|item| !item.is_empty())
}

fn parse_exact(text: &str) -> Option<IpAddr> {
    text.parse::<IpAddr>()
        .ok()
        .map(|address| address.to_canonical())
}

/// Any part but the first may be `*` or a range.
fn parse_v4_pattern(entry: &str) -> Option<Pattern<u8>> {
    let parts: Vec<&str> = entry.split('.').collect();
    let first_is_wildcard = parts.first()?.contains(['*', '-']);
    if parts.len() != Ipv4Addr::UNSPECIFIED.octets().len() || first_is_wildcard {
        return None;
    }
    let octet = |text: &str| text.parse::<u8>().ok();
    parse_pattern(&parts, octet, (0, u8::MAX))
}

/// Only the last two parts may be `*` or a range, and never the first. If the entry has fewer than eight groups and no
/// `::`, the missing groups at the end match any value.
fn parse_v6_pattern(entry: &str) -> Option<Pattern<u16>> {
    const GROUPS: usize = 8;
    let parts: Vec<&str> = match entry.split_once("::") {
        None => entry.split(':').collect(),
        Some((_, tail)) if tail.contains("::") => return None,
        Some((head, tail)) => {
            // Splitting an empty head, as in `::1-5`, would yield one empty group.
            let head: Vec<&str> = head.split(':').filter(|_| !head.is_empty()).collect();
            let tail: Vec<&str> = tail.split(':').collect();
            let zeros = GROUPS
                .checked_sub(head.len() + tail.len())
                .filter(|&zeros| zeros > 0)?;
            head.into_iter()
                .chain(std::iter::repeat_n("0", zeros))
                .chain(tail)
                .collect()
        }
    };
    let first_wildcard = parts.iter().position(|part| part.contains(['*', '-']))?;
    if parts.len() > GROUPS || first_wildcard == 0 || first_wildcard + 2 < parts.len() {
        return None;
    }
    // `from_str_radix` accepts a leading `+`, which an address must not have.
    let group = |text: &str| {
        u16::from_str_radix(text, 16)
            .ok()
            .filter(|_| !text.starts_with('+'))
    };
    parse_pattern(&parts, group, (0, u16::MAX))
}

fn parse_pattern<T: Copy + PartialOrd>(
    parts: &[&str],
    parse_number: impl Fn(&str) -> Option<T>,
    full_range: (T, T),
) -> Option<Pattern<T>> {
    let ranges = parts
        .iter()
        .map(|part| parse_range(part, &parse_number, full_range));
    ranges.collect::<Option<_>>().map(Pattern)
}

/// `*`, `m-n` with m ≤ n, or one number.
fn parse_range<T: Copy + PartialOrd>(
    part: &str,
    parse_number: impl Fn(&str) -> Option<T>,
    full_range: (T, T),
) -> Option<(T, T)> {
    if part == "*" {
        return Some(full_range);
    }
    let (low, high) = part.split_once('-').unwrap_or((part, part));
    let (low, high) = (parse_number(low)?, parse_number(high)?);
    (low <= high).then_some((low, high))
}
