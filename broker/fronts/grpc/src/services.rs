//! The gRPC services for clients, and what they have in common.

mod admin;
mod answers;
mod client_sessions;
mod committer;
mod consumer;
mod credit;
mod groups;
mod link_source;
mod live;
mod messages;
mod monitor;
mod operations;
mod outbox;
mod policies;
mod publisher;
mod queue_streams;
mod queues;
pub(crate) mod rare;
mod routing;
pub(crate) mod scaler;
pub(crate) mod serve;
mod shared_stream;
mod stream;
mod transactions;

use std::convert::Infallible;
use std::time::Duration;

use axum::extract::Request as HttpRequest;
use axum::middleware::{Next, from_fn};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use millrace_cluster::{Caller, Cluster, Kind, Stop, draining, headers, refusal_in};
use millrace_front::{Link, Meter, Services};
use millrace_proto::encoded::answers_server::AnswersServer;
use millrace_proto::encoded::consumer_server::ConsumerServer;
use millrace_proto::v1::admin_server::AdminServer;
use millrace_proto::v1::client_sessions_server::ClientSessionsServer;
use millrace_proto::v1::committer_server::CommitterServer;
use millrace_proto::v1::groups_server::GroupsServer;
use millrace_proto::v1::link_source_server::LinkSourceServer;
use millrace_proto::v1::live_server::LiveServer;
use millrace_proto::v1::messages_server::MessagesServer;
use millrace_proto::v1::monitor_server::MonitorServer;
use millrace_proto::v1::policies_server::PoliciesServer;
use millrace_proto::v1::publisher_server::PublisherServer;
use millrace_proto::v1::queues_server::QueuesServer;
use millrace_proto::v1::routing_server::RoutingServer;
use millrace_proto::v1::transactions_server::TransactionsServer;
use millrace_types::{ErrorCode, Refusal};
use tokio::time::{Instant, sleep_until};
use tonic::service::Routes;
use tonic::{Code, Request, Status};

use crate::calls::{Ports, common};
use crate::refusals::RefusalCounter;
use crate::status::status;
use crate::traffic::Traffic;
use crate::transport::{GRPC_MESSAGE_BYTES_MAX, Spawner};

/// Everything that the services need. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Front {
    /// Executes the calls.
    pub cluster: Cluster,
    /// Limits the memory of requests and answers.
    pub(crate) traffic: Traffic,
    /// Counts refusals.
    pub(crate) refusals: RefusalCounter,
    /// Counts the messages of this node's own clients.
    pub(crate) meter: Meter,
    lender: stream::lender::Lender,
}

/// Builds the services of the client port.
#[must_use]
pub fn client_routes(front: &Front) -> Routes {
    let publisher = PublisherServer::new(publisher::PublisherService(front.clone()));
    let consumer = ConsumerServer::new(consumer::ConsumerService(front.clone()));
    let committer = CommitterServer::new(committer::CommitterService(front.clone()));
    let live = LiveServer::new(live::LiveService(front.clone()));
    let sessions = client_sessions::ClientSessionsService(front.clone());
    let transactions = transactions::TransactionsService(front.clone());
    let routes = Routes::new(publisher.max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX))
        .add_service(committer.max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX))
        .add_service(consumer.max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX))
        .add_service(AnswersServer::new(answers::AnswersService(front.clone())))
        .add_service(AdminServer::new(admin::AdminService(front.clone())))
        .add_service(ClientSessionsServer::new(sessions))
        .add_service(live.max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX))
        .add_service(GroupsServer::new(groups::GroupsService(front.clone())))
        .add_service(MessagesServer::new(messages::MessagesService(
            front.clone(),
        )))
        .add_service(TransactionsServer::new(transactions))
        .add_service(LinkSourceServer::new(link_source::LinkSourceService(
            front.clone(),
        )))
        .add_service(MonitorServer::new(monitor::MonitorService(front.clone())))
        .add_service(PoliciesServer::new(policies::PoliciesService(
            front.clone(),
        )))
        .add_service(QueuesServer::new(queues::QueuesService(front.clone())))
        .add_service(RoutingServer::new(routing::RoutingService(front.clone())));
    let routes = stream::add(routes, front);
    scaler::add(queue_streams::add(routes, front), front)
}

/// Builds the same services for calls that other nodes forward. These routes trust the forwarded
/// credentials of clients, so they must only be reachable with the cluster's token.
#[must_use]
pub fn peer_routes(front: &Front, ports: Ports) -> Routes {
    let routes = operations::add(client_routes(front), &front.cluster);
    let mut routes = common(routes, ports, front);
    let believed = |mut request: HttpRequest, next: Next| async move {
        let caller = headers::of_peer(request.headers());
        request.extensions_mut().insert(caller);
        next.run(request).await
    };
    let router = routes.axum_router_mut();
    *router = std::mem::take(router).layer(from_fn(believed));
    shared_stream::add(routes, front)
}

/// Reads the caller of a request.
fn caller<T>(request: &Request<T>) -> Caller {
    let passed_on = request.extensions().get::<Caller>();
    let client = || {
        let caller = headers::of_client(request.metadata().as_ref());
        match request.extensions().get::<Link>() {
            Some(link) => on_link(caller, link),
            None => caller.at(request.remote_addr()),
        }
    };
    let caller = passed_on.cloned().unwrap_or_else(client);
    caller.charged_to(request.extensions().get())
}

/// Adds the address and the certificate of its connection to a caller.
pub(crate) fn on_link(caller: Caller, link: &Link) -> Caller {
    link.carrying(caller.certified(link.certificate().cloned()))
}

impl Front {
    /// Creates the one front of a node, for all ports that speak gRPC.
    #[must_use]
    pub fn new(services: &Services) -> Self {
        Self {
            cluster: services.cluster.clone(),
            traffic: Traffic::new(services),
            refusals: RefusalCounter(services.counters.refusals("grpc")),
            meter: services.counters.meter("grpc"),
            lender: stream::lender::Lender::new(&services.budget),
        }
    }

    /// Refuses new work once the drain has started.
    fn admit(&self) -> Result<(), Status> {
        if self.stop().is_draining() {
            return Err(status(draining()));
        }
        Ok(())
    }

    /// Runs the work of a stream: in the task of its connection if there is one, else in its own.
    fn run_stream(
        &self,
        connection: Option<Spawner>,
        name: &'static str,
        work: BoxFuture<'static, ()>,
    ) {
        let (tasks, work) = (self.cluster.tasks(), work.map(Ok::<(), Infallible>));
        match connection {
            Some(connection) => connection.spawn(tasks.supervise(Kind::Stream, name, work)),
            None => tasks.spawn(Kind::Stream, name, work),
        }
    }

    fn stop(&self) -> &Stop {
        self.cluster.tasks().stop()
    }
}

/// While a node drains, a client without running work gets this time to disconnect. Then its stream
/// is ended, so that idle clients do not delay the stop.
const LEAVE_WITHIN: Duration = Duration::from_secs(1);

/// Resolves [`LEAVE_WITHIN`] after the client was told of the drain; never if it was not told.
/// Cancel-safe.
async fn has_had_time(told: Option<Instant>) {
    match told {
        Some(told) => sleep_until(told + LEAVE_WITHIN).await,
        None => std::future::pending().await,
    }
}

/// The refusal of a frame that could not be decoded. It was not applied.
fn unreadable(status: &Status) -> Refusal {
    // Frames that exceed the memory limits (`traffic`) are refused before they are decoded.
    if let Some(refusal) = refusal_in(status) {
        return refusal;
    }
    let code = match status.code() {
        // The transport reports frames above its limit by these codes.
        Code::OutOfRange | Code::ResourceExhausted => ErrorCode::MessageTooLarge,
        _ => ErrorCode::InvalidArgument,
    };
    Refusal::new(
        code,
        format!("the frame cannot be read: {}", status.message()),
    )
}
