//! Brings the settings of existing queues up to their policies, in small entries between which
//! clients get their turn. The catalogue's leader compares both after each change, so a rollout
//! survives a crash, and reaches a queue that was declared at the moment of the change.

use std::collections::{BTreeMap, HashMap};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use millrace_engine::catalogue::{Declared, DeclaredSpec, Topology};
use millrace_node::Route;
use millrace_types::rabbitmq::RABBITMQ_LEVEL;
use millrace_types::{Address, Refusal, ShardId};
use tokio::task::yield_now;
use tokio::time::sleep;

use super::topics::due_builtins;
use crate::base::tasks::Kind;
use crate::catalogue::CatalogueLayer;

const COMPARE_EVERY: Duration = Duration::from_secs(1);
/// Number of queues in one entry, which holds them even with the largest declarations.
const BATCH_QUEUES: usize = 50;

/// The queues of a namespace that were found to be right at one revision of its policies.
#[derive(Default)]
pub(super) struct VerifiedQueues {
    revision: u64,
    queues: HashMap<Arc<Address>, (Bytes, Arc<DeclaredSpec>)>,
}

impl CatalogueLayer {
    /// Starts the task that applies policies to queues while this node leads the catalogue.
    pub fn watch_policies(&self) {
        let cluster = self.clone();
        self.tasks()
            .spawn(Kind::Vital, "queue policies", async move {
                tokio::select! {
                    biased;
                    () = cluster.tasks().stop().draining() => Ok::<(), Infallible>(()),
                    () = cluster.follow_policies() => Ok(()),
                    () = cluster.follow_in_memory() => Ok(()),
                }
            });
    }

    async fn follow_policies(&self) {
        let (mut done, mut verified) = (0, BTreeMap::<String, VerifiedQueues>::new());
        loop {
            sleep(COMPARE_EVERY).await;
            if self.broker().route_of_shard(ShardId::METADATA) != Route::Here {
                verified.clear();
                continue;
            }
            let view = self.broker().catalogue().borrow().clone();
            let Some(topology) = view.topology().ok().filter(|it| it.revision() != done) else {
                continue;
            };
            done = topology.revision();
            verified.retain(|namespace, _| topology.policies().contains_key(namespace));
            for namespace in topology.policies().keys() {
                let verified = verified.entry(namespace.clone()).or_default();
                if let Err(refusal) = self.roll_out(namespace, verified).await {
                    let why = &refusal.message;
                    tracing::warn!(%namespace, %why, "policies have not reached all queues yet");
                    done = 0;
                }
            }
        }
    }

    /// Lists those queues in this node's memory that a changed policy gives other settings.
    async fn follow_in_memory(&self) {
        let mut done = None;
        loop {
            sleep(COMPARE_EVERY).await;
            let view = self.broker().catalogue().borrow().clone();
            let all = view.topology().ok().map(|it| it.policies().values());
            let newest = all.and_then(|all| all.map(|it| it.revision).max());
            drop(view);
            if std::mem::replace(&mut done, newest) != newest {
                self.list_governed_queues().await;
            }
        }
    }

    /// Corrects the queues of a namespace. Ends early if its policies change again.
    pub(super) async fn roll_out(
        &self,
        namespace: &str,
        verified: &mut VerifiedQueues,
    ) -> Result<(), Refusal> {
        let view = self.broker().catalogue().borrow().clone();
        let set = self.policy_set(view.topology()?, namespace)?;
        let mut known = std::mem::take(&mut verified.queues);
        if std::mem::replace(&mut verified.revision, set.revision) != set.revision {
            known.clear();
        }
        let mut objects = objects_of(view.topology()?, namespace);
        // Earlier brokers would not apply the change of a topic.
        let has_topics = self.broker().feature_level() >= RABBITMQ_LEVEL;
        objects.retain(|it| it.is_queue() || has_topics);
        let builtins = due_builtins(&set, view.topology()?, namespace);
        if has_topics && !builtins.is_empty() {
            self.broker().govern(builtins, set.revision).await?;
        }
        for batch in objects.chunks(BATCH_QUEUES) {
            // Another node may be doing the same work.
            let view = self.broker().catalogue().borrow().clone();
            let (topology, mut due) = (view.topology()?, Vec::new());
            if topology.policies().get(namespace).map(|it| it.revision) != Some(set.revision) {
                break;
            }
            for address in batch {
                let Some((wire, present)) = topology.governable(address) else {
                    continue;
                };
                let state = (wire.clone(), Arc::clone(present));
                if known.get(address) != Some(&state) {
                    let spec = set.of(topology, address).settings(address, wire, present)?;
                    if spec != **present {
                        let (address, uid, wire) =
                            (Address::clone(address), String::new(), state.0);
                        due.push(Declared {
                            address,
                            uid,
                            generation: 1,
                            wire,
                            spec,
                        });
                        continue;
                    }
                }
                verified.queues.insert(Arc::clone(address), state);
            }
            match due.is_empty() {
                true => yield_now().await,
                false => self.broker().govern(due, set.revision).await?,
            }
        }
        Ok(())
    }
}

/// The queues of a namespace, and then its topics.
pub(super) fn objects_of(topology: &Topology, home: &str) -> Vec<Arc<Address>> {
    let (namespace, name) = (home.to_owned(), String::new());
    let topics = Address::Topic {
        namespace: namespace.clone(),
        name: name.clone(),
    };
    let mut found = Vec::new();
    for first in [Address::Queue { namespace, name }, topics] {
        let all = topology.iter_after(&first);
        let own =
            all.take_while(|(it, _)| it.is_queue() == first.is_queue() && it.namespace() == home);
        found.extend(own.filter_map(|(_, object)| object.address.cloned()));
    }
    found
}
