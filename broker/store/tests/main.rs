//! The store on the real and on the simulated disk.

mod deleted_topics;
mod dispatch;
mod flush;
mod full_disk;
mod fuzz_corpus;
mod golden_log;
mod golden_store;
mod kill;
mod layers;
mod layout;
mod log;
mod no_allocation;
mod open_files;
mod power_cut;
mod rebuilding;
mod recovery;
mod replica;
mod retention;
mod seal;
mod settings;
mod support;
mod tail;
mod verify;
