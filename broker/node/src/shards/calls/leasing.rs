//! Asks for and grants leases on the view of the catalogue, and waits until those of other nodes
//! are over. `view::leases` has the rules.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::join_all;
use millrace_types::{Applied, ErrorCode, NodeId, Refusal, ShardId};

use super::current::unsure;
use super::{at_leader, rpc};
use crate::base::options::{READ_WAIT_MAX, RETRY_AFTER_MS};
use crate::shards::core::Core;
use crate::view::catalogue_view::CatalogueView;
use crate::view::leases::{Held, LEASE_AWAITED, LeasesLeft};

const PAUSE: Duration = Duration::from_millis(RETRY_AFTER_MS);

rpc! {
    /// As `RevisionRpc`, and the caller routes by that revision for a while. From
    /// `EXCHANGES_LEVEL` on, like the next call.
    19: LeaseRpc {} -> u64 => |core: Core, request| core.grant_lease(request.from).await;
    /// How long nodes may still route by an older revision.
    20: LeasesRpc {} -> LeasesLeft => |core: Core| core.leases_here().await;
}

impl Core {
    /// This node's view, under a valid lease.
    pub(crate) async fn routing_view(self: &Arc<Self>) -> Result<Arc<CatalogueView>, Refusal> {
        let leases = &self.catalogue.leases;
        match leases.held(self.host.now()) {
            Held::Valid => {}
            Held::Aging => {
                let core = Arc::clone(self);
                self.host.spawn(Box::pin(async move {
                    // After a failure, the lease ends and the next publish asks again.
                    core.in_read_time(core.renew_lease()).await.ok();
                }));
            }
            Held::Over if millrace_types::mutant!(RoutedByOutdatedView) => {}
            Held::Over => {
                let renewed = async {
                    let _asking = leases.asking.lock().await;
                    while !leases.is_valid(self.host.now()) {
                        self.renew_lease().await?;
                    }
                    Ok(())
                };
                Box::pin(self.in_read_time(renewed)).await?;
            }
        }
        Ok(self.view())
    }

    async fn renew_lease(&self) -> Result<(), Refusal> {
        let (asked, revision) = loop {
            let asked = self.host.now();
            match at_leader(LeaseRpc {}, self, ShardId::METADATA).await {
                Ok(revision) => break (asked, revision),
                Err(refusal) if refusal.code == ErrorCode::NotLeader => {
                    self.host.sleep(PAUSE).await
                }
                Err(refusal) => {
                    let applied = Applied::No;
                    return Err(Refusal { applied, ..refusal });
                }
            }
        };
        self.await_topology(revision).await;
        self.catalogue.leases.obtained(asked);
        Ok(())
    }

    async fn in_read_time<T>(
        &self,
        call: impl Future<Output = Result<T, Refusal>>,
    ) -> Result<T, Refusal> {
        let answer = self.host.within(READ_WAIT_MAX, call).await;
        answer.unwrap_or_else(|| Err(unsure(ShardId::METADATA, READ_WAIT_MAX)))
    }

    async fn grant_lease(&self, node: NodeId) -> Result<u64, Refusal> {
        self.catalogue.leases.grant(node, self.host.now());
        self.revision_here().await
    }

    async fn leases_here(&self) -> Result<LeasesLeft, Refusal> {
        self.revision_here().await?;
        let term = self.peers.leaders.term(ShardId::METADATA);
        Ok(self.catalogue.leases.left(term, self.host.now()))
    }

    /// For each node, when it stops to route by a view that is older than this call. Without an
    /// answer of the leader, every node may have a new lease.
    pub(crate) async fn leases_left(&self) -> BTreeMap<NodeId, Instant> {
        let (shard, asked) = (ShardId::METADATA, self.host.now());
        let left = self.in_read_time(at_leader(LeasesRpc {}, self, shard));
        let left = left.await.ok();
        let (now, latest) = (self.host.now(), asked + LEASE_AWAITED);
        let any = left.as_ref().map_or(latest, |left| now + left.any);
        let roster = Arc::clone(self.catalogue.view.borrow().roster());
        let mut ends: BTreeMap<_, _> = roster.nodes().map(|(node, _)| (node, any)).collect();
        for (node, left) in left.into_iter().flat_map(|left| left.by_node) {
            ends.insert(node, any.max(now + left));
        }
        ends.remove(&self.id());
        ends
    }

    /// Returns when each of these nodes knows a revision, or its time is over.
    pub(crate) async fn outlast(&self, ends: BTreeMap<NodeId, Instant>, revision: u64) {
        let each = ends.into_iter().map(|(node, end)| async move {
            let is_open = || !self.peers.informed.knows(node, revision) && self.host.now() < end;
            while is_open() {
                self.await_other(node, revision).await;
                if is_open() {
                    self.host.sleep(PAUSE).await;
                }
            }
        });
        join_all(each).await;
    }
}
