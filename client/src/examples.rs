//! The crate's example programs, with one documentation page each. Run one with
//! `cargo run -p minimq-client --example NAME`; it connects to `NAMESRV_ADDR`, or else to 127.0.0.1:9876. Each example
//! verifies its result and exits, except `axum_service`, which runs until a signal.

/// Declares an empty module for each example, whose documentation shows the source.
macro_rules! pages {
    ($($name:ident $title:literal)*) => {$(
        #[doc = $title]
        ///
        #[doc = concat!("```rust,ignore\n", include_str!(concat!("../examples/", stringify!($name), ".rs")), "```")]
        pub mod $name {}
    )*};
}

pages! {
    quickstart "A producer and a consumer."
    ordered "Messages of one key in order."
    delay "Messages that come later."
    timer "Messages for any time, and their recall."
    traced "One trace across a producer and a handler."
    transaction "Messages that come only if something else was done."
    batch "Many messages as one, by hand and by time and size."
    request_reply "A question and its answer."
    tag_filter "Only some tags."
    sql_filter "Only what an expression wants."
    wasm_filter "Only what a WebAssembly module of one's own wants."
    lite_pull "Messages when the application wants them."
    stream "Messages as a stream, each acknowledged."
    blocking "Sending and consuming without tokio."
    broadcast "Every message to everybody."
    axum_service "A web service with a readiness probe, which stops cleanly on SIGTERM."
}
