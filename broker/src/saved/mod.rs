//! The files in `config/`, in RocketMQ's form. They are exports: a start builds the tables from the journal, and takes a file
//! only if somebody else has written it.

mod complete;
mod exports;
mod file;
mod legacy;
mod tables;

pub(crate) use complete::complete_from_exports;
pub(crate) use exports::Exports;
pub(crate) use file::SavedFile;
pub(crate) use tables::take_files;
