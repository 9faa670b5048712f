//! The services of each port.

use std::sync::Arc;

use axum::extract::{Request as HttpRequest, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use millrace_access::Principal;
use millrace_cluster::headers;
use millrace_front::Recognition;
use millrace_grpc::{
    ClientPort, Front, GRPC_MESSAGE_BYTES_MAX, Ports, client_routes, common, server, status,
};
use millrace_node::Broker;
use millrace_proto::membership::v1::membership_server::MembershipServer;
use millrace_proto::v1::access_server::AccessServer;
use millrace_proto::v1::backups_server::BackupsServer;
use millrace_proto::v1::certificates_server::CertificatesServer;
use millrace_proto::v1::cluster_server::ClusterServer;
use millrace_proto::v1::links_server::LinksServer;
use millrace_proto::v1::policies_server::PoliciesServer;
use millrace_types::{ErrorCode, Refusal};
use tonic::Request;
use tonic::service::interceptor::InterceptedService;
use tonic::service::{Interceptor, Routes};
use tonic::transport::server::{Router, TcpConnectInfo};
use tonic_health::pb::health_server::{Health, HealthServer};
use tower::ServiceExt as _;
use tower::util::MapRequestLayer;

use crate::access_keys::AccessKeyStore;
use crate::backups::BackupsService;
use crate::certificates::CertificatesService;
use crate::connections::TokenOrigin;
use crate::control;
use crate::control_audit::{self, ControlAudit};
use crate::deciding::DecidingService;
use crate::founding::alone::AloneService;
use crate::founding::asking::Asking;
use crate::founding::seat::Seat;
use crate::founding::service as founding;
use crate::links::LinksService;
use crate::mesh::Mesh;
use crate::peer_calls::PeerCalls;
use crate::start_error::StartError;
use crate::token::Guard;

/// Upper bound for messages of the `Membership` service. The addresses of all nodes fit many times.
const MEMBERSHIP_BYTES_MAX: usize = 256 << 10;
/// Clients try again after this time, because nodes usually enter a cluster within seconds.
const WAITING_RETRY_MS: u64 = 1_000;

/// The client port: messages, descriptions of queues and topics, health and reflection.
pub(crate) fn clients(
    front: &Front,
    health: HealthServer<impl Health>,
    ports: Ports,
) -> Result<ClientPort, StartError> {
    let reflection = tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(millrace_proto::DESCRIPTOR_SET)
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
        .build_v1()
        .map_err(|error| StartError::Internal(format!("bad descriptors: {error}")))?;
    let routes = client_routes(front)
        .add_service(health)
        .add_service(reflection);
    Ok(ClientPort {
        routes: common(routes, ports, front),
        tasks: front.cluster.tasks().clone(),
    })
}

/// The peer port: communication between nodes, the `Membership` service, and forwarded calls.
/// Callers need the token.
pub(crate) fn peers(mesh: &Mesh, seat: &Seat, guard: &Arc<Guard>, calls: &PeerCalls) -> Router {
    let mut routes = Routes::new(millrace_peers::limited(mesh.clone()));
    routes = routes.add_service(membership(seat, guard));
    let (calls, guard) = (calls.clone(), Arc::clone(guard));
    let router = routes.axum_router_mut();
    *router = std::mem::take(router)
        .fallback(move |request| calls.answer(request))
        .layer(MapRequestLayer::new(move |request| {
            arrived(&guard, request)
        }));
    let timing = millrace_peers::Timing::default();
    millrace_peers::server(&timing).add_routes(routes)
}

/// Adds the address and the proven identity of its sender to a request.
fn arrived(guard: &Guard, mut request: HttpRequest) -> HttpRequest {
    if let Some(from) = request.extensions_mut().remove::<TokenOrigin>() {
        recognise(guard, &request, &from.recognition);
        let extensions = request.extensions_mut();
        extensions.insert(from.tcp);
        if let Some(proof) = from.proof {
            extensions.insert(proof);
        }
    }
    request
}

/// Notes that a connection is not that of a stranger, if its request has the control token.
fn recognise(guard: &Guard, request: &HttpRequest, recognition: &Recognition) {
    let authorization = request.headers().get("authorization");
    let authorization = authorization.map(|value| value.as_bytes());
    if !recognition.is_given() && guard.check(authorization).is_ok() {
        recognition.give();
    }
}

/// Serves routes at the control port: adds the address of its sender to each request.
fn control_server(mut routes: Routes, guard: &Arc<Guard>) -> Router {
    let guard = Arc::clone(guard);
    let arrived = move |request| arrived(&guard, request);
    let router = routes.axum_router_mut();
    *router = std::mem::take(router).layer(MapRequestLayer::new(arrived));
    server().add_routes(routes)
}

/// The parts of the control port that are given credentials, and know the node's data directory.
pub(crate) struct Credentials {
    pub(crate) backups: BackupsService,
    pub(crate) certificates: CertificatesService,
    pub(crate) keys: AccessKeyStore,
    pub(crate) links: LinksService,
}

/// The control port: the topology of the cluster, decisions about rights, the node's certificate,
/// backups, and the `Membership` service. Callers need the token.
pub(crate) fn control(
    front: &Front,
    (broker, guard): (&Broker, &Arc<Guard>),
    (seat, credentials): (Option<&Seat>, Credentials),
    ports: Ports,
) -> Router {
    let service = control::ClusterService {
        broker: broker.clone(),
        stop: front.cluster.tasks().stop().clone(),
    };
    let service = ClusterServer::new(service).max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX);
    let deciding = AccessServer::new(DecidingService {
        access: front.cluster.access().clone(),
        keys: Arc::new(credentials.keys),
        stop: front.cluster.tasks().stop().clone(),
    });
    let policies = PoliciesServer::new(crate::policies::ResourcePolicies {
        cluster: front.cluster.clone(),
        broker: broker.clone(),
    });
    let certificates = CertificatesServer::new(credentials.certificates);
    let mut routes = Routes::new(guarded(service, guard))
        .add_service(guarded(deciding, guard))
        .add_service(guarded(policies, guard))
        .add_service(guarded(BackupsServer::new(credentials.backups), guard))
        .add_service(guarded(LinksServer::new(credentials.links), guard))
        .add_service(guarded(certificates, guard));
    routes = match seat {
        Some(seat) => routes.add_service(membership(seat, guard)),
        None => {
            let service = MembershipServer::new(AloneService(broker.clone()));
            routes.add_service(guarded(service, guard))
        }
    };
    let mut routes = common(routes, ports, front);
    let lists = Lists {
        services: common(client_routes(front), ports, front)
            .prepare()
            .into_axum_router(),
        guard: Arc::clone(guard),
    };
    let router = routes.axum_router_mut();
    *router = std::mem::take(router).layer(from_fn_with_state(lists, list));
    let audit = ControlAudit {
        access: front.cluster.access().clone(),
        guard: Arc::clone(guard),
    };
    *router = std::mem::take(router).layer(from_fn_with_state(audit, control_audit::record));
    control_server(routes, guard)
}

/// Paths of the calls that list queues, topics, groups and brokers with their figures.
const LISTS: [&str; 4] = [
    "/millrace.v1.Admin/List",
    "/millrace.v1.Groups/List",
    "/millrace.v1.Monitor/Overview",
    "/millrace.v1.Monitor/Brokers",
];

/// Paths of the calls by which `link discard` saves messages. Their caller may do everything, also
/// if the port needs no token.
const READS: [&str; 2] = [
    "/millrace.v1.Consumer/Peek",
    "/millrace.v1.StreamReader/Read",
];

/// The services of the client port, of which the control port has the lists.
#[derive(Clone)]
struct Lists {
    services: axum::Router,
    guard: Arc<Guard>,
}

/// Serves a list to the operator, which trusts the certificate of this port. All others
/// are told the right port.
async fn list(State(lists): State<Lists>, mut request: HttpRequest, next: Next) -> Response {
    let authorization = request.headers().get("authorization");
    let authorization = authorization.map(|value| value.as_bytes());
    let path = request.uri().path();
    let is_read = READS.contains(&path);
    let is_served = is_read || (LISTS.contains(&path) && lists.guard.has_token());
    if is_served && lists.guard.check(authorization).is_ok() {
        if is_read {
            let connection = request.extensions().get::<TcpConnectInfo>();
            let caller = headers::of_client(request.headers())
                .at(connection.and_then(TcpConnectInfo::remote_addr))
                .proven(Arc::new(Principal::control()));
            request.extensions_mut().insert(caller);
        }
        let Ok(response) = lists.services.oneshot(request).await;
        return response;
    }
    next.run(request).await
}

/// The `Membership` service, by which nodes form a cluster. Callers need the token.
pub(crate) fn membership(
    seat: &Seat,
    guard: &Arc<Guard>,
) -> InterceptedService<
    MembershipServer<founding::MembershipService>,
    impl Interceptor + Clone + use<>,
> {
    let service = MembershipServer::new(founding::MembershipService(
        seat.clone(),
        Asking::new(Arc::clone(guard)),
    ));
    guarded(
        service.max_decoding_message_size(MEMBERSHIP_BYTES_MAX),
        guard,
    )
}

/// The control or peer port of a node that belongs to no cluster yet. Callers need the token.
pub(crate) fn waiting_control(seat: &Seat, guard: &Arc<Guard>) -> Router {
    let routes = Routes::new(membership(seat, guard));
    control_server(otherwise_waiting(routes), guard)
}

/// The client port of a node that belongs to no cluster yet.
pub(crate) fn waiting_clients(health: HealthServer<impl Health>) -> Router {
    let routes = Routes::new(health);
    server().add_routes(otherwise_waiting(routes))
}

/// Refuses all other calls until the node belongs to a cluster.
fn otherwise_waiting(mut routes: Routes) -> Routes {
    let router = routes.axum_router_mut();
    let refuse = || async {
        let text = "the node does not belong to a cluster yet";
        let refusal = Refusal::new(ErrorCode::ShardUnavailable, text);
        status(refusal.retry_after_millis(WAITING_RETRY_MS)).into_http::<axum::body::Body>()
    };
    *router = std::mem::take(router).fallback(refuse);
    routes
}

fn guarded<S>(
    service: S,
    guard: &Arc<Guard>,
) -> InterceptedService<S, impl Interceptor + Clone + use<S>> {
    let guard = Arc::clone(guard);
    InterceptedService::new(service, move |request: Request<()>| {
        let authorization = request.metadata().get("authorization");
        let authorization = authorization.map(tonic::metadata::MetadataValue::as_encoded_bytes);
        guard.check(authorization).map_err(status)?;
        Ok(request)
    })
}
