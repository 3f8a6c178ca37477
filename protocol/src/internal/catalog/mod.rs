//! A cluster's catalog: the settings that all its broker sets share.

pub mod map;
