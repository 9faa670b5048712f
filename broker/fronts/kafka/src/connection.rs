//! Serves one connection. Responses leave in the order of the requests.
//!
//! Produce requests overlap: the next one is read while earlier ones wait for the disk. Any other
//! request begins after all earlier ones are answered, as in Kafka.

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf as _, BufMut as _, Bytes};
use futures::future::BoxFuture;
use kafka_protocol::messages::ApiKey;
use kafka_protocol::protocol::StrBytes;
use millrace_front::{Connection, Link, ListenerSettings, Purpose, Reservation, Services};
use millrace_types::ErrorCode;
use tokio::io::{
    AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader, ReadHalf, WriteHalf,
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::{Instant, sleep_until, timeout};

use crate::apis::{self, Api, Handler};
use crate::call::Call;
use crate::frame::{self, Request};
use crate::produce::{self, Appender};
use crate::reader::{Encoding, Malformed, Reader};
use crate::sasl::Session;
use crate::slices::Slices;
use crate::starting::{RefusedClients, Starting};

/// Upper bound for the Produce requests of a connection that are not answered yet.
const IN_FLIGHT_MAX: u32 = 64;
/// Upper bound for a Produce request: twice the largest message.
const PRODUCE_BYTES_MAX: usize = 32 << 20;
/// Upper bound for other requests. The assignments of a large group fit.
const REQUEST_BYTES_MAX: usize = 8 << 20;
/// Upper bound for the requests that need no login. The longest token fits.
const GREETING_BYTES_MAX: usize = 64 << 10;
/// Time after which a connection without requests is closed, as in Kafka. Java closes its own after
/// nine minutes.
const IDLE_MAX: Duration = Duration::from_secs(600);
/// Time in which a new connection has to log in where rights are enforced.
const LOGIN_WITHIN: Duration = Duration::from_secs(30);
/// Time for which a client may read nothing of a response.
const STALL_MAX: Duration = Duration::from_secs(60);
/// Time in which a client has to read the last responses and close its side.
const CLOSE_WITHIN: Duration = Duration::from_secs(2);
const BUFFER_BYTES: usize = 4 << 10;
/// Size of the API key and the version, with which a request begins.
const KEY_BYTES: usize = 4;

/// Resolves to an encoded response; to no bytes if the request has none.
pub(crate) type Response = BoxFuture<'static, io::Result<Slices>>;

/// A response with its place among the requests in flight.
type Queued = (Response, OwnedSemaphorePermit);

/// The reading half of a connection.
struct Requests {
    socket: BufReader<ReadHalf<Connection>>,
    link: Link,
    services: Services,
    settings: Arc<ListenerSettings>,
    reached_at: SocketAddr,
    starting: Arc<Starting>,
    session: Session,
    appender: Appender,
    places: Arc<Semaphore>,
}

/// The first bytes of a frame, which decide how the rest is read.
enum Head {
    /// Bytes of SASL without a header, after version 0 of the handshake.
    Token { length: usize },
    Request {
        api: &'static Api,
        version: i16,
        length: usize,
    },
}

pub(crate) async fn serve(
    connection: Connection,
    services: Services,
    settings: Arc<ListenerSettings>,
    refused: Arc<RefusedClients>,
) -> io::Result<()> {
    let (link, reached_at) = (connection.link().clone(), connection.local_address()?);
    let (read, mut write) = tokio::io::split(connection);
    let mut requests = Requests {
        socket: BufReader::with_capacity(BUFFER_BYTES, read),
        session: Session::begin(&services.cluster, &link).await,
        appender: Appender::new(link.memory().ok_or(io::ErrorKind::Unsupported)?),
        link: link.clone(),
        services,
        settings,
        reached_at,
        starting: Arc::new(Starting::new(refused)),
        places: Arc::new(Semaphore::new(IN_FLIGHT_MAX as usize)),
    };
    let (queue, queued) = mpsc::channel(IN_FLIGHT_MAX as usize);
    // Whatever ends the reading, the requests before it are answered.
    let reading = async {
        let read = requests.read_all(queue).await;
        if read.as_ref().is_err_and(is_bad_request) {
            link.count_refusals(ErrorCode::InvalidArgument, 1);
        }
        Ok::<_, io::Error>(read)
    };
    let (read, ()) = tokio::try_join!(reading, write_all(&mut write, &link, queued))?;
    link.consumed_all();
    drop(timeout(CLOSE_WITHIN, write.shutdown()).await);
    read
}

fn is_of_consumer(key: ApiKey, version: i16, body: &Reader) -> bool {
    match key {
        ApiKey::JoinGroup | ApiKey::ConsumerGroupHeartbeat | ApiKey::OffsetCommit => true,
        // A tool that asks about several groups needs the reply for those that have stayed.
        ApiKey::OffsetFetch => version < 8 || body.is_at_one_element(),
        _ => false,
    }
}

/// True for the requests by which a consumer or a transaction comes to a group.
const fn joins_group(key: ApiKey) -> bool {
    use ApiKey::{AddOffsetsToTxn, ConsumerGroupHeartbeat, FindCoordinator, JoinGroup};
    matches!(
        key,
        FindCoordinator | JoinGroup | ConsumerGroupHeartbeat | AddOffsetsToTxn
    )
}

async fn write_all(
    socket: &mut WriteHalf<Connection>,
    link: &Link,
    mut queued: mpsc::Receiver<Queued>,
) -> io::Result<()> {
    let stalled = |_| io::Error::new(io::ErrorKind::TimedOut, "the client reads no responses");
    while let Some((response, _place)) = queued.recv().await {
        let mut rest = response.await?;
        let _memory = link.unread().map(|it| it.enter(rest.remaining() as u64));
        while rest.has_remaining() {
            let written = timeout(STALL_MAX, socket.write_buf(&mut rest)).await;
            if written.map_err(stalled)?? == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
        }
        timeout(STALL_MAX, socket.flush())
            .await
            .map_err(stalled)??;
    }
    Ok(())
}

impl Requests {
    async fn read_all(&mut self, queue: mpsc::Sender<Queued>) -> io::Result<()> {
        let link = self.link.clone();
        let mut draining = pin!(link.draining());
        let login_until = Instant::now() + LOGIN_WITHIN;
        while !self.session.has_failed() {
            let is_unknown = self.session.identity().is_none() && link.is_unauthenticated();
            let (until, late) = match self.starting.hangs_at() {
                _ if is_unknown => (login_until, "the client has not logged in in time"),
                Some(at) if self.services.cluster.has_taken_over() => {
                    (at, "the client may wait for its former coordinator")
                }
                _ => (Instant::now() + IDLE_MAX, "the client is idle"),
            };
            let is_token = self.session.expects_token();
            let head = tokio::select! {
                biased;
                () = &mut draining => return Ok(()),
                refusal = self.session.ended() => return Err(io::Error::other(refusal)),
                () = sleep_until(until) => return Err(io::Error::other(late)),
                head = Head::read(&mut self.socket, &link, is_token) => head?,
            };
            let queued = match head {
                None => return Ok(()),
                Some(Head::Token { length }) => self.token(length).await?,
                Some(Head::Request {
                    api,
                    version,
                    length,
                }) => self.request(api, version, length).await?,
            };
            // The receiver lives as long as this future.
            queue.send(queued).await.ok();
        }
        Ok(())
    }

    async fn token(&mut self, length: usize) -> io::Result<Queued> {
        let (token, _memory) = self
            .body(length, GREETING_BYTES_MAX, Purpose::Other)
            .await?;
        let place = self.place(IN_FLIGHT_MAX).await?;
        let step = self
            .session
            .step(&self.services.cluster, &self.link, &token);
        // Without a header, there is no way to tell the reason.
        let challenge = step.await.map_err(io::Error::other)?;
        self.appender.forget_caller();
        let mut framed = Vec::new();
        framed.put_u32(u32::try_from(challenge.len()).map_err(io::Error::other)?);
        framed.put_slice(&challenge);
        Ok((ready(Bytes::from(framed)), place))
    }

    async fn request(&mut self, api: &Api, version: i16, length: usize) -> io::Result<Queued> {
        let (bytes_max, purpose, places) = match api.handler {
            Handler::Produce => (PRODUCE_BYTES_MAX, Purpose::Publish, 1),
            Handler::Plain(_) => (REQUEST_BYTES_MAX, Purpose::Other, IN_FLIGHT_MAX),
            _ => (GREETING_BYTES_MAX, Purpose::Other, IN_FLIGHT_MAX),
        };
        if matches!(api.handler, Handler::Produce | Handler::Plain(_)) {
            let admitted = self.session.admit(&self.services.cluster, &self.link);
            admitted.await.map_err(io::Error::other)?;
        }
        let place = self.place(places).await?;
        let (bytes, memory) = self.body(length, bytes_max, purpose).await?;
        self.link.greeted();
        if api.key == ApiKey::ApiVersions && !api.versions.contains(&version) {
            // The header of an unknown version may have changed behind the correlation id.
            let id = Reader::new(bytes, Encoding::Fixed).i32()?;
            let response = apis::versions(&self.services.cluster, api, id, version);
            return Ok((ready(response.await?), place));
        }
        let mut request = Request::parse(api.key, version, bytes)?;
        if self.link.count_request() {
            self.link.name_client(request.client_id.as_bytes());
        }
        let (id, body) = (request.correlation_id, &mut request.body);
        let is_of_consumer = is_of_consumer(api.key, version, body);
        self.starting.sees(api.key, version);
        let (cluster, link) = (&self.services.cluster, &self.link);
        let response = match api.handler {
            Handler::ApiVersions => ready(apis::versions(cluster, api, id, version).await?),
            Handler::SaslHandshake => {
                let response = self.session.handshake(link, version, body)?;
                ready(frame::encode(id, version, &response)?)
            }
            Handler::SaslAuthenticate => {
                let response = self.session.authenticate(cluster, link, body).await?;
                self.appender.forget_caller();
                ready(frame::encode(id, version, &response)?)
            }
            Handler::Produce => {
                let call = self.call(version, id, &request.client_id)?;
                produce::produce(call, &mut self.appender, request, memory).await?
            }
            Handler::Plain(answer) => {
                link.stay_after_handover(false);
                let call = self.call(version, id, &request.client_id)?;
                let response = tokio::select! {
                    biased;
                    response = answer(&call, body, id) => response,
                    error = closed(&mut self.socket) => Err(error),
                };
                if !joins_group(api.key) && link.is_handed_over() {
                    self.starting.refuse_admin(&call);
                } else if link.is_handed_over() && response.is_ok() {
                    self.starting.refuse(&call, 0);
                }
                ready(response?)
            }
        };
        // After any reply, Java's consumer would ask this cluster for its coordinator again and
        // again. A broken connection makes it ask for metadata, and then its bootstrap addresses.
        // Its producer would ask on this connection, and so find this coordinator again.
        if (is_of_consumer || api.key == ApiKey::EndTxn) && self.link.is_handed_over() {
            return Err(io::ErrorKind::ConnectionAborted.into());
        }
        Ok((response, place))
    }

    async fn place(&mut self, places: u32) -> io::Result<OwnedSemaphorePermit> {
        let place = Arc::clone(&self.places).acquire_many_owned(places);
        place.await.map_err(io::Error::other)
    }

    async fn body(
        &mut self,
        length: usize,
        bytes_max: usize,
        purpose: Purpose,
    ) -> io::Result<(Bytes, Option<Reservation>)> {
        if length > bytes_max {
            let text = format!("a request has {length} bytes; want at most {bytes_max}");
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
        let read = self.link.read_request(&mut self.socket, length, purpose);
        read.await
    }

    fn call(&self, version: i16, correlation_id: i32, client_id: &str) -> io::Result<Call> {
        let identity = self.session.identity();
        let identity = identity.ok_or(io::ErrorKind::PermissionDenied)?;
        Ok(Call {
            cluster: self.services.cluster.clone(),
            caller: identity.caller.clone(),
            version,
            correlation_id,
            // A slice would keep the request in memory until it is answered.
            client_id: StrBytes::from_string(client_id.to_owned()),
            link: self.link.clone(),
            settings: Arc::clone(&self.settings),
            own_namespace: identity.namespace.clone(),
            reached_at: self.reached_at,
            starting: Arc::clone(&self.starting),
        })
    }
}

impl Head {
    /// Returns `None` if the client has closed the connection between two requests.
    async fn read(
        socket: &mut BufReader<ReadHalf<Connection>>,
        link: &Link,
        is_token: bool,
    ) -> io::Result<Option<Self>> {
        if socket.fill_buf().await?.is_empty() {
            return Ok(None);
        }
        let length = socket.read_u32().await? as usize;
        if is_token {
            return Ok(Some(Self::Token { length }));
        }
        let length = length.checked_sub(KEY_BYTES);
        let length = length.ok_or(Malformed("it has no header"))?;
        let (key, version) = (socket.read_i16().await?, socket.read_i16().await?);
        let api = apis::find(key, version).ok_or_else(|| {
            if let Some(name) = client_id(socket.buffer()) {
                link.name_client(name);
            }
            let name = ApiKey::try_from(key).map_or("unknown".into(), |it| format!("{it:?}"));
            let text = format!("version {version} of the API {key} ({name}) is not served");
            io::Error::new(io::ErrorKind::Unsupported, text)
        })?;
        Ok(Some(Self::Request {
            api,
            version,
            length,
        }))
    }
}

/// The client id in what has arrived of a header, from its correlation id on.
fn client_id(header: &[u8]) -> Option<&[u8]> {
    let (length, rest) = header.get(size_of::<i32>()..)?.split_first_chunk()?;
    rest.get(..usize::try_from(i16::from_be_bytes(*length)).ok()?)
}

/// True if a request is malformed, too large or not served. Only a closed connection refuses it.
fn is_bad_request(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::InvalidData | io::ErrorKind::Unsupported
    )
}

fn ready(response: impl Into<Slices>) -> Response {
    Box::pin(std::future::ready(Ok(response.into())))
}

/// Resolves if the client closes the connection before it sends another request.
async fn closed(socket: &mut BufReader<ReadHalf<Connection>>) -> io::Error {
    match socket.fill_buf().await.map(<[u8]>::is_empty) {
        Ok(true) => io::ErrorKind::UnexpectedEof.into(),
        Ok(false) => std::future::pending().await,
        Err(error) => error,
    }
}
