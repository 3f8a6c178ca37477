//! Tests the filter server in one process with a real broker and name server, or with a scripted broker. The tests send
//! the same raw requests as stock consumers.

mod access;
mod hostile;
mod layers;
mod limits;
mod pulls;
mod repository;
mod shared;
mod stock;
mod story;
mod support;
mod uploads;
