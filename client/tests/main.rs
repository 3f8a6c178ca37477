//! The client against roles in this process, and against fakes.

mod batches;
mod blocking;
mod connecting;
mod consumer_settings;
mod consuming;
mod daily;
mod ends;
mod examples;
mod faults;
mod features;
mod filter_servers;
mod frames;
mod handlers;
mod identity;
mod nothing_skipped;
mod options;
mod polling;
mod producer_settings;
mod receiving;
mod returning;
mod sending;
mod slaves;
mod spans;
mod support;
mod timers;
mod unpulled;
