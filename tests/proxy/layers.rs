//! The layers of the proxy import each other in one direction only.

use minimq_testkit::layers::{Order, SourceTree};

/// The files from the bottom up. Each may import only those before it.
const ORDER: Order = Order(&[
    "config",
    "timings",
    "dismissal",
    "wire",
    "wire/status",
    "wire/headers",
    "wire/resource",
    "wire/transaction_id",
    "wire/memory",
    "wire/compression",
    "wire/requests",
    "wire/responses",
    "wire/message",
    "upstream",
    "upstream/connector",
    "upstream/routes",
    "upstream/reachability",
    "upstream/body_limit",
    "sessions",
    "sessions/stream",
    "sessions/member",
    "sessions/check_back",
    "sessions/session",
    "sessions/ack_batches",
    "sessions/slot",
    "sessions/refused_starts",
    "calls",
    "calls/context",
    "calls/link",
    "calls/call",
    "calls/names",
    "calls/membership",
    "calls/presence",
    "calls/rights",
    "calls/discovery",
    "calls/send",
    "calls/settle",
    "calls/receive",
    "calls/telemetry",
    "calls/dispatch",
    "http",
    "http/error",
    "http/query",
    "http/route",
    "http/body",
    "http/caller",
    "http/headers",
    "http/send",
    "http/recall",
    "http/settle",
    "http/receive",
    "http/dispatch",
    "gateway",
    "gateway/request",
    "gateway/topology",
    "gateway/addresses",
    "gateway/shared",
    "gateway/dial",
    "gateway/name_servers",
    "gateway/upstream",
    "gateway/relay",
    "transport",
    "transport/mutation",
    "transport/proxy_protocol",
    "transport/authority",
    "transport/peeked",
    "transport/balancer_check",
    "transport/executor",
    "transport/threads",
    "transport/port",
    "transport/connection",
    "transport/health",
    "transport/grpc",
    "transport/plain_http",
    "transport/http1",
    "transport/http2",
    "transport/protocols",
    "transport/accept",
    "server/metrics",
    "server/reports",
    "server",
    "json_file",
    "command_line",
    "internal",
]);

#[test]
fn no_file_imports_one_above_it() {
    let tree = SourceTree::of_crate(concat!(env!("CARGO_MANIFEST_DIR"), "/proxy"));
    tree.assert_each_file_is_in(ORDER);
    tree.assert_follows(ORDER);
}

#[test]
fn the_proxy_depends_on_neither_store_nor_broker() {
    let manifest = include_str!("../../proxy/Cargo.toml");
    assert!(!manifest.contains("minimq-store") && !manifest.contains("minimq-broker"));
}
