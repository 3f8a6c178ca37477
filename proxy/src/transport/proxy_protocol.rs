//! Reads versions 1 (text) and 2 (binary) of HAProxy's PROXY protocol, with which a load balancer passes on a client's
//! address (<https://www.haproxy.org/download/2.6/doc/proxy-protocol.txt>).

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use minimq_common::grpc::Networks;
use ppp::{v1, v2};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::net::TcpStream;

const V1_PREFIX: &[u8] = b"PROXY ";
const MAX_V1_LINE_BYTES: usize = 107;
const V2_SIGNATURE: &[u8; 12] = b"\r\n\r\n\0\r\nQUIT\n";

/// Returns the client's address, or `None` if the connection ends or stays silent, as in a port probe.
///
/// A peer in `balancers` must send the header, and any other peer must not. If the header were optional, a client could
/// forge its address by sending a header through a balancer that adds none.
pub(crate) async fn read_client_address(
    stream: &mut TcpStream,
    peer: SocketAddr,
    balancers: &Networks,
    timeout: Duration,
) -> io::Result<Option<SocketAddr>> {
    let read = async {
        // Three bytes are needed to distinguish the text "PROXY" from "PRI", the start of an HTTP/2 connection.
        let mut first = [0; 3];
        if stream.peek(&mut first).await.unwrap_or(0) == 0 {
            return Ok(None);
        }
        if balancers.contains(peer.ip()) {
            let client = read_header(stream).await?.unwrap_or(peer);
            return Ok(Some(SocketAddr::new(
                client.ip().to_canonical(),
                client.port(),
            )));
        }
        if V1_PREFIX.starts_with(&first) || V2_SIGNATURE.starts_with(&first) {
            return Err(io::Error::other(
                "it has a header, but its address is not in grpcProxyProtocolFrom: add the balancer there",
            ));
        }
        Ok(Some(peer))
    };
    tokio::time::timeout(timeout, read)
        .await
        .unwrap_or(Ok(None))
}

fn malformed_header() -> io::Error {
    io::Error::other("its header is damaged")
}

/// Reads exactly the header. Returns `None` if it names no TCP client, as in the balancer's own health check.
async fn read_header(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Option<SocketAddr>> {
    let mut start = [0; V2_SIGNATURE.len()];
    stream.read_exact(&mut start).await?;
    if start == *V2_SIGNATURE {
        return read_binary(stream).await;
    }
    if !start.starts_with(V1_PREFIX) {
        return Err(io::Error::other(
            "its address is in grpcProxyProtocolFrom, but it has no header: let the balancer send one",
        ));
    }
    let mut line = start.to_vec();
    while !line.ends_with(b"\r\n") {
        if line.len() == MAX_V1_LINE_BYTES {
            return Err(malformed_header());
        }
        line.push(stream.read_u8().await?);
    }
    Ok(
        match v1::Header::try_from(&*line)
            .map_err(|_| malformed_header())?
            .addresses
        {
            v1::Addresses::Tcp4(addresses) => {
                Some((addresses.source_address, addresses.source_port).into())
            }
            v1::Addresses::Tcp6(addresses) => {
                Some((addresses.source_address, addresses.source_port).into())
            }
            v1::Addresses::Unknown => None,
        },
    )
}

/// Reads what follows the signature: two bytes of kinds, a length, and that many bytes.
async fn read_binary(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Option<SocketAddr>> {
    let (kinds, len) = (stream.read_u16().await?, stream.read_u16().await?);
    let mut bytes = [&V2_SIGNATURE[..], &kinds.to_be_bytes(), &len.to_be_bytes()].concat();
    stream.take(len.into()).read_to_end(&mut bytes).await?;
    let header = v2::Header::try_from(&*bytes).map_err(|_| malformed_header())?;
    Ok(match header.addresses {
        _ if header.command != v2::Command::Proxy || header.protocol != v2::Protocol::Stream => {
            None
        }
        v2::Addresses::IPv4(addresses) => {
            Some((addresses.source_address, addresses.source_port).into())
        }
        v2::Addresses::IPv6(addresses) => {
            Some((addresses.source_address, addresses.source_port).into())
        }
        v2::Addresses::Unspecified | v2::Addresses::Unix(_) => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const V2_COMMAND_LOCAL: u8 = 0x20;
    const V2_COMMAND_PROXY: u8 = 0x21;
    const V2_FAMILY_TCP4: u8 = 0x11;
    const V2_FAMILY_TCP6: u8 = 0x21;
    use crate::transport::mutation::mutate;

    fn binary(command: u8, family: u8, content: &[u8]) -> Vec<u8> {
        [
            &V2_SIGNATURE[..],
            &[command, family, 0, content.len() as u8],
            content,
        ]
        .concat()
    }

    #[tokio::test]
    async fn each_form_is_read_to_its_end_and_no_further() {
        // An empty `client` means that the header names none.
        for (header, client) in [
            (
                b"PROXY TCP4 192.0.2.1 192.0.2.2 7 8\r\n".to_vec(),
                "192.0.2.1:7",
            ),
            (b"PROXY TCP6 fd00::1 ::1 7 8\r\n".to_vec(), "[fd00::1]:7"),
            (b"PROXY UNKNOWN\r\n".to_vec(), ""),
            (
                binary(
                    V2_COMMAND_PROXY,
                    V2_FAMILY_TCP4,
                    &[192, 0, 2, 1, 192, 0, 2, 2, 0, 7, 0, 8, 0xEA, 0, 1, 1],
                ),
                "192.0.2.1:7",
            ),
            (
                binary(V2_COMMAND_PROXY, V2_FAMILY_TCP6, &[1; 36]),
                "[101:101:101:101:101:101:101:101]:257",
            ),
            (binary(V2_COMMAND_LOCAL, V2_FAMILY_TCP4, &[1; 12]), ""),
            (binary(V2_COMMAND_PROXY, 0, &[]), ""),
        ] {
            let bytes = [&header[..], b"PRI"].concat();
            let mut rest = &bytes[..];
            assert_eq!(read_header(&mut rest).await.unwrap(), client.parse().ok());
            assert_eq!(rest, b"PRI");
        }
    }

    #[tokio::test]
    async fn damaged_headers_are_refused() {
        for header in [
            b"PROXY TCP4 here there 7 8\r\n".to_vec(),
            b"PROXY TCP4 192.0.2.1 192.0.2.2 70000 8\r\n".to_vec(),
            b"PROXY TCP4 192.0.2.1\r\n".to_vec(),
            format!("PROXY UNKNOWN{:100}\r\n", "").into_bytes(),
            binary(V2_COMMAND_PROXY, V2_FAMILY_TCP6, &[1; 35]),
            binary(0x31, V2_FAMILY_TCP4, &[1; 12]),
        ] {
            let bytes = [header, vec![0; 100]].concat();
            read_header(&mut &bytes[..]).await.unwrap_err();
        }
    }

    #[tokio::test]
    async fn a_fuzzed_header_is_refused_or_read_exactly_to_its_end() {
        let samples = [
            b"PROXY TCP4 192.0.2.1 192.0.2.2 7 8\r\n".to_vec(),
            b"PROXY TCP6 fd00::1 ::1 7 8\r\n".to_vec(),
            b"PROXY UNKNOWN and more\r\n".to_vec(),
            binary(V2_COMMAND_PROXY, V2_FAMILY_TCP4, &[1; 20]),
            binary(V2_COMMAND_PROXY, V2_FAMILY_TCP6, &[1; 36]),
            binary(V2_COMMAND_LOCAL, 0, &[1; 4]),
        ];
        let mut accepted = 0;
        for seed in 0..20_000 {
            let mut random = fastrand::Rng::with_seed(seed);
            let mut bytes = random.choice(&samples).unwrap().clone();
            mutate(&mut bytes, &mut random);
            bytes.extend(b"PRI".repeat(random.usize(..50)));
            let mut rest = &bytes[..];
            let result = read_header(&mut rest).await.ok();
            let (first, second) = bytes.split_at(random.usize(..=bytes.len()));
            let in_parts = read_header(&mut first.chain(second)).await.ok();
            assert_eq!(in_parts, result, "seed {seed}");

            let read_len = bytes.len() - rest.len();
            let header_len = if let Some([_, _, high, low, ..]) = bytes.strip_prefix(V2_SIGNATURE) {
                Some(V2_SIGNATURE.len() + 4 + usize::from(u16::from_be_bytes([*high, *low])))
            } else {
                assert!(read_len <= MAX_V1_LINE_BYTES, "seed {seed}");
                bytes
                    .windows(2)
                    .position(|pair| pair == b"\r\n")
                    .map(|at| at + 2)
            };
            if result.is_some() {
                accepted += 1;
                assert_eq!(Some(read_len), header_len, "seed {seed}");
            }
        }
        assert!(accepted > 1000, "only {accepted} headers were valid");
    }
}
