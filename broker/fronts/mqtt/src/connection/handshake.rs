//! Opens a connection: reads CONNECT, logs the client in, finds its session, and replies.

use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use millrace_cluster::{
    ClientSession, ClientWill, ConnectClient, Farewell, Lapse, LiveOptions, Login, RetryPolicy,
    SessionStart, draining,
};
use millrace_front::{Connection, Link};
use millrace_types::{ErrorCode, MESSAGE_BYTES_MAX, Refusal};

use super::aliases::{ALIASES_MAX, OutboundAliases};
use super::client::Client;
use super::conversation::Conversation;
use super::count_refusal;
use super::deliveries::Deliveries;
use super::output::Dialect;
use super::replies::RECEIVE_MAX;
use super::requests::{check_topic, is_bridge_state};
use super::socket::Socket;
use super::window::Window;
use crate::codec::Malformed;
use crate::fault::{self, Fault};
use crate::message;
use crate::packet::{ConnAck, Connect, Diagnostics, Packet, Publish, ReasonCode, Version, Will};
use crate::server::Port;
use crate::websocket::Transport;

/// The broker's Maximum Packet Size.
pub(super) const PACKET_BYTES_MAX: u32 = MESSAGE_BYTES_MAX;
/// Upper bound for CONNECT. It has room for the largest will and the longest token.
const CONNECT_BYTES_MAX: usize = 128 << 10;
const CLIENT_ID_BYTES_MAX: usize = 255;
/// Clients of MQTT repeat nothing on one connection, so a call waits this long for a leader.
const LEADER_WAIT: RetryPolicy = RetryPolicy::up_to(Duration::from_secs(30)).at_least_once();

/// A client with its session.
pub(super) struct Welcome {
    pub(super) client: Arc<Client>,
    pub(super) session: ClientSession,
    pub(super) lapse: Lapse,
    pub(super) deliveries: Deliveries,
    /// False if CONNECT had no session expiry; DISCONNECT may then not set one.
    pub(super) has_expiry: bool,
    /// How the session ends when the broker stops.
    pub(super) at_drain: Farewell,
}

/// Returns `None` if the client was refused, or has left.
pub(super) async fn open(
    port: Arc<Port>,
    connection: Connection,
) -> io::Result<Option<Box<Conversation>>> {
    let greeting = async {
        let transport = Transport::accept(connection, &port.settings.mqtt.origins).await?;
        let mut socket = Socket::new(transport);
        let connect = first_packet(&mut socket).await;
        io::Result::Ok((socket, connect))
    };
    let (mut socket, connect) = tokio::select! {
        biased;
        greeted = greeting => greeted?,
        () = port.cluster.tasks().stop().draining() => return Ok(None),
    };
    let fault = match connect {
        Ok(Some(connect)) => match accept(&port, &mut socket, *connect).await {
            Ok(welcome) => return Ok(Some(Box::new(Conversation::new(socket, welcome)))),
            Err(fault) => Some(fault),
        },
        Ok(None) => None,
        Err(malformed) => {
            socket.link().closing(&malformed.text);
            let is_version = malformed.reason == ReasonCode::UnsupportedProtocolVersion;
            let version = (malformed.connect_version).filter(|it| *it == Version::V5 || is_version);
            socket.output.dialect.version = version.unwrap_or_default();
            version.map(|_| malformed.into())
        }
    };
    if let Some(fault) = fault {
        count_refusal(socket.link(), &fault);
        let Fault { reason, text, .. } = fault;
        socket.link().closing(&text);
        socket.output.reply(Packet::ConnAck(Box::new(ConnAck {
            reason,
            diagnostics: Diagnostics::text(text),
            ..ConnAck::default()
        })));
    }
    socket.close().await;
    Ok(None)
}

/// `None` if it is no CONNECT. The listener bounds the time that this takes.
async fn first_packet(socket: &mut Socket) -> Result<Option<Box<Connect>>, Malformed> {
    while poll_fn(|it| socket.poll_readable(it)).await.is_ok() {
        match socket.packet(CONNECT_BYTES_MAX)? {
            Some((Packet::Connect(connect), _)) => return Ok(Some(connect)),
            Some(_) => {
                socket.link().closing(&"the first packet is no CONNECT");
                break;
            }
            None => {}
        }
    }
    Ok(None)
}

async fn accept(port: &Port, socket: &mut Socket, connect: Connect) -> Result<Welcome, Fault> {
    let link = socket.link().clone();
    link.greeted();
    link.count_request();
    if !connect.client_id.is_empty() {
        link.name_client(connect.client_id.as_bytes());
    }
    socket.output.dialect = Dialect {
        version: connect.version,
        packet_bytes_max: connect
            .packet_bytes_max
            .map_or(usize::MAX, |it| it as usize),
        takes_problems: connect.wants_problem_information != Some(false),
    };
    check(&connect)?;
    let (asked, is_unnamed) = (expiry(&connect), connect.client_id.is_empty());
    socket.keep_alive(connect.keep_alive_s);
    // A new socket is read before the runtime has asked for its events, so an end that has arrived
    // with the CONNECT may not be known yet. A yield lets the runtime ask.
    tokio::task::yield_now().await;
    let joined = tokio::select! {
        biased;
        // A client that has given up on a stalled broker may be connected elsewhere by now. Its
        // old CONNECT would end that connection, and could discard the session.
        () = socket.abandoned() => {
            let text = "the client has closed the connection before CONNACK";
            return Err(Fault::new(ReasonCode::UnspecifiedError, text).uncounted());
        }
        joined = join(port, link, connect) => joined,
    };
    let welcome = joined.map_err(fault::of_connect)?;
    socket.release_read_bytes();
    let granted = welcome.session.expiry();
    let granted_s = granted.as_secs().try_into().unwrap_or(u32::MAX);
    let connack = ConnAck {
        session_present: welcome.session.is_resumed(),
        session_expiry_s: (granted != asked).then_some(granted_s),
        receive_max: Some(RECEIVE_MAX),
        packet_bytes_max: Some(PACKET_BYTES_MAX),
        topic_alias_max: Some(ALIASES_MAX),
        assigned_client_id: is_unnamed.then(|| welcome.client.id.clone()),
        ..ConnAck::default()
    };
    if !socket.output.reply(Packet::ConnAck(Box::new(connack))) {
        let text = "CONNACK is larger than the client's Maximum Packet Size";
        return Err(Fault::new(ReasonCode::PacketTooLarge, text));
    }
    Ok(welcome)
}

fn check(connect: &Connect) -> Result<(), Fault> {
    if connect.authentication.is_some() {
        let text = "there is no enhanced authentication; send a password or a certificate";
        return Err(Fault::new(ReasonCode::BadAuthenticationMethod, text));
    }
    let may_be_unnamed = match connect.version {
        Version::V31 => false,
        Version::V311 => connect.clean_start,
        Version::V5 => true,
    };
    let bytes = connect.client_id.len();
    if bytes > CLIENT_ID_BYTES_MAX || bytes == 0 && !may_be_unnamed {
        let text = format!("the client id has {bytes} bytes; want 1 to {CLIENT_ID_BYTES_MAX}");
        return Err(Fault::new(ReasonCode::ClientIdentifierNotValid, text));
    }
    Ok(())
}

/// The session expiry that the client asks for.
fn expiry(connect: &Connect) -> Duration {
    let seconds = match connect.version {
        Version::V5 => connect.session_expiry_s.unwrap_or(0),
        Version::V31 | Version::V311 if connect.clean_start => 0,
        Version::V31 | Version::V311 => u32::MAX,
    };
    Duration::from_secs(seconds.into())
}

async fn join(port: &Port, link: Link, connect: Connect) -> Result<Welcome, Refusal> {
    let (cluster, settings) = (&port.cluster, &port.settings);
    if cluster.tasks().stop().is_draining() {
        return Err(draining());
    }
    let login = Login {
        name: connect.user.as_deref().unwrap_or_default(),
        password: connect.password.as_deref().unwrap_or_default(),
        certificate: link.certificate().cloned(),
    };
    let logged_in = cluster.login(link.caller(), login).await?;
    let caller = logged_in.caller.awaiting_leader(LEADER_WAIT);
    let own = logged_in.principal.as_ref().and_then(|it| it.namespace());
    let (namespace, name) = (own.unwrap_or(&settings.namespace), &settings.mqtt.topic);
    let exchange = cluster.live_exchange(&caller, namespace, name.as_deref());
    let exchange = exchange.await?;
    let (expiry, random) = (expiry(&connect), random()?);
    let at_drain = at_drain(&connect);
    let id = match connect.client_id {
        id if id.is_empty() => format!("auto{:024x}", u128::from_be_bytes(random) >> 32),
        id => id,
    };
    link.name_client(id.as_bytes());
    let client = Arc::new(Client {
        cluster: cluster.clone(),
        caller,
        link,
        exchange,
        id,
        is_bridge: connect.is_bridge,
        takes_any_topic: false.into(),
        waits_for_quota: false.into(),
    });
    let window = Window::new(connect.receive_max, connect.keep_alive_s);
    let request = ConnectClient {
        exchange: client.exchange.clone(),
        client_id: client.id.clone(),
        start: match connect.clean_start {
            true => SessionStart::Clean,
            false => SessionStart::Resume,
        },
        expiry,
        will: match connect.will {
            Some(will) => checked_will(&client, will).await?,
            None => None,
        },
        receive_max: window.max(),
        limits: settings.mqtt.sessions,
    };
    let session = cluster.connect_client(&client.caller, request).await?;
    let aliases = OutboundAliases::new(connect.topic_alias_max.unwrap_or(0));
    let seed = u16::from_be_bytes([random[14], random[15]]);
    Ok(Welcome {
        client,
        session,
        lapse: logged_in.lapse,
        deliveries: Deliveries::new(window, aliases, seed),
        has_expiry: !expiry.is_zero(),
        at_drain,
    })
}

/// A client that never returns under its id cannot cancel its will, which would then follow its
/// next messages. A retained will waits nevertheless, because a new value can replace it.
fn at_drain(connect: &Connect) -> Farewell {
    let is_new_each_time = connect.client_id.is_empty() && expiry(connect).is_zero();
    match connect.will.as_ref().is_some_and(|it| !it.retain) && is_new_each_time {
        true => Farewell::WithWill,
        false => Farewell::Drain,
    }
}

/// `None` for a will that is dropped.
async fn checked_will(client: &Client, will: Will) -> Result<Option<ClientWill>, Refusal> {
    check_topic(&will.topic)?;
    let is_notification = is_bridge_state(&will.topic);
    let (qos, retain, sender) = (will.qos, will.retain, Some(client.id.clone()));
    let publish = Publish {
        qos,
        retain,
        properties: will.properties,
        ..Publish::new(will.topic, will.payload)
    };
    let (cluster, exchange) = (&client.cluster, &client.exchange);
    let message = message::native(publish, exchange);
    let options = LiveOptions {
        qos,
        retain,
        sender,
    };
    let checked = cluster.prepare_live(&client.caller, exchange, message, options);
    let delay = Duration::from_secs(will.delay_s.unwrap_or(0).into());
    match checked.await {
        Err(refusal) if is_notification && fault::is_denied(&refusal) => Ok(None),
        checked => checked.map(|message| Some(ClientWill { message, delay })),
    }
}

fn random() -> Result<[u8; 16], Refusal> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(|error| {
        let text = format!("the system gives no random numbers: {error}");
        Refusal::new(ErrorCode::Internal, text)
    })?;
    Ok(bytes)
}
