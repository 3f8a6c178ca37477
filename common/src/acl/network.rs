//! The addresses for which an entry of a policy counts.

use std::fmt;
use std::net::IpAddr;

/// An address, or a CIDR block.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Network {
    address: IpAddr,
    prefix_len: Option<u32>,
}

impl Network {
    /// Reads `10.0.0.7`, `10.0.0.0/8` or the same forms of IPv6.
    ///
    /// # Errors
    /// What is expected instead.
    pub fn parse(text: &str) -> Result<Self, String> {
        let wrong =
            || format!("`{text:.64}` is no address: write 10.0.0.7, 10.0.0.0/8 or fd00::/64");
        let Some((address, prefix_len)) = text.trim().split_once('/') else {
            return text
                .trim()
                .parse::<IpAddr>()
                .map(Self::from)
                .map_err(|_| wrong());
        };
        let address: IpAddr = address.parse().map_err(|_| wrong())?;
        let prefix_len: u32 = prefix_len.parse().map_err(|_| wrong())?;
        let (_, width) = bits_of(address);
        // A block of IPv4-mapped addresses would never match, because clients count by their IPv4 address.
        if prefix_len > width || address != address.to_canonical() {
            return Err(wrong());
        }
        Ok(Self {
            address,
            prefix_len: Some(prefix_len),
        })
    }

    /// Whether this address is in the block.
    #[must_use]
    pub fn contains(&self, address: IpAddr) -> bool {
        let (own, width) = bits_of(self.address);
        let (other, other_width) = bits_of(address.to_canonical());
        let host_bits = width - self.prefix_len.unwrap_or(width);
        width == other_width && (own ^ other).unbounded_shr(host_bits) == 0
    }
}

/// The bits of an address, and their number.
fn bits_of(address: IpAddr) -> (u128, u32) {
    match address {
        IpAddr::V4(v4) => (v4.to_bits().into(), 32),
        IpAddr::V6(v6) => (v6.to_bits(), 128),
    }
}

impl From<IpAddr> for Network {
    fn from(address: IpAddr) -> Self {
        Self {
            address: address.to_canonical(),
            prefix_len: None,
        }
    }
}

impl fmt::Display for Network {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.prefix_len {
            Some(len) => write!(out, "{}/{len}", self.address),
            None => write!(out, "{}", self.address),
        }
    }
}
