//! The real `mqnamesrv` over sockets: recorded conversations (`replay`), reported faults (`cases`), what is
//! kept and who may change it (`changes`), the program itself
//! (`program`), random input (`soak`), three of them that agree (`consensus`), also with bad
//! disks and DNS (`faults`), and their catalogs (`catalog`).

mod cases;
mod catalog;
mod changes;
mod consensus;
mod faults;
mod harness;
mod program;
mod replay;
mod soak;
mod successors;
