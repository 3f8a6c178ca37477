//! Several broker sets that keep their settings in the name servers' catalog.

pub(crate) mod fixture;
