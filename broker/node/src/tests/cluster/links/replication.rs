//! The manual's way to more replicas for an existing queue or topic: there and back again.

use super::*;
use crate::model::requests::Taken;

pub(super) const WORK: &str = "queue/shop/work";
const EVENTS: &str = "topic/shop/events";

pub(super) fn with_replicas(replication: u32) -> Vec<Declared> {
    let mut all = vec![topic(EVENTS, 1), queue(WORK)];
    for it in &mut all {
        let (class, deletion) = match &mut it.spec {
            DeclaredSpec::Queue(it) => (&mut it.class, &mut it.deletion),
            DeclaredSpec::Topic(it) => (&mut it.class, &mut it.deletion),
            DeclaredSpec::Exchange(_) => unreachable!(),
        };
        (class.replication, *deletion) = (Some(replication), DeletionPolicy::Delete);
    }
    all
}

impl Site {
    /// Publishes to both objects, and returns the offsets and numbers of replicas.
    async fn publish_to_both(&self, text: &str) -> Vec<(u64, u32)> {
        let mut stored = Vec::new();
        for to in [EVENTS, WORK] {
            // A sole voter needs its lease.
            self.0.host.sleep(SOON / 4).await;
            let published = self.0.publish(self.leader(to).await, to, text).await;
            let Acknowledged {
                taken, replicas, ..
            } = published.unwrap();
            let Taken::Stored(offsets) = taken else {
                panic!("{taken:?}");
            };
            stored.push((offsets.start.get(), replicas));
        }
        stored
    }
}

#[test]
fn a_queue_and_a_topic_get_more_replicas_through_a_second_cluster() {
    sites(19, |east, west| async move {
        east.0.declare(with_replicas(1)).await;
        assert_eq!(east.publish_to_both("1").await, [(0, 1); 2]);

        west.0.declare(with_replicas(3)).await;
        west.follows().await;
        west.takes_over().await;
        assert_eq!(west.publish_to_both("2").await, [(1, 3); 2]);

        let remove = |Declared { address, uid, .. }| Removed { address, uid };
        let removals = with_replicas(1).into_iter().map(remove).collect();
        east.0.change_topology(Vec::new(), removals).await;
        east.0.declare(with_replicas(3)).await;
        east.follows().await;
        east.takes_over().await;
        assert_eq!(east.publish_to_both("3").await, [(2, 3); 2]);
        east.0.kill(east.leader(WORK).await);
        assert_eq!(east.take(WORK).await, ["1", "2", "3"]);
    });
}
