//! A broker in this process answers raw requests.

mod access;
mod administration;
mod answers;
mod copies;
mod delays;
mod epochs;
mod in_sync;
mod limits;
mod newer_tools;
mod positions;
mod promotion;
mod queries;
mod registration;
mod replica_status;
mod request_reply;
mod retries;
mod right_fields;
mod slaves;
mod sql;
mod sql_bits;
mod statistics;
mod support;
mod tls;
mod transaction_crashes;
mod transactions;
mod warnings;
