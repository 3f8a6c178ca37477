//! The Cargo features of this build, and the errors for those that it lacks.

use minimq_protocol::message::compression::{CompressionError, CompressionType};

use crate::error::{Error, Result};

/// The names of the enabled features. They are a run-time value so that tests can simulate a build that lacks some.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Features(pub(crate) &'static [&'static str]);

impl Features {
    pub(crate) const BUILT: Self = Self(&[
        #[cfg(feature = "http-lookup")]
        "http-lookup",
        #[cfg(feature = "lz4")]
        "lz4",
        #[cfg(feature = "tls")]
        "tls",
        #[cfg(feature = "zlib")]
        "zlib",
        #[cfg(feature = "zstd")]
        "zstd",
    ]);

    /// `setting` names the client option that needs the feature, for the error message.
    pub(crate) fn require(self, feature: &str, setting: &'static str) -> Result<()> {
        match self.0.contains(&feature) {
            true => Ok(()),
            false => Err(missing_feature_error(feature, setting)),
        }
    }

    pub(crate) fn require_compression(self, kind: CompressionType) -> Result<(), CompressionError> {
        match self.0.contains(&kind.feature()) {
            true => Ok(()),
            false => Err(kind.missing()),
        }
    }
}

pub(crate) fn missing_feature_error(feature: &str, setting: &'static str) -> Error {
    let reason = format!("build this program with the feature `{feature}` of minimq-client");
    Error::invalid(setting, reason)
}
