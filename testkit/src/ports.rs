//! Allocates TCP ports for test servers that need a fixed port, without conflicts between concurrent tests.

use std::net::{SocketAddr, UdpSocket};
use std::ops::Range;
use std::sync::Mutex;

use tokio::net::TcpSocket;

/// The ports lie below Linux's ephemeral range. Otherwise an outgoing connection or a listener on port 0 could take a
/// port before its server starts, or during a restart.
const MIN_PORT: u16 = 12_000;
const BLOCKS: u16 = 80;
const BLOCK_LEN: u16 = 250;

/// A range of ports reserved for this process.
struct Block {
    unused: Range<u16>,
    /// A lock on the block, bound to its first port, so that concurrent test processes take other blocks. A UDP socket
    /// does not conflict with TCP listeners.
    _claim: UdpSocket,
}

impl Block {
    fn claim() -> Self {
        // Each process starts its search at a different block, since an earlier process's connections may still be
        // closing.
        let start_block = (std::process::id() % u32::from(BLOCKS)) as u16;
        let block = (start_block..BLOCKS)
            .chain(0..start_block)
            .find_map(|number| {
                let first = MIN_PORT + number * BLOCK_LEN;
                Some(Self {
                    _claim: UdpSocket::bind(("127.0.0.1", first)).ok()?,
                    unused: first..first + BLOCK_LEN,
                })
            });
        block.expect("a block of ports that no test program has claimed")
    }
}

/// Reserves `count` consecutive ports that are free now and were given to no other test. Returns the first.
pub fn free(count: u16) -> u16 {
    static CLAIMED: Mutex<Vec<Block>> = Mutex::new(Vec::new());
    assert!(count <= BLOCK_LEN);
    let mut claimed = CLAIMED.lock().unwrap();
    loop {
        match claimed.last_mut() {
            Some(block) if block.unused.len() >= count.into() => {
                let first = block.unused.start;
                block.unused.start += count;
                if (first..first + count).all(is_free) {
                    return first;
                }
            }
            _ => claimed.push(Block::claim()),
        }
    }
}

/// Reserves the ports of a broker and returns its main port. A broker also listens on `port - 2` and `port + 1`.
pub fn for_broker() -> u16 {
    free(4) + 2
}

/// An address that refuses connections. The port of a closed listener would not do: another test's server may get it
/// next.
pub fn unused_address() -> SocketAddr {
    ([127, 0, 0, 1], free(1)).into()
}

/// Binds without listening. If another test spawns a child process at this moment, the child briefly inherits the
/// socket. An inherited listening socket would keep the port busy; a socket that is only bound, with `SO_REUSEADDR`,
/// does not.
fn is_free(port: u16) -> bool {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_reuseaddr(true).unwrap();
    socket.bind(([127, 0, 0, 1], port).into()).is_ok()
}
