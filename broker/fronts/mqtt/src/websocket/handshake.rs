//! The HTTP request that opens a WebSocket. Any path is accepted, since brokers differ in theirs.
//!
//! Every web page can make its visitor's browser connect to a broker that the browser reaches. So a
//! request with an `Origin` is refused unless the listener allows that origin.

use std::io;

use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::BufMut as _;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

/// Upper bound for the request. Browsers send all their cookies for the host with it.
const REQUEST_BYTES_MAX: usize = 16 << 10;
const READ_BYTES: usize = 1 << 10;
const END: &[u8] = b"\r\n\r\n";
/// RFC 6455 §1.3.
const KEY_SUFFIX: &str = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";
/// In the order of preference. Clients of version 3.1 offer the second.
const SUBPROTOCOLS: [&str; 2] = ["mqtt", "mqttv3.1"];

/// Why a request is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rejection {
    Malformed,
    TooLarge,
    NoUpgrade,
    Subprotocol,
    Origin,
}

/// The header fields of a request.
struct Fields<'a>(Vec<(&'a str, &'a str)>);

/// Reads a request whose first byte, `G`, has been read, and replies to it.
pub(super) async fn upgrade(
    socket: &mut (impl AsyncRead + AsyncWrite + Unpin),
    origins: &[String],
) -> io::Result<()> {
    let request = read_request(socket).await?;
    match request.and_then(|request| reply(&request, origins)) {
        Ok(reply) => {
            socket.write_all(reply.as_bytes()).await?;
            socket.flush().await
        }
        Err(rejection) => {
            socket.write_all(rejection.reply().as_bytes()).await?;
            socket.flush().await?;
            let kind = match rejection {
                Rejection::Origin => io::ErrorKind::PermissionDenied,
                _ => io::ErrorKind::InvalidData,
            };
            Err(io::Error::new(kind, rejection.text()))
        }
    }
}

async fn read_request(
    socket: &mut (impl AsyncRead + Unpin),
) -> io::Result<Result<Vec<u8>, Rejection>> {
    let mut request = vec![b'G'];
    while request.len() < REQUEST_BYTES_MAX {
        let searched = request.len().saturating_sub(END.len() - 1);
        let step = READ_BYTES.min(REQUEST_BYTES_MAX - request.len());
        request.reserve(step);
        if socket.read_buf(&mut (&mut request).limit(step)).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if request[searched..].windows(END.len()).any(|it| it == END) {
            return Ok(Ok(request));
        }
    }
    Ok(Err(Rejection::TooLarge))
}

/// The reply that accepts a request.
pub(super) fn reply(request: &[u8], origins: &[String]) -> Result<String, Rejection> {
    // A client has to wait for the reply before it sends frames.
    let request = request.strip_suffix(END).ok_or(Rejection::Malformed)?;
    // Cookies need not be UTF-8.
    let request = String::from_utf8_lossy(request);
    let fields = Fields::parse(&request).ok_or(Rejection::Malformed)?;
    let has = |name, token: &str| fields.tokens(name).any(|it| it.eq_ignore_ascii_case(token));
    if !(has("upgrade", "websocket")
        && has("connection", "upgrade")
        && has("sec-websocket-version", "13"))
    {
        return Err(Rejection::NoUpgrade);
    }
    let key = fields.values("sec-websocket-key").next();
    let key = key.filter(|key| STANDARD.decode(key).is_ok_and(|it| it.len() == 16));
    let key = key.ok_or(Rejection::Malformed)?;
    if !fields
        .values("origin")
        .all(|it| is_allowed(it, &fields, origins))
    {
        return Err(Rejection::Origin);
    }
    let is_offered = |name: &&str| {
        fields
            .tokens("sec-websocket-protocol")
            .any(|it| it == *name)
    };
    let subprotocol = SUBPROTOCOLS.into_iter().find(is_offered);
    let subprotocol = subprotocol.ok_or(Rejection::Subprotocol)?;
    let proof = digest(
        &SHA1_FOR_LEGACY_USE_ONLY,
        [key, KEY_SUFFIX].concat().as_bytes(),
    );
    Ok(format!(
        "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
         Sec-WebSocket-Accept: {}\r\nSec-WebSocket-Protocol: {subprotocol}\r\n\r\n",
        STANDARD.encode(proof)
    ))
}

/// Libraries such as Paho and Netty name the broker itself as their origin. A page can do that,
/// too, if its owner points its DNS name at the broker; but a browser also sends `User-Agent`.
fn is_allowed(origin: &str, fields: &Fields<'_>, origins: &[String]) -> bool {
    let origin = without_usual_port(origin);
    let is_listed = |it: &String| it == "*" || without_usual_port(it).eq_ignore_ascii_case(origin);
    let authority = origin.split_once("://").map_or(origin, |it| it.1);
    let is_own = |host: &str| {
        let host = host
            .strip_suffix(":80")
            .or(host.strip_suffix(":443"))
            .unwrap_or(host);
        host.eq_ignore_ascii_case(authority)
    };
    origins.iter().any(is_listed)
        || (fields.values("user-agent").next().is_none() && fields.values("host").any(is_own))
}

fn without_usual_port(origin: &str) -> &str {
    let usual = if origin.starts_with("https:") {
        ":443"
    } else {
        ":80"
    };
    origin.strip_suffix(usual).unwrap_or(origin)
}

impl<'a> Fields<'a> {
    fn parse(request: &'a str) -> Option<Self> {
        let mut lines = request.split("\r\n");
        lines
            .next()?
            .strip_prefix("GET ")?
            .strip_suffix(" HTTP/1.1")?;
        let field = |line: &'a str| {
            let (name, value) = line.split_once(':')?;
            let is_name = !name.is_empty() && name.bytes().all(|it| it.is_ascii_graphic());
            is_name.then(|| (name, value.trim_ascii()))
        };
        lines.map(field).collect::<Option<_>>().map(Self)
    }

    fn values(&self, name: &'static str) -> impl Iterator<Item = &'a str> {
        let named = self
            .0
            .iter()
            .filter(move |it| it.0.eq_ignore_ascii_case(name));
        named.map(|it| it.1)
    }

    /// The items of a field that is a list.
    fn tokens(&self, name: &'static str) -> impl Iterator<Item = &'a str> {
        self.values(name)
            .flat_map(|it| it.split(','))
            .map(str::trim_ascii)
    }
}

impl Rejection {
    const fn text(self) -> &'static str {
        match self {
            Self::Malformed => "the request is no valid handshake of a WebSocket",
            Self::TooLarge => "the request is larger than 16 KiB",
            Self::NoUpgrade => "this port serves MQTT, directly or in a WebSocket of version 13",
            Self::Subprotocol => "the WebSocket needs the subprotocol mqtt",
            Self::Origin => "the origin is not among the allowed origins of the MQTT listener",
        }
    }

    fn reply(self) -> String {
        let (status, fields) = match self {
            Self::Malformed | Self::Subprotocol => ("400 Bad Request", "Connection: close"),
            Self::TooLarge => ("431 Request Header Fields Too Large", "Connection: close"),
            Self::Origin => ("403 Forbidden", "Connection: close"),
            Self::NoUpgrade => (
                "426 Upgrade Required",
                "Connection: Upgrade, close\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13",
            ),
        };
        let text = self.text();
        format!(
            "HTTP/1.1 {status}\r\n{fields}\r\nContent-Type: text/plain\r\n\
             Content-Length: {}\r\n\r\n{text}\n",
            text.len() + 1
        )
    }
}
