//! A compiled filter, the hash that identifies it, and the engine state that all filters share.

use std::collections::HashMap;
use std::fmt;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use wasmtime::{InstancePre, Linker};

use crate::budget::Budget;
use crate::config::EngineConfig;
use crate::host::{Host, LogLimit};
use crate::ticker::Ticker;

/// SHA-256 of an upload. Displayed in hexadecimal.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct FilterHash(pub [u8; 32]);

impl FilterHash {
    /// The hash of an upload.
    pub fn of(upload: &[u8]) -> Self {
        Self(Sha256::digest(upload).into())
    }
}

impl fmt::Display for FilterHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for FilterHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

pub(crate) struct EngineState {
    pub(crate) config: EngineConfig,
    pub(crate) wasm: wasmtime::Engine,
    pub(crate) linker: Linker<Host>,
    pub(crate) ticker: Arc<Ticker>,
    pub(crate) budget: Arc<Budget>,
    /// The references are weak, so a filter is found here only while it is in use.
    pub(crate) filters: Mutex<HashMap<FilterHash, Weak<Filter>>>,
}

/// A compiled filter. Its instances process messages.
pub struct Filter {
    pub(crate) hash: FilterHash,
    pub(crate) size: usize,
    pub(crate) instance_pre: InstancePre<Host>,
    pub(crate) log_limit: Arc<LogLimit>,
    pub(crate) engine: Arc<EngineState>,
}

impl fmt::Debug for Filter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Filter({}, {} bytes)", self.hash, self.size)
    }
}

impl Filter {
    /// SHA-256 of the upload.
    pub fn hash(&self) -> FilterHash {
        self.hash
    }

    /// Bytes of the module's binary form.
    pub fn size(&self) -> usize {
        self.size
    }

    /// Whether the filter imports a function whose result may depend on a message's body.
    pub fn reads_bodies(&self) -> bool {
        let mut imports = self.instance_pre.module().imports();
        imports.any(|import| crate::abi::reads_body(import.name()))
    }
}
