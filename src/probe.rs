//! `minimq probe`: queries `/readyz` of the local servers. It serves as the health check in the container image, which
//! has no other HTTP client.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{IpAddr, Ipv4Addr, TcpStream};
use std::time::Duration;

use minimq_remoting::ClientTls;
use rustls::pki_types::ServerName;

const TIMEOUT: Duration = Duration::from_secs(3);
const MAX_ANSWER_BYTES: u64 = 64 * 1024;

/// Prints each server's answer, and returns whether all are ready. Ports where nothing listens are skipped, so one
/// command fits every kind of server.
pub(crate) fn all_ready(ports: &[u16]) -> Result<bool, String> {
    // `None` until a server has answered.
    let mut are_all_ready = None;
    for &port in ports {
        let answer = match query_readiness(port) {
            Ok(answer) => answer,
            Err(error) if error.kind() == ErrorKind::ConnectionRefused => continue,
            Err(error) => return Err(format!("port {port}: {error}")),
        };
        let Some((head, body)) = answer.split_once("\r\n\r\n") else {
            return Err(format!("port {port} does not answer in HTTP"));
        };
        println!("{port}: {}", body.trim());
        let status_code = head.split(' ').nth(1);
        *are_all_ready.get_or_insert(true) &= status_code == Some("200");
    }
    are_all_ready.ok_or_else(|| {
        format!("no server at the ports {ports:?}; servers need metricsExporterType=PROM")
    })
}

/// Tries plain HTTP, then TLS for a server that enforces it. The certificate is not verified, since the request stays
/// on this machine.
fn query_readiness(port: u16) -> io::Result<String> {
    let plain = connect(port)?;
    if let Ok(answer) = get_readyz(plain)
        && answer.starts_with("HTTP/")
    {
        return Ok(answer);
    }
    let unverified = ClientTls {
        auth_server: false,
        ..ClientTls::default()
    };
    let config = unverified.to_rustls().map_err(io::Error::other)?;
    let name = ServerName::from(IpAddr::from(Ipv4Addr::LOCALHOST));
    let connection = rustls::ClientConnection::new(config, name).map_err(io::Error::other)?;
    get_readyz(rustls::StreamOwned::new(connection, connect(port)?))
}

fn connect(port: u16) -> io::Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&(Ipv4Addr::LOCALHOST, port).into(), TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    Ok(stream)
}

fn get_readyz(mut stream: impl Read + Write) -> io::Result<String> {
    stream.write_all(b"GET /readyz HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")?;
    let mut answer = Vec::new();
    stream.take(MAX_ANSWER_BYTES).read_to_end(&mut answer)?;
    Ok(String::from_utf8_lossy(&answer).into_owned())
}
