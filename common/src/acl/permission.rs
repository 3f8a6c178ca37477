//! Permissions on topics and groups (`AclUtils` of RocketMQ 4.9.8).

use std::fmt;

/// A permission as the byte that RocketMQ uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Permission(u8);

impl Permission {
    /// No permission, whatever other bits are set.
    pub const DENY: Self = Self(1);
    /// Used only as a requirement: either PUB or SUB satisfies it.
    pub const ANY: Self = Self(2);
    pub const PUB: Self = Self(4);
    pub const SUB: Self = Self(8);
    pub const PUB_SUB: Self = Self(12);

    #[must_use]
    pub const fn from_byte(byte: u8) -> Self {
        Self(byte)
    }

    #[must_use]
    pub const fn byte(self) -> u8 {
        self.0
    }

    /// Accepts exactly `DENY`, `PUB`, `SUB`, `PUB|SUB` and `SUB|PUB`.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        match text {
            "DENY" => Some(Self::DENY),
            "PUB" => Some(Self::PUB),
            "SUB" => Some(Self::SUB),
            "PUB|SUB" | "SUB|PUB" => Some(Self::PUB_SUB),
            _ => None,
        }
    }

    /// Whether an account with `self` has `needed`.
    #[must_use]
    pub const fn allows(self, needed: Self) -> bool {
        if self.0 & Self::DENY.0 != 0 {
            return false;
        }
        if needed.0 & Self::ANY.0 != 0 {
            return self.0 & Self::PUB_SUB.0 != 0;
        }
        self.0 & needed.0 != 0
    }
}

impl fmt::Display for Permission {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::PUB => out.write_str("PUB"),
            Self::SUB => out.write_str("SUB"),
            Self::PUB_SUB => out.write_str("PUB|SUB"),
            Self::ANY => out.write_str("ANY"),
            _ => out.write_str("DENY"),
        }
    }
}
