//! Ports for programs that are told theirs.

use std::net::{SocketAddr, UdpSocket};
use std::ops::Range;
use std::sync::Mutex;

use tokio::net::TcpSocket;

/// The ports lie below those that Linux gives to outgoing connections and to listeners on port 0. These could take a port before its
/// program starts, or while it starts again.
const LOWEST: u16 = 12_000;
const BLOCKS: u16 = 80;
const BLOCK_LEN: u16 = 250;

/// Ports that only this process gives out.
struct Block {
    unused: Range<u16>,
    /// Bound to the first port, so that test programs which run side by side take other blocks. It is in no TCP listener's way.
    _claim: UdpSocket,
}

impl Block {
    fn claim() -> Self {
        // Processes begin at different places, since the connections of an earlier one may still be closing.
        let begin = (std::process::id() % u32::from(BLOCKS)) as u16;
        let block = (begin..BLOCKS).chain(0..begin).find_map(|number| {
            let first = LOWEST + number * BLOCK_LEN;
            Some(Self {
                _claim: UdpSocket::bind(("127.0.0.1", first)).ok()?,
                unused: first..first + BLOCK_LEN,
            })
        });
        block.expect("a block of ports that no test program has claimed")
    }
}

/// A run of `count` ports that are free now, and that no other test has got.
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

/// A port for a broker, which also listens two ports below its own and one above.
pub fn for_broker() -> u16 {
    free(4) + 2
}

/// An address that refuses connections. The port of a closed listener would not do: another test's server may get it next.
pub fn unused_address() -> SocketAddr {
    ([127, 0, 0, 1], free(1)).into()
}

/// Does not listen: a process that another test is starting has a copy of the socket for a moment, which would block the port.
fn is_free(port: u16) -> bool {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_reuseaddr(true).unwrap();
    socket.bind(([127, 0, 0, 1], port).into()).is_ok()
}
