//! A server on loopback that answers each request as a test says, and closes the connection.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite};
use tokio::io::{AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;

use crate::cloud::{CloudBucket, Patience};
use crate::location::Location;
use crate::{BucketCredentials, BucketSettings};

/// Every credential of the tests has this text.
pub(super) const SECRET: &str = "hush";
pub(super) const QUICK: Patience = Patience {
    pause: Duration::from_micros(100),
    ..Patience::USUAL
};

#[derive(Clone, Debug)]
pub(super) struct Request {
    /// The first line and the headers.
    pub(super) head: String,
    pub(super) body: Vec<u8>,
}

pub(super) enum Reply {
    Whole(Vec<u8>),
    /// The pieces, with this pause before each.
    Slow(Vec<Vec<u8>>, Duration),
    /// These bytes, and then nothing on an open connection.
    Stuck(Vec<u8>),
}

type Script = Arc<dyn Fn(&Request, usize) -> Reply + Send + Sync>;

pub(super) struct Mock {
    pub(super) settings: BucketSettings,
    requests: Arc<Mutex<Vec<Request>>>,
    _server: JoinSet<()>,
}

impl Mock {
    /// The script gets each request with the number of those before it.
    pub(super) async fn new(
        script: impl Fn(&Request, usize) -> Reply + Send + Sync + 'static,
    ) -> Self {
        Self::start(None, Arc::new(script)).await
    }

    pub(super) async fn start(tls: Option<TlsAcceptor>, script: Script) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let scheme = if tls.is_some() { "https" } else { "http" };
        let settings = settings(&format!("{scheme}://{}", listener.local_addr().unwrap()));
        let requests = Arc::<Mutex<Vec<Request>>>::default();
        let seen = Arc::clone(&requests);
        let mut server = JoinSet::new();
        server.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((socket, _)) = listener.accept().await {
                let (tls, script, seen) = (tls.clone(), Arc::clone(&script), Arc::clone(&seen));
                connections.spawn(async move {
                    let socket = after_connect(socket, &seen).await?;
                    match tls {
                        Some(tls) => serve(tls.accept(socket).await?, &script, &seen).await,
                        None => serve(socket, &script, &seen).await,
                    }
                });
            }
        });
        Self {
            settings,
            requests,
            _server: server,
        }
    }

    /// A server that keeps objects as S3 does, in the bucket `backups`.
    pub(super) async fn of_s3() -> Self {
        let objects = Mutex::new(BTreeMap::new());
        Self::new(move |request, _| like_s3(&mut objects.lock().unwrap(), request)).await
    }

    pub(super) fn requests(&self) -> Vec<Request> {
        self.requests.lock().unwrap().clone()
    }
}

pub(super) fn settings(endpoint: &str) -> BucketSettings {
    BucketSettings {
        url: "s3://backups/main".to_owned(),
        endpoint: endpoint.to_owned(),
        credentials: BucketCredentials::Keys {
            id: format!("{SECRET}-id\n"),
            secret: format!("{SECRET}-key"),
            session_token: format!("{SECRET}-token"),
        },
        ..BucketSettings::default()
    }
}

pub(super) fn bucket(settings: &BucketSettings, patience: Patience) -> CloudBucket {
    let Ok(Location::Cloud(place)) = Location::parse(&settings.url) else {
        panic!("{settings:?} is not S3");
    };
    CloudBucket::new(place, settings, patience, None).unwrap()
}

/// Each of `headers` ends with a line break.
pub(super) fn response(status: u16, headers: &str, body: &[u8]) -> Vec<u8> {
    let length = body.len();
    let head = format!(
        "HTTP/1.1 {status} X\r\nconnection: close\r\netag: \"1\"\r\n\
         last-modified: Wed, 01 Jan 2020 00:00:00 GMT\r\n\
         content-length: {length}\r\n{headers}\r\n"
    );
    [head.as_bytes(), body].concat()
}

pub(super) fn success(body: &[u8]) -> Reply {
    Reply::Whole(response(200, "", body))
}

/// Like Amazon's errors, this one repeats credentials.
pub(super) fn error(status: u16, code: &str) -> Reply {
    let body = format!("<Error><Code>{code}</Code><Message>{SECRET}-token</Message></Error>");
    Reply::Whole(response(status, "", body.as_bytes()))
}

/// Answers a `CONNECT` as a proxy would. The tunnel ends at this server.
async fn after_connect(
    socket: TcpStream,
    seen: &Mutex<Vec<Request>>,
) -> std::io::Result<BufReader<TcpStream>> {
    let mut socket = BufReader::new(socket);
    if socket.fill_buf().await?.starts_with(b"C") {
        let (mut head, body) = (String::new(), Vec::new());
        while socket.read_line(&mut head).await? > 2 {}
        seen.lock().unwrap().push(Request { head, body });
        socket.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await?;
    }
    Ok(socket)
}

async fn serve(
    socket: impl AsyncRead + AsyncWrite + Unpin,
    script: &Script,
    seen: &Mutex<Vec<Request>>,
) -> std::io::Result<()> {
    let mut socket = BufReader::new(socket);
    if !socket
        .fill_buf()
        .await?
        .first()
        .is_some_and(u8::is_ascii_uppercase)
    {
        return socket.write_all(&response(400, "", b"")).await;
    }
    let mut head = String::new();
    while socket.read_line(&mut head).await? > 2 {}
    let length = between(&head, "content-length: ", '\r').map_or(0, |it| it.parse().unwrap());
    let mut body = vec![0; length];
    socket.read_exact(&mut body).await?;
    let request = Request { head, body };
    let reply = script(&request, seen.lock().unwrap().len());
    seen.lock().unwrap().push(request);
    match reply {
        Reply::Whole(bytes) => socket.write_all(&bytes).await?,
        Reply::Slow(pieces, pause) => {
            for piece in pieces {
                tokio::time::sleep(pause).await; // polls: this is the slow link
                socket.write_all(&piece).await?;
            }
        }
        Reply::Stuck(bytes) => {
            socket.write_all(&bytes).await?;
            std::future::pending::<()>().await;
        }
    }
    socket.shutdown().await
}

fn between<'a>(text: &'a str, start: &str, end: char) -> Option<&'a str> {
    text.split_once(start)?.1.split(end).next()
}

fn like_s3(objects: &mut BTreeMap<String, Vec<u8>>, request: &Request) -> Reply {
    let words: Vec<&str> = request.head.split(' ').take(2).collect();
    let path = percent_encoding::percent_decode_str(words[1]).decode_utf8_lossy();
    let Some(key) = path.strip_prefix("/backups/") else {
        return success(listing(objects, &path).as_bytes());
    };
    match (
        words[0],
        objects.get(key),
        between(&request.head, "range: bytes=", '\r'),
    ) {
        ("PUT", ..) => drop(objects.insert(key.to_owned(), request.body.clone())),
        ("DELETE", ..) => drop(objects.remove(key)),
        (_, None, _) => return error(404, "NoSuchKey"),
        (_, Some(content), None) => return success(content),
        (_, Some(content), Some(range)) => {
            let (first, last) = range.split_once('-').unwrap();
            let (first, size) = (first.parse::<usize>().unwrap(), content.len());
            if first >= size {
                return error(416, "InvalidRange");
            }
            let last = last.parse::<usize>().unwrap().min(size - 1);
            let header = format!("content-range: bytes {first}-{last}/{size}\r\n");
            return Reply::Whole(response(206, &header, &content[first..=last]));
        }
    }
    success(b"")
}

/// Each page has two entries.
fn listing(objects: &BTreeMap<String, Vec<u8>>, query: &str) -> String {
    let prefix = between(query, "prefix=", '&').unwrap_or_default();
    let skipped = between(query, "continuation-token=", '&').map_or(0, |it| it.parse().unwrap());
    let entry = |(key, content): (&String, &Vec<u8>)| {
        Some(match key.strip_prefix(prefix)?.split_once('/') {
            Some((name, _)) if query.contains("delimiter=") => {
                format!("<CommonPrefixes><Prefix>{prefix}{name}/</Prefix></CommonPrefixes>")
            }
            _ => format!(
                "<Contents><Key>{key}</Key><Size>{}</Size>\
                 <LastModified>2020-01-01T00:00:00Z</LastModified></Contents>",
                content.len()
            ),
        })
    };
    let entries: BTreeSet<String> = objects.iter().filter_map(entry).collect();
    let mut page: String = entries.iter().skip(skipped).take(2).cloned().collect();
    let next = skipped + 2;
    if next < entries.len() {
        write!(
            page,
            "<NextContinuationToken>{next}</NextContinuationToken>"
        )
        .unwrap();
    }
    format!("<ListBucketResult>{page}</ListBucketResult>")
}
