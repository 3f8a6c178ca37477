//! The map, its limits and the long poll.
