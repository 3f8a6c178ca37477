//! The source addresses of ACL policies, and the addresses of trusted proxies.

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
    /// A message that shows the accepted forms.
    pub fn parse(text: &str) -> Result<Self, String> {
        let invalid =
            || format!("`{text:.64}` is no address: write 10.0.0.7, 10.0.0.0/8 or fd00::/64");
        let Some((address, prefix_len)) = text.trim().split_once('/') else {
            return text
                .trim()
                .parse::<IpAddr>()
                .map(Self::from)
                .map_err(|_| invalid());
        };
        let address: IpAddr = address.parse().map_err(|_| invalid())?;
        let prefix_len: u32 = prefix_len.parse().map_err(|_| invalid())?;
        let (_, width) = bits_of(address);
        // A block of IPv4-mapped addresses would never match, because `contains` converts such addresses to IPv4.
        if prefix_len > width || address != address.to_canonical() {
            return Err(invalid());
        }
        Ok(Self {
            address,
            prefix_len: Some(prefix_len),
        })
    }

    #[must_use]
    pub fn contains(&self, address: IpAddr) -> bool {
        let (network_bits, width) = bits_of(self.address);
        let (address_bits, address_width) = bits_of(address.to_canonical());
        let host_bits = width - self.prefix_len.unwrap_or(width);
        width == address_width && (network_bits ^ address_bits).unbounded_shr(host_bits) == 0
    }
}

/// The address as an integer, and its width in bits.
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
