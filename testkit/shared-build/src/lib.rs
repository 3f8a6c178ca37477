//! A crate without code. Its manifest turns on the Cargo feature `shared-build` of `minimq` for builds in this
//! workspace. That feature gives dependencies the same features as in `cargo test --workspace`, so that tests reuse
//! what `cargo run` has compiled.
//!
//! The feature also enables tokio's test clock, which users should not get, so it cannot be a default feature. Instead,
//! this crate is a default member of the workspace. Cargo unifies the features of all default members, so `cargo run`
//! here gets the feature, while `cargo install` and dependent projects do not.
