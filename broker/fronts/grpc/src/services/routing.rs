//! The `Routing` service: leaders of the shards and addresses of the nodes, for clients that
//! connect to leaders directly. Both can change at any time.

use futures::future::join_all;
use millrace_cluster::argument::{self, invalid};
use millrace_cluster::{Caller, Cluster, Kind, Map};
use millrace_proto::v1;
use millrace_proto::v1::routing_server::Routing;
use millrace_types::{Refusal, Term};
use tonic::{Request, Response, Status};

use super::outbox::{Gone, Outbox, Replies, outbox};
use super::serve::serve;
use super::{Front, caller};
use crate::convert;
use crate::status::status;

/// Upper bound for the addresses of one `Locate`, because each needs a look-up.
const ADDRESSES_MAX: usize = 100;
/// Names a listener in a request of `Metadata`, and has its address in the reply. The list of nodes
/// cannot tell that, because it lacks a node that runs alone.
const LISTENER_HEADER: &str = "millrace-listener";

/// Implements `Routing`.
#[derive(Clone, Debug)]
pub(super) struct RoutingService(pub(super) Front);

serve! {
    impl Routing for RoutingService {
        type WatchMetadataStream = Replies<v1::RoutingState>;
        fn metadata(v1::RoutingRequest) -> v1::RoutingState;
        fn watch_metadata(v1::RoutingRequest) -> Replies<v1::RoutingState>;
        fn locate(v1::LocateRequest) -> v1::LocateResponse;
    }
}

impl RoutingService {
    async fn metadata(
        &self,
        request: Request<v1::RoutingRequest>,
    ) -> Result<Response<v1::RoutingState>, Status> {
        let (cluster, caller) = (&self.0.cluster, caller(&request));
        let mut reply = Response::new(state(cluster, &caller).await.map_err(status)?);
        let listener = request.metadata().get(LISTENER_HEADER);
        if let Some(listener) = listener.and_then(|it| it.to_str().ok()) {
            let nodes = cluster.node_directory(&caller, listener).await;
            let nodes = nodes.map_err(status)?;
            let own = nodes.own.and_then(|own| nodes.addresses.get(&own));
            let address = own.or_else(|| nodes.addresses.values().next());
            if let Some(address) = address.and_then(|it| it.parse().ok()) {
                reply.metadata_mut().insert(LISTENER_HEADER, address);
            }
        }
        Ok(reply)
    }

    async fn watch_metadata(
        &self,
        request: Request<v1::RoutingRequest>,
    ) -> Result<Response<Replies<v1::RoutingState>>, Status> {
        self.0.admit()?;
        let (outbox, replies) = outbox();
        let (cluster, caller) = (self.0.cluster.clone(), caller(&request));
        let tasks = self.0.cluster.tasks();
        tasks.spawn(Kind::Stream, "metadata watch", async move {
            // An error means that the client has disconnected or stalled.
            let _gone = watch(cluster, caller, outbox).await;
            Ok::<(), Refusal>(())
        });
        Ok(Response::new(replies))
    }

    async fn locate(
        &self,
        request: Request<v1::LocateRequest>,
    ) -> Result<Response<v1::LocateResponse>, Status> {
        let caller = caller(&request);
        let addresses = request.into_inner().addresses;
        if !(1..=ADDRESSES_MAX).contains(&addresses.len()) {
            let text = format!("are {}; want 1..={ADDRESSES_MAX}", addresses.len());
            return Err(status(invalid("addresses", text)));
        }
        let located = addresses
            .iter()
            .map(|it| located(&self.0.cluster, &caller, it));
        Ok(Response::new(v1::LocateResponse {
            located: join_all(located).await,
        }))
    }
}

/// Sends the current state at once, and again after every change. A client that reads slowly misses
/// intermediate states.
async fn watch(
    cluster: Cluster,
    caller: Caller,
    outbox: Outbox<v1::RoutingState>,
) -> Result<(), Gone> {
    let stop = cluster.tasks().stop().clone();
    let (mut changes, mut lapse) = cluster.map_changes(&caller);
    let mut told = None;
    loop {
        let now = match state(&cluster, &caller).await {
            Ok(now) => now,
            Err(refusal) => {
                outbox.fail(refusal).await;
                return Err(Gone);
            }
        };
        if told.as_ref() != Some(&now) {
            outbox.send(now.clone()).await?;
            told = Some(now);
        }
        tokio::select! {
            biased;
            () = stop.draining() => return Ok(()),
            () = outbox.closed() => return Err(Gone),
            refusal = lapse.ended() => {
                outbox.fail(refusal).await;
                return Err(Gone);
            }
            () = changes.next() => {}
        }
    }
}

async fn state(cluster: &Cluster, caller: &Caller) -> Result<v1::RoutingState, Refusal> {
    let Map {
        cluster_id,
        node,
        nodes,
        leaders,
        feature_level,
    } = cluster.map(caller).await?;
    let nodes = nodes.into_iter().map(|(node, place)| v1::RoutingNode {
        node_id: convert::node_id(node),
        client_address: place.client.to_string(),
        number: place.number.unwrap_or_default(),
        addresses: place
            .addresses
            .into_iter()
            .map(convert::node_address)
            .collect(),
    });
    let leaders = leaders.into_iter().map(|(shard, leader)| v1::ShardLeader {
        shard: shard.get(),
        node_id: convert::node_id(leader.node),
        term: leader.term.map_or(0, Term::get),
    });
    Ok(v1::RoutingState {
        cluster_id,
        node_id: convert::node_id(node),
        nodes: nodes.collect(),
        leaders: leaders.collect(),
        feature_level: Some(feature_level),
    })
}

async fn located(cluster: &Cluster, caller: &Caller, address: &str) -> v1::Located {
    let shards = match argument::address(address) {
        Ok(address) => cluster.locate(caller, &address).await,
        Err(refusal) => Err(refusal),
    };
    match shards {
        Ok(shards) => v1::Located {
            shards: shards.into_iter().map(|shard| shard.get()).collect(),
            refused: None,
        },
        Err(refusal) => v1::Located {
            shards: Vec::new(),
            refused: Some(convert::error(refusal)),
        },
    }
}
