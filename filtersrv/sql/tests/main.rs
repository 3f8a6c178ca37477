//! Both dialects, against a slow evaluator and against SQLite.

mod differential;
mod where_expressions;
mod where_sqlite;
