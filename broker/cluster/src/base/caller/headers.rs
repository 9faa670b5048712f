//! Headers that carry the caller of a `millrace.v1` call, from a client to a node and between
//! nodes.
//!
//! Nodes of an earlier feature level forward calls to the client port, with the client's own
//! `authorization` header. At the peer port, that header has the cluster's token. There, the
//! forwarding node confirms the client's identity with [`PRINCIPAL`], [`GROUP`] and [`DECIDED`],
//! or, if it does not know the client, forwards the client's credentials as [`CALLER`]. Only the
//! peer port reads these headers.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use millrace_access::{Mode, Principal, Proof};
use tonic::Request;
use tonic::codegen::http::{HeaderMap, HeaderValue};
use tonic::metadata::{Ascii, MetadataValue};

use super::{Caller, ClientOrigin, HOPS_MAX, SCHEME, Secret, Trace, time_left};

/// How often nodes have forwarded the call.
pub const HOPS: &str = "millrace-hops";
/// The `authorization` header of the client whose call another node forwards.
pub const CALLER: &str = "millrace-caller-authorization";
/// Name of the user whose identity the forwarding node confirms.
pub const PRINCIPAL: &str = "millrace-principal";
/// A group of this user. There can be several.
const GROUP: &str = "millrace-group";
/// The home namespace of this user, for whose memory the call counts.
const HOME: &str = "millrace-home";
/// The mode in which the other node has decided about the call.
const DECIDED: &str = "millrace-decided";
/// Protocol, address and name of a consumer's connection, with spaces between them.
const ORIGIN: &str = "millrace-origin";
const AUTHORIZATION: &str = "authorization";
const TRACE_PARENT: &str = "traceparent";
const TRACE_STATE: &str = "tracestate";

/// Reads the caller of a call that arrived at the client port.
#[must_use]
pub fn of_client(headers: &HeaderMap) -> Caller {
    let caller = read(headers, AUTHORIZATION);
    let login = basic_login(headers);
    match login.as_deref().and_then(|it| it.split_once(':')) {
        Some((name, password)) => caller.with_password(name, password.as_bytes()),
        None => caller,
    }
}

/// `NAME:PASSWORD` in an `authorization` header with the scheme `Basic`.
fn basic_login(headers: &HeaderMap) -> Option<String> {
    let encoded = headers
        .get(AUTHORIZATION)?
        .as_bytes()
        .strip_prefix(b"Basic ")?;
    String::from_utf8(STANDARD.decode(encoded).ok()?).ok()
}

/// Reads the caller of a call that arrived at the peer port, whose sender has shown the cluster's
/// token. If no node has forwarded the call, its sender is the caller, and may do everything.
#[must_use]
pub fn of_peer(headers: &HeaderMap) -> Caller {
    let caller = Caller {
        of_node: true,
        origin: origin(headers),
        ..read(headers, CALLER)
    };
    if !caller.is_passed_on() {
        return caller.proven(Arc::new(Principal::control()));
    }
    let Some(principal) = vouched_for(headers) else {
        return caller;
    };
    match headers.get(DECIDED).map(|mode| mode.as_bytes()) {
        Some(b"Enforce") => caller.decided(principal, Mode::Enforce),
        Some(b"Audit") => caller.decided(principal, Mode::Audit),
        _ => caller.proven(principal),
    }
}

/// The token in the `authorization` header.
pub(crate) fn token(headers: &HeaderMap) -> Option<&[u8]> {
    headers.get(AUTHORIZATION)?.as_bytes().strip_prefix(SCHEME)
}

fn origin(headers: &HeaderMap) -> Option<Arc<ClientOrigin>> {
    let text = std::str::from_utf8(headers.get(ORIGIN)?.as_bytes()).ok()?;
    let mut parts = text.splitn(3, ' ');
    Some(Arc::new(ClientOrigin {
        protocol: parts.next()?.to_owned(),
        address: parts.next()?.parse().ok()?,
        name: parts.next().unwrap_or_default().to_owned(),
    }))
}

/// A name keeps only the characters that every header can carry.
fn origin_header(origin: &ClientOrigin) -> Option<MetadataValue<Ascii>> {
    let name = origin.name.replace(|it: char| !it.is_ascii_graphic(), " ");
    let text = format!("{} {} {name}", origin.protocol, origin.address);
    text.trim_end().parse().ok()
}

fn vouched_for(headers: &HeaderMap) -> Option<Arc<Principal>> {
    let text = |value: &HeaderValue| String::from_utf8(value.as_bytes().to_vec()).ok();
    let user = text(headers.get(PRINCIPAL)?)?;
    let groups = headers.get_all(GROUP).iter().map(text);
    let groups = groups.collect::<Option<_>>()?;
    Some(Arc::new(Principal {
        home: headers.get(HOME).and_then(text).map(Arc::from),
        ..Principal::new(user, groups, Proof::Node)
    }))
}

/// The headers by which a node confirms the identity of a caller. `None` if the caller is not
/// known, or has a name that no header can carry.
fn vouch(caller: &Caller) -> Option<Vec<(&'static str, MetadataValue<Ascii>)>> {
    let value = |text: &str| MetadataValue::try_from(text.as_bytes()).ok();
    let principal = caller.principal.as_ref()?;
    let subject = &principal.subject;
    let mut headers = vec![(PRINCIPAL, value(&subject.user)?)];
    for group in &subject.groups {
        headers.push((GROUP, value(group)?));
    }
    if let Some(home) = &principal.home {
        headers.push((HOME, value(home)?));
    }
    match caller.decided {
        Some(Mode::Enforce) => headers.push((DECIDED, MetadataValue::from_static("Enforce"))),
        Some(Mode::Audit) => headers.push((DECIDED, MetadataValue::from_static("Audit"))),
        Some(Mode::Open) | None => {}
    }
    Some(headers)
}

fn read(headers: &HeaderMap, authorization: &str) -> Caller {
    let value = |name| {
        let value = headers.get(name)?;
        Some(Bytes::copy_from_slice(value.as_bytes()))
    };
    let hops = headers.get(HOPS).and_then(|hops| hops.to_str().ok());
    let caller = Caller {
        authorization: value(authorization).map(Secret),
        name: None,
        certificate: None,
        principal: None,
        decided: None,
        client: None,
        connection: None,
        origin: None,
        action: None,
        trace: Trace {
            parent: value(TRACE_PARENT),
            state: value(TRACE_STATE),
        },
        until: None,
        retry_policy: None,
        owner: None,
        memory: None,
        // A call with an unreadable number of hops is not forwarded again.
        hops: hops.map_or(0, |hops| hops.parse().unwrap_or(HOPS_MAX)),
        of_node: false,
    };
    match time_left(headers) {
        Some(left) => caller.within(left),
        None => caller,
    }
}

/// The `authorization` header that a node sends to the peer port of another node.
pub(crate) type Token = MetadataValue<Ascii>;

/// The port of another node to which calls are forwarded, and the credentials for it.
#[derive(Clone, Debug)]
pub(crate) enum Door {
    /// The client port.
    Clients,
    /// The peer port, with the cluster's token if there is one.
    Peers(Option<Token>),
}

/// Builds the request that forwards a call: with one hop more and with the time that is left.
pub(crate) fn request<T>(caller: &Caller, door: &Door, message: T) -> Request<T> {
    let mut request = Request::new(message);
    if let Some(left) = caller.left() {
        request.set_timeout(left);
    }
    let metadata = request.metadata_mut();
    metadata.insert(HOPS, MetadataValue::from(u16::from(caller.hops) + 1));
    let mut vouched = None;
    let authorization = match door {
        Door::Clients => AUTHORIZATION,
        Door::Peers(token) => {
            if let Some(token) = token {
                metadata.insert(AUTHORIZATION, token.clone());
            }
            if let Some(value) = caller.origin.as_deref().and_then(origin_header) {
                metadata.insert(ORIGIN, value);
            }
            vouched = vouch(caller);
            CALLER
        }
    };
    let shown = caller.authorization.as_ref().map(|Secret(shown)| shown);
    // If this node confirms the client's identity, it does not forward the client's credentials.
    let shown = shown.filter(|_| vouched.is_none());
    for (name, value) in vouched.into_iter().flatten() {
        metadata.append(name, value);
    }
    for (name, value) in [
        (authorization, shown),
        (TRACE_PARENT, caller.trace.parent.as_ref()),
        (TRACE_STATE, caller.trace.state.as_ref()),
    ] {
        let value = value.and_then(|value| MetadataValue::try_from(value.clone()).ok());
        if let Some(value) = value {
            metadata.insert(name, value);
        }
    }
    request
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn headers(headers: &[(&'static str, &'static str)]) -> HeaderMap {
        let parsed = headers.iter();
        let parsed = parsed.map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()));
        parsed.collect()
    }

    #[test]
    fn a_call_goes_on_with_its_caller_its_time_and_one_hop_more() {
        let first = of_client(&headers(&[
            ("authorization", "Bearer x"),
            ("grpc-timeout", "5S"),
            ("traceparent", "00-1-2-01"),
            ("cookie", "none of theirs"),
        ]));
        assert!(first.may_go_on() && !first.is_passed_on());
        let passed_on = request(&first, &Door::Clients, ());
        let headers = passed_on.metadata().as_ref();
        assert_eq!(headers["authorization"], "Bearer x");
        assert_eq!(headers["traceparent"], "00-1-2-01");
        assert!(!headers.contains_key("cookie"));
        let second = of_client(headers);
        assert!(second.left().unwrap() <= Duration::from_secs(5));
        assert!(second.may_go_on() && second.is_passed_on());
        let third = of_client(request(&second, &Door::Clients, ()).metadata().as_ref());
        assert!(!third.may_go_on());
    }

    #[test]
    fn at_the_peer_port_the_node_shows_its_token_and_the_client_goes_beside_it() {
        let client = of_client(&headers(&[("authorization", "Bearer client")]));
        let door = Door::Peers(Some("Bearer cluster".parse().unwrap()));
        let passed_on = request(&client, &door, ());
        let passed_on = passed_on.metadata().as_ref();
        assert_eq!(passed_on["authorization"], "Bearer cluster");
        let shown = |caller: Caller| caller.authorization.map(|Secret(shown)| shown);
        assert_eq!(shown(of_peer(passed_on)).unwrap(), "Bearer client");
        // A client cannot forward credentials of others: the client port ignores this header.
        let liar = headers(&[(CALLER, "Bearer somebody else")]);
        assert_eq!(shown(of_client(&liar)), None);
    }

    #[test]
    fn a_node_vouches_for_a_known_client_at_the_peer_port_only() {
        let groups = vec!["a".to_owned(), "b".to_owned()];
        let ann = Arc::new(Principal {
            home: Some("shop".into()),
            ..Principal::new("ann", groups, Proof::UserToken)
        });
        let client = of_client(&headers(&[("authorization", "Bearer client")]));
        let client = client.decided(Arc::clone(&ann), Mode::Enforce);
        let passed_on = request(&client, &Door::Peers(None), ());
        let passed_on = passed_on.metadata().as_ref();
        assert!(!passed_on.contains_key(CALLER), "the token went on");

        let believed = of_peer(passed_on);
        assert_eq!(believed.principal().unwrap().subject, ann.subject);
        assert_eq!(believed.principal().unwrap().namespace(), Some("shop"));
        assert!(believed.is_vouched_for() && believed.was_decided(Mode::Enforce));
        let liar = of_client(passed_on);
        assert!(believed.is_of_node() && !liar.is_of_node());
        assert!(liar.principal().is_none() && !liar.was_decided(Mode::Audit));
        // The client port of an earlier version gets the client's token, and no headers that
        // confirm an identity.
        let old = request(&client, &Door::Clients, ());
        assert_eq!(old.metadata().as_ref()["authorization"], "Bearer client");
        assert!(!old.metadata().as_ref().contains_key(PRINCIPAL));
    }

    #[test]
    fn a_client_that_is_known_by_its_certificate_goes_on_by_name() {
        let ann = Arc::new(Principal::new("tls:ann", Vec::new(), Proof::Certificate));
        let client = of_client(&HeaderMap::new()).decided(ann, Mode::Audit);
        let passed_on = request(&client, &Door::Peers(None), ());
        let believed = of_peer(passed_on.metadata().as_ref());
        assert_eq!(believed.principal().unwrap().user(), "tls:ann");
        assert!(believed.was_decided(Mode::Audit) && !believed.was_decided(Mode::Enforce));
    }

    #[test]
    fn a_holder_of_the_clusters_token_is_the_caller_of_its_own_calls() {
        let control = of_peer(&headers(&[("authorization", "Bearer cluster")]));
        assert!(control.principal().unwrap().is_control());
        let of_nobody = of_peer(&headers(&[(HOPS, "1")]));
        assert!(of_nobody.principal().is_none());
    }

    #[test]
    fn only_the_peer_port_learns_how_a_consumer_is_connected() {
        for (given, shown) in [("", ""), ("billing é 7", "billing   7")] {
            let origin = |name: &str| ClientOrigin {
                protocol: "amqp".into(),
                address: "[::1]:40000".parse().unwrap(),
                name: name.into(),
            };
            let client = Caller::anyone().coming_from(Some(Arc::new(origin(given))));
            let passed_on = request(&client, &Door::Peers(None), ());
            let passed_on = passed_on.metadata().as_ref();
            assert_eq!(of_peer(passed_on).origin.as_deref(), Some(&origin(shown)));
            assert_eq!(of_client(passed_on).origin, None);
        }
    }

    #[test]
    fn a_hop_count_that_cannot_be_read_ends_the_journey() {
        assert!(!of_client(&headers(&[(HOPS, "many")])).may_go_on());
    }

    #[test]
    fn what_a_client_shows_is_not_printed() {
        let caller = Caller::anyone().showing(Bytes::from_static(b"Bearer secret"));
        assert!(!format!("{caller:?}").contains("secret"));
    }
}
