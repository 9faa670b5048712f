//! Reads the client's address from the header of the PROXY protocol, versions 1 and 2.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use ppp::{v1, v2};
use tokio::io::{AsyncRead, AsyncReadExt as _};

/// The longest line of version 1, by §2.1 of HAProxy's specification.
const LINE_BYTES_MAX: usize = 107;
/// Upper bound for what follows the fixed part of version 2. It is read before any login.
const PAYLOAD_BYTES_MAX: usize = 4_096;

/// Reads the header and no byte more. `proxy` is the result if the header names no client, as in a
/// health check. Loopback becomes `0.0.0.0`, because local clients are trusted more.
pub(super) async fn client_address(
    socket: &mut (impl AsyncRead + Unpin),
    proxy: SocketAddr,
) -> io::Result<SocketAddr> {
    let mut header = vec![0; v1::PROTOCOL_PREFIX.len()];
    socket.read_exact(&mut header).await?;
    let named = if header == v1::PROTOCOL_PREFIX.as_bytes() {
        text(socket, header).await?
    } else if v2::PROTOCOL_PREFIX.starts_with(&header) {
        binary(socket, header).await?
    } else {
        return Err(io::Error::other(
            "the connection begins with something else",
        ));
    };
    let mut address = named.unwrap_or(proxy);
    if address.ip().to_canonical().is_loopback() {
        address.set_ip(Ipv4Addr::UNSPECIFIED.into());
    }
    Ok(address)
}

async fn text(
    socket: &mut (impl AsyncRead + Unpin),
    mut line: Vec<u8>,
) -> io::Result<Option<SocketAddr>> {
    while !line.ends_with(b"\n") && line.len() < LINE_BYTES_MAX {
        line.push(socket.read_u8().await?);
    }
    if !line.is_ascii() || !line.ends_with(b"\r\n") {
        let text = format!("it is no line of at most {LINE_BYTES_MAX} ASCII characters");
        return Err(io::Error::other(text));
    }
    let header = v1::Header::try_from(line.as_slice()).map_err(io::Error::other)?;
    Ok(match header.addresses {
        v1::Addresses::Tcp4(it) => Some((it.source_address, it.source_port).into()),
        v1::Addresses::Tcp6(it) => Some((it.source_address, it.source_port).into()),
        v1::Addresses::Unknown => None,
    })
}

async fn binary(
    socket: &mut (impl AsyncRead + Unpin),
    mut bytes: Vec<u8>,
) -> io::Result<Option<SocketAddr>> {
    // The rest of the signature, the command, the address family and the length.
    let mut fixed = [0; 11];
    socket.read_exact(&mut fixed).await?;
    let length = usize::from(u16::from_be_bytes([fixed[9], fixed[10]]));
    if length > PAYLOAD_BYTES_MAX {
        let text = format!("it has {length} bytes, and the limit is {PAYLOAD_BYTES_MAX}");
        return Err(io::Error::other(text));
    }
    let mut payload = vec![0; length];
    socket.read_exact(&mut payload).await?;
    bytes.extend(fixed.into_iter().chain(payload));
    let header = v2::Header::try_from(bytes.as_slice()).map_err(io::Error::other)?;
    Ok(match header.addresses {
        _ if header.command == v2::Command::Local => None,
        v2::Addresses::IPv4(it) => Some((it.source_address, it.source_port).into()),
        v2::Addresses::IPv6(it) => Some((it.source_address, it.source_port).into()),
        v2::Addresses::Unix(_) | v2::Addresses::Unspecified => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn address(header: &[u8]) -> Option<String> {
        let sent = [header, b"AMQP"].concat();
        let mut rest = sent.as_slice();
        let found = client_address(&mut rest, ([10, 0, 0, 1], 1).into()).await;
        assert!(found.is_err() || rest == b"AMQP", "{rest:?}");
        found.ok().map(|it| it.to_string())
    }

    #[tokio::test]
    async fn a_line_names_the_client_but_never_loopback() {
        for (line, wanted) in [
            ("PROXY TCP4 192.0.2.7 10.0.0.2 5 6\r\n", Some("192.0.2.7:5")),
            (
                "PROXY TCP6 2001:db8::7 ::2 5 6\r\n",
                Some("[2001:db8::7]:5"),
            ),
            ("PROXY TCP6 ::ffff:127.0.0.1 ::2 5 6\r\n", Some("0.0.0.0:5")),
            ("PROXY UNKNOWN\r\n", Some("10.0.0.1:1")),
            ("PROXY TCP4 host 10.0.0.2 5 6\r\n", None),
            ("PROXY \r\u{e9}\r\n", None),
            ("GET / HTTP/1.1\r\n", None),
        ] {
            assert_eq!(address(line.as_bytes()).await.as_deref(), wanted, "{line}");
        }
    }

    #[tokio::test]
    async fn a_binary_header_names_the_client_unless_it_is_a_health_check() {
        for (fixed, wanted) in [
            ([0x21, 0x11, 0, 12], Some("192.0.2.7:5")),
            ([0x20, 0x11, 0, 12], Some("10.0.0.1:1")),
            ([0x21, 0x21, 0, 12], None),
            ([0x21, 0x11, 0xff, 12], None),
        ] {
            let ends = [192, 0, 2, 7, 10, 0, 0, 2, 0, 5, 0, 6];
            let header = [v2::PROTOCOL_PREFIX, &fixed, &ends].concat();
            assert_eq!(address(&header).await.as_deref(), wanted, "{fixed:?}");
        }
    }
}
