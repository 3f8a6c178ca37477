//! Turns on the feature `shared-build` of `minimq`, and has no code.
//!
//! That feature brings tokio's test clock, so it must not be a default of `minimq`. This package is a default member of the workspace
//! instead: `cargo run` unifies features with it, while `cargo install` and other projects see `minimq` alone.
