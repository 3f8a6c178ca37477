//! Our client and tool, and a server's own parts, where advertised addresses lead nowhere or to another cluster.

mod commands;
pub(crate) mod gateway;
mod unreachable_own_address;
mod wrong_cluster;

use std::net::SocketAddr;

use minimq::{Cluster, ClusterBuilder};
use minimq_remoting::address::reserve;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::task::JoinHandle;

use crate::mqadmin::support::{Run, finish, tool};

/// Servers advertise this address, and listen only on 127.0.0.1.
const OUTSIDE: &str = "127.0.0.2";

/// Keeps the messages whose bodies have an even length. 8 is `BODY_LEN` of the filter ABI.
const EVEN_LENGTH: &str = r#"(module
  (import "minimq" "number" (func $number (param i32 i32) (result i32)))
  (memory (export "memory") 1)
  (func (export "minimq_filter_abi_1"))
  (func (export "filter") (result i32)
    (drop (call $number (i32.const 8) (i32.const 0)))
    (i32.eqz (i32.and (i32.load (i32.const 0)) (i32.const 1)))))"#;

/// As `docker run -p`: passes the connections to one address on to another.
struct MappedPort {
    /// Has a host name, so it differs from the peer of a socket.
    address: String,
    task: JoinHandle<()>,
}

impl MappedPort {
    async fn to(inner: &str) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = format!("localhost:{}", listener.local_addr().unwrap().port());
        let inner: SocketAddr = inner.parse().unwrap();
        let task = tokio::spawn(async move {
            while let Ok((mut near, _)) = listener.accept().await {
                tokio::spawn(async move {
                    let mut far = TcpStream::connect(inner).await?;
                    near.set_nodelay(true).and(far.set_nodelay(true))?;
                    tokio::io::copy_bidirectional(&mut near, &mut far).await
                });
            }
        });
        Self { address, task }
    }
}

impl Drop for MappedPort {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// A cluster whose brokers and filter servers can be reached only through its gateway.
struct Container {
    port: MappedPort,
    cluster: Cluster,
}

impl Container {
    async fn start(builder: ClusterBuilder) -> Self {
        let cluster = builder.set("brokerIP1", OUTSIDE).start().await.unwrap();
        let proxy = cluster.proxy().unwrap().replace(OUTSIDE, "127.0.0.1");
        Self {
            port: MappedPort::to(&proxy).await,
            cluster,
        }
    }
}

/// Refuses connections to a port of the outside address.
fn closed(port: u16) -> TcpSocket {
    reserve(SocketAddr::new(OUTSIDE.parse().unwrap(), port)).unwrap()
}

fn run(name_servers: &str, line: &str) -> Run {
    finish(tool().args(line.split(' ')).args(["-n", name_servers]))
}

#[track_caller]
fn ok(name_servers: &str, line: &str) -> String {
    let run = run(name_servers, line);
    assert_eq!(run.status, 0, "{line}: {run:?}");
    run.out
}
