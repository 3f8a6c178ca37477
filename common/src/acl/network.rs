//! The source addresses of ACL policies, and the addresses of trusted proxies.

use std::fmt;
use std::net::IpAddr;

use ipnet::IpNet;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Network {
    Address(IpAddr),
    /// A CIDR block.
    Block(IpNet),
}

impl Network {
    /// Reads `10.0.0.7`, `10.0.0.0/8` or the same forms of IPv6.
    ///
    /// # Errors
    /// A message that shows the accepted forms.
    pub fn parse(text: &str) -> Result<Self, String> {
        // A block of IPv4-mapped addresses would never match, because `contains` converts such addresses to IPv4.
        let block = text
            .trim()
            .parse()
            .ok()
            .filter(|block: &IpNet| block.addr() == block.addr().to_canonical());
        let address = || text.trim().parse::<IpAddr>().ok().map(Self::from);
        block.map(Self::Block).or_else(address).ok_or_else(|| {
            format!("`{text:.64}` is no address: write 10.0.0.7, 10.0.0.0/8 or fd00::/64")
        })
    }

    #[must_use]
    pub fn contains(&self, address: IpAddr) -> bool {
        match self {
            Self::Address(own) => *own == address.to_canonical(),
            Self::Block(block) => block.contains(&address.to_canonical()),
        }
    }
}

impl From<IpAddr> for Network {
    fn from(address: IpAddr) -> Self {
        Self::Address(address.to_canonical())
    }
}

/// The stored digest of users covers this text.
impl fmt::Debug for Network {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (address, prefix_len) = match self {
            Self::Address(address) => (*address, None),
            Self::Block(block) => (block.addr(), Some(block.prefix_len())),
        };
        out.debug_struct("Network")
            .field("address", &address)
            .field("prefix_len", &prefix_len)
            .finish()
    }
}

impl fmt::Display for Network {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Address(address) => address.fmt(out),
            Self::Block(block) => block.fmt(out),
        }
    }
}
