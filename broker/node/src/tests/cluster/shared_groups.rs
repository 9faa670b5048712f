//! Tests that the queue of a shared subscription lasts as long as a session has the subscription.

use millrace_engine::client_sessions::{Farewell, SessionStart};
use millrace_engine::shared_subscription::GROUP_UNUSED_MS;
use millrace_types::{Qos, SubjectFilter, SubjectSubscription};

use super::*;
use crate::api::declare::Wanted;
use crate::services::client_sessions::api::ConnectClient;

const TEXT: &str = "$share/workers/jobs/+";
const QUEUE: &str = "queue/test/share:workers:jobs.*";
const EXPIRY: Duration = Duration::from_secs(60);

impl Cluster {
    async fn make_group(&self) {
        self.has_exchanges().await;
        let mut object = queue_with(QUEUE, |it| it.rules.unused_ttl_ms = Some(GROUP_UNUSED_MS));
        object.uid.clear();
        let compare = Arc::new(|_: &Bytes| Ok(()));
        let (wanted, broker) = ([Wanted { object, compare }], self.broker(0));
        broker.declare(&wanted, &BTreeMap::new()).await.unwrap();
    }

    /// Stores or forgets the subscription in a session, whose client then goes away.
    async fn remember(&self, client_id: &str, qos: Option<Qos>) {
        let connect = ConnectClient {
            exchange: address("topic/test/amq.topic"),
            client_id: client_id.into(),
            start: SessionStart::Resume,
            expiry: EXPIRY,
            will: None,
            receive_max: 10,
            limits: Default::default(),
        };
        let broker = self.broker(self.alive()[0]);
        let mut session = broker.connect_client("", connect).await.unwrap();
        let filter = SubjectFilter::from_mqtt("jobs/+").unwrap();
        let subscription = qos.map(|qos| SubjectSubscription::new(filter, qos));
        let stored = session.remember_shared(TEXT.into(), subscription);
        stored.await.unwrap();
        session.disconnect(Farewell::Normal, None).await;
    }

    async fn has_group(&self) -> bool {
        let since = self.host.elapsed();
        loop {
            if let Ok(view) = self.broker(self.alive()[0]).current_catalogue().await {
                return view.lookup(&address(QUEUE)).is_some();
            }
            self.wait(since, "the catalogue has a leader").await;
        }
    }

    /// Asks each node to remove the group, and returns whether it has stayed.
    async fn keeps_group(&self) -> bool {
        for node in self.alive() {
            let (broker, queue) = (self.broker(node), address(QUEUE));
            broker.remove_unneeded_group(&queue).await.unwrap();
        }
        self.has_group().await
    }
}

#[test]
fn a_group_stays_for_a_consumer_and_for_absent_members_and_goes_with_the_last() {
    let story = |cluster: Cluster| async move {
        cluster.make_group().await;
        let leader = cluster.leader(cluster.shard(QUEUE), &[0, 1, 2]).await;
        let opened = cluster
            .broker(leader)
            .open_consumer(open(QUEUE, plenty()))
            .await;
        assert!(cluster.keeps_group().await);
        for client_id in ["a", "b", "b"] {
            cluster.remember(client_id, Some(Qos::AtLeastOnce)).await;
        }
        opened.unwrap().0.close().await.unwrap();

        cluster.remember("b", None).await;
        assert!(cluster.keeps_group().await);
        cluster.remember("a", None).await;
        assert!(!cluster.keeps_group().await);
    };
    live(131, |_| {}, story);
}

#[test]
fn a_group_outlasts_restarts_and_goes_by_itself_when_its_last_session_expires() {
    let story = |cluster: Cluster| async move {
        cluster.make_group().await;
        cluster.remember("a", Some(Qos::AtLeastOnce)).await;
        (0..3).for_each(|node| cluster.broker(node).checkpoint());
        cluster.host.sleep(EXPIRY / 4).await;
        (0..3).for_each(|node| cluster.kill(node));
        (1..3).for_each(|node| cluster.start(node));
        cluster.host.sleep(EXPIRY / 2).await;
        assert!(cluster.has_group().await);

        cluster.host.sleep(EXPIRY / 2).await;

        let since = cluster.host.elapsed();
        while cluster.has_group().await {
            cluster.wait(since, "the queue is deleted").await;
        }
    };
    live(132, |_| {}, story);
}
