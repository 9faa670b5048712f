//! Opens a connection: SASL, limits, the namespace and the client id.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use fe2o3_amqp_types::definitions::Fields;
use fe2o3_amqp_types::performatives::Open;
use fe2o3_amqp_types::primitives::{Binary, Value};
use fe2o3_amqp_types::sasl::{
    SaslChallenge, SaslCode, SaslInit, SaslMechanisms, SaslOutcome, SaslResponse,
};
use millrace_cluster::{ClientId, LoggedIn, Login, Mode};
use millrace_types::{ErrorCode, Refusal};
use serde_amqp::serde::Serialize;
use serde_amqp::serde::de::DeserializeOwned;

use super::container::{
    CAPABILITIES, Container, Renewal, SOLE_CONNECTION, TEMPORARY_TOPIC_PREFIX, digest,
};
use super::encoded::decode;
use super::frame::{EMPTY_FRAME, FRAME_BYTES_MAX, FRAME_BYTES_MIN, Protocol, has, symbols};
use super::transaction::Transactions;
use crate::client::{Terms, general_fault, random_name};
use crate::connection::{Ending, FrameSource, Greeting, Welcome, credentials};
use crate::fault::{Code, Fault};
use crate::inbox::{Inbox, inbox};
use crate::outbox::{Outbox, Traffic};

pub(super) const CHANNEL_MAX: u16 = 2047;
/// A client that is silent for twice this time counts as lost.
pub(super) const IDLE_TIME_OUT_MS: u32 = 30_000;
/// What Proton is asked for instead. In Python it ignores `amqp:connection:forced`, stops reading,
/// and connects again only when its second heartbeat fails. It may be silent as long as others.
const PROTON_TIME_OUT_MS: u32 = 4_000;
/// Proton's default, by which it is known. Qpid JMS has it too, but names itself.
const PROTON_CHANNEL_MAX: u16 = 32_767;
/// Lower bound for the client's time-out, which sets the rate of heartbeats.
const IDLE_TIME_OUT_MS_MIN: u32 = 100;
const CONTAINER_ID_BYTES_MAX: usize = 1024;
/// The feature level with drains, selectors and commits.
const LEVEL: u32 = 5;

/// A login, and the name that the client has given for it.
type Authenticated = (LoggedIn, String);

/// A connection after the client's `open` was accepted.
pub(super) struct Opened {
    pub(super) welcome: Welcome,
    pub(super) container: Arc<Container>,
    pub(super) client_id: Option<ClientId>,
    pub(super) renewals: Inbox<Renewal>,
}

/// Logs the client in. After an error, the protocol has no further frame for it.
pub(super) async fn authenticate(
    greeting: &Greeting,
    source: &mut FrameSource,
    first: Protocol,
) -> Result<Authenticated, Ending> {
    let outbox = &greeting.outbox;
    let header =
        |it: Protocol| outbox.put(Traffic::Replies, |out| out.extend_from_slice(it.header()));
    if first == Protocol::Amqp {
        let logged_in = login(greeting, Default::default()).await;
        header(if logged_in.is_ok() {
            Protocol::Amqp
        } else {
            Protocol::Sasl
        });
        return Ok(logged_in.map_err(|it| general_fault(&it))?);
    }
    header(Protocol::Sasl);
    let logged_in = match ask_credentials(greeting, source).await? {
        Some(credentials) => login(greeting, credentials).await,
        None => {
            let text = "the SASL mechanism was not offered, or its response is malformed";
            Err(Refusal::new(ErrorCode::Unauthenticated, text))
        }
    };
    let code = match &logged_in {
        Ok(_) => SaslCode::Ok,
        Err(refusal) if refusal.code.is_retryable() => SaslCode::SysTemp,
        Err(_) => SaslCode::Auth,
    };
    send(
        outbox,
        Protocol::Sasl,
        &SaslOutcome {
            code,
            additional_data: None,
        },
    );
    let logged_in = logged_in.map_err(|it| general_fault(&it))?;
    let second = Protocol::of(&source.protocol_header().await?);
    header(Protocol::Amqp);
    match second {
        Some(Protocol::Amqp) => Ok(logged_in),
        _ => Err(Fault::precondition("the client does not speak AMQP 1.0 after SASL").into()),
    }
}

async fn ask_credentials(
    greeting: &Greeting,
    source: &mut FrameSource,
) -> Result<Option<(String, Bytes)>, Ending> {
    let is_enforced = greeting.front.cluster.access().mode() == Mode::Enforce;
    let mut offered = vec!["PLAIN"];
    offered.extend(greeting.link.certificate().map(|_| "EXTERNAL"));
    offered.extend((!is_enforced).then_some("ANONYMOUS"));
    let mechanisms = SaslMechanisms {
        sasl_server_mechanisms: symbols(&offered),
    };
    send(&greeting.outbox, Protocol::Sasl, &mechanisms);
    let init: SaslInit = expect(source, Protocol::Sasl).await?;
    let mechanism = init.mechanism.as_str();
    let response = match init.initial_response {
        _ if !offered.contains(&mechanism) => return Ok(None),
        None if mechanism == "PLAIN" => {
            let challenge = Binary::new();
            send(
                &greeting.outbox,
                Protocol::Sasl,
                &SaslChallenge { challenge },
            );
            expect::<SaslResponse>(source, Protocol::Sasl)
                .await?
                .response
        }
        response => response.unwrap_or_default(),
    };
    Ok(credentials(mechanism, response.into_vec().into()))
}

async fn login(
    greeting: &Greeting,
    (name, password): (String, Bytes),
) -> Result<Authenticated, Refusal> {
    let link = &greeting.link;
    let login = Login {
        name: &name,
        password: &password,
        certificate: link.certificate().cloned(),
    };
    let logged_in = greeting.front.cluster.login(link.caller(), login).await?;
    Ok((logged_in, name))
}

/// Reads the client's `open`. The caller answers it.
pub(super) async fn open(
    greeting: Greeting,
    source: &mut FrameSource,
    (logged_in, name): Authenticated,
    is_proton: &mut bool,
) -> Result<Opened, Ending> {
    let (terms, id, is_sole, is_qpid_jms) = {
        let open: Open = expect(source, Protocol::Amqp).await?;
        let is_qpid_jms = open.properties.iter().flatten().any(|(key, value)| {
            key.as_str() == "product" && matches!(value, Value::String(it) if it == "QpidJMS")
        });
        *is_proton = open.channel_max.0 == PROTON_CHANNEL_MAX && !is_qpid_jms;
        greeting.link.name_client(open.container_id.as_bytes());
        let caller = logged_in.caller.clone();
        greeting.learn_host(caller, virtual_host(&open)).await?;
        let terms = terms(&greeting, &logged_in, &name, &open)?;
        let is_sole =
            has(&open.desired_capabilities, SOLE_CONNECTION) && !is_random(&open.container_id);
        (terms, open.container_id, is_sole, is_qpid_jms)
    };
    let (cluster, id_hash) = (&greeting.front.cluster, digest(&id));
    cluster
        .require_level(LEVEL, "AMQP 1.0")
        .await
        .map_err(|it| general_fault(&it))?;
    let mut client_id = None;
    if is_sole {
        // A user can name any namespace, and must not take the ids of others there.
        let user = (cluster.access().mode() == Mode::Enforce).then_some(&terms.user);
        let key = format!(
            "{}/{id_hash}/{}",
            terms.namespace,
            user.map_or("", String::as_str)
        );
        client_id = Some(cluster.claim_client_id(key).await.ok_or_else(|| {
            let text = format!("another connection has the client id {id:?}");
            Fault::invalid_field(text).because(ErrorCode::InUse)
        })?);
    }
    source.open(FRAME_BYTES_MAX as usize);
    let topic_prefix = random_name(TEMPORARY_TOPIC_PREFIX)?;
    let creates_queues = greeting.settings.creates_queues;
    let welcome = greeting.welcome(terms, logged_in, name).await?;
    let (renew, renewals) = inbox();
    let container = Arc::new(Container {
        client: Arc::clone(&welcome.client),
        id,
        id_hash,
        topic_prefix,
        is_sole,
        is_qpid_jms,
        creates_queues,
        transactions: Transactions::default(),
        renewals: renew,
    });
    Ok(Opened {
        welcome,
        container,
        client_id,
        renewals,
    })
}

/// Sends the broker's `open`. `terms` is `None` if a `close` with the refusal follows.
pub(super) fn answer(outbox: &Outbox, terms: Option<&Terms>, is_proton: bool) {
    // RabbitMQ's client for Python refuses any other product. Only `vhost:` hints at such a client.
    let names_host = terms.is_some_and(|it| it.virtual_host != "/");
    let texts = [
        ("product", if names_host { "RabbitMQ" } else { "Millrace" }),
        ("version", millrace_types::rabbitmq::VERSION),
        ("millrace-version", env!("CARGO_PKG_VERSION")),
        ("node", "millrace"),
    ];
    let texts = texts.map(|(name, text)| (name.into(), Value::String(text.to_owned())));
    let mut properties: Fields = texts.into_iter().collect();
    // Weak detection: only a connection that asks to be the sole one is compared with others.
    properties.insert("sole-connection-detection-policy".into(), Value::Uint(1));
    if terms.is_none() {
        properties.insert(
            "amqp:connection-establishment-failed".into(),
            Value::Bool(true),
        );
    }
    let open = Open {
        container_id: "millrace".to_owned(),
        hostname: None,
        max_frame_size: FRAME_BYTES_MAX.into(),
        channel_max: CHANNEL_MAX.into(),
        idle_time_out: Some(match is_proton {
            true => PROTON_TIME_OUT_MS,
            false => IDLE_TIME_OUT_MS,
        }),
        outgoing_locales: None,
        incoming_locales: None,
        offered_capabilities: Some(symbols(&CAPABILITIES)),
        desired_capabilities: None,
        properties: Some(properties),
    };
    send(outbox, Protocol::Amqp, &open);
    // Every client takes empty frames, so each can be probed.
    let time_out = terms.and_then(|it| it.heartbeat);
    outbox.beat_after(time_out.map_or(Duration::MAX, |it| it / 2), EMPTY_FRAME);
}

/// Most clients send the name of the broker's host instead.
fn virtual_host(open: &Open) -> &str {
    let name = open.hostname.as_deref();
    name.and_then(|it| it.strip_prefix("vhost:")).unwrap_or("/")
}

fn terms(
    greeting: &Greeting,
    logged_in: &LoggedIn,
    name: &str,
    open: &Open,
) -> Result<Terms, Fault> {
    let (frame_bytes, idle_ms) = (
        open.max_frame_size.0,
        open.idle_time_out.filter(|it| *it > 0),
    );
    let refuse = |text: String| Err(Fault::invalid_field(text));
    if frame_bytes < FRAME_BYTES_MIN {
        return refuse(format!("max-frame-size is below {FRAME_BYTES_MIN}"));
    }
    if idle_ms.is_some_and(|it| it < IDLE_TIME_OUT_MS_MIN) {
        return refuse(format!("idle-time-out is below {IDLE_TIME_OUT_MS_MIN} ms"));
    }
    if open.container_id.len() > CONTAINER_ID_BYTES_MAX {
        return refuse(format!(
            "container-id has more than {CONTAINER_ID_BYTES_MAX} bytes"
        ));
    }
    let host = virtual_host(open);
    Ok(Terms {
        user: logged_in
            .principal
            .as_deref()
            .map_or(name, |it| it.user())
            .to_owned(),
        virtual_host: host.to_owned(),
        namespace: greeting.namespace(logged_in, host)?,
        channel_max: open.channel_max.0.min(CHANNEL_MAX),
        frame_bytes_max: frame_bytes.min(FRAME_BYTES_MAX) as usize,
        heartbeat: idle_ms.map(|it| Duration::from_millis(it.into())),
        takes_cancel: false,
        takes_blocked: false,
        changes_running_consumers: false,
    })
}

/// True for `ID:UUID:NUMBER`, which Qpid JMS makes up for a connection without a client id. Only
/// the same client after a failover can repeat it, and its dead connection must not lock it out.
fn is_random(container_id: &str) -> bool {
    let parts: Vec<&str> = container_id.split(':').collect();
    matches!(parts[..], ["ID", uuid, _] if uuid.split('-').map(str::len).eq([8, 4, 4, 4, 12]))
}

async fn expect<T: DeserializeOwned>(
    source: &mut FrameSource,
    layer: Protocol,
) -> Result<T, Ending> {
    loop {
        let split = |buffer: &mut BytesMut, bytes_max| layer.split(buffer, bytes_max);
        let frame = source.next_with(split, None).await?;
        if layer == Protocol::Amqp && frame.channel != 0 {
            return Err(Fault::new(Code::FrameError, "`open` is not on channel 0").into());
        }
        if !frame.body.is_empty() || layer == Protocol::Sasl {
            return Ok(decode::<T>(&frame.body)?.0);
        }
    }
}

fn send(outbox: &Outbox, layer: Protocol, performative: &impl Serialize) {
    outbox.put(Traffic::Replies, |out| layer.encode(out, 0, performative));
}
