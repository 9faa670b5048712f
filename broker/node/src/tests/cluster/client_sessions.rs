//! Tests of the sessions of MQTT's clients on three nodes, and their helpers.

mod connecting;
mod delivering;
mod failures;
mod hold;
mod leaderless;
mod managing;

use millrace_engine::client_sessions::{Farewell, SessionStart};
use millrace_types::{ErrorCode, LIVE_LEVEL, Qos, SubjectFilter, SubjectSubscription};

use super::*;
use crate::services::client_sessions::api::{
    ClientEvent, ClientWill, ConnectClient, SessionEnd, StoredDelivery, Want,
};
use crate::services::client_sessions::session::ClientSession;
use crate::services::live::message::LiveMessage;
use crate::services::live::watcher::{WatchOptions, Watcher};

const HOUR: Duration = Duration::from_secs(3_600);

/// A cluster that has the feature level of sessions.
#[derive(Clone)]
struct Fleet(Cluster);

impl std::ops::Deref for Fleet {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.0
    }
}

fn with_fleet<F>(seed: u64, story: impl FnOnce(Fleet) -> F + Send + 'static)
where
    F: Future<Output = ()> + Send + 'static,
{
    with_changed_fleet(seed, |_| {}, story);
}

fn with_changed_fleet<F>(
    seed: u64,
    change: fn(&mut NodeOptions),
    story: impl FnOnce(Fleet) -> F + Send + 'static,
) where
    F: Future<Output = ()> + Send + 'static,
{
    live(seed, change, |cluster| async move {
        for node in cluster.alive() {
            while !cluster.broker(node).core.has_level(LIVE_LEVEL) {
                cluster.wait(Duration::ZERO, "the level is known").await;
            }
        }
        story(Fleet(cluster)).await;
    });
}

fn exchange() -> Address {
    address("topic/test/amq.topic")
}

fn lasting(client_id: &str) -> ConnectClient {
    ConnectClient {
        exchange: exchange(),
        client_id: client_id.into(),
        start: SessionStart::Resume,
        expiry: HOUR,
        will: None,
        receive_max: 20,
        limits: Default::default(),
    }
}

fn to(filter: &str, qos: Qos) -> SubjectSubscription {
    SubjectSubscription::new(SubjectFilter::parse_pattern(filter).unwrap(), qos)
}

fn text_of(message: &LiveMessage) -> String {
    String::from_utf8(message.message().unwrap().payload.to_vec()).unwrap()
}

/// Packet id, whether it is a repeat, and text.
fn seen(stored: &StoredDelivery) -> (u16, bool, String) {
    let text = text_of(&stored.delivery.message);
    (stored.packet_id, stored.is_repeat, text)
}

impl Fleet {
    fn home(&self, client_id: &str) -> ShardId {
        let broker = self.broker(self.alive()[0]);
        broker.core.home_shard(&exchange(), client_id)
    }

    /// The leader of a client's home shard, and the two other nodes.
    async fn around(&self, client_id: &str) -> [usize; 3] {
        let leader = self.leader(self.home(client_id), &self.alive()).await;
        [leader, (leader + 1) % 3, (leader + 2) % 3]
    }

    fn live_message(&self, subject: &str, text: &str, qos: Qos) -> LiveMessage {
        let now = self.broker(self.alive()[0]).live_time();
        LiveMessage::new(&message(text, subject), qos, false, None, now)
    }

    /// A lasting client whose will has the subject `will` and its id as the text.
    fn with_will(&self, client_id: &str) -> ConnectClient {
        let will = ClientWill {
            message: self.live_message("will", client_id, Qos::AtLeastOnce),
            delay: Duration::ZERO,
        };
        ConnectClient {
            will: Some(will),
            ..lasting(client_id)
        }
    }

    async fn connect(&self, node: usize, connect: ConnectClient) -> ClientSession {
        self.broker(node).connect_client("", connect).await.unwrap()
    }

    /// Connects a client, which subscribes to `a.#`.
    async fn subscriber(&self, node: usize, connect: ConnectClient, qos: Qos) -> ClientSession {
        let mut session = self.connect(node, connect).await;
        assert_eq!(session.subscribe(vec![to("a.#", qos)]).await, [Ok(true)]);
        session
    }

    async fn watch(&self, node: usize, filter: &str) -> Watcher {
        let watcher = (self.broker(node)).watcher(&exchange(), WatchOptions::default());
        let subscription = to(filter, Qos::AtLeastOnce);
        watcher.subscribe(subscription).await.unwrap();
        watcher
    }

    /// Publishes to `a.x`, and waits until it is confirmed.
    async fn send(&self, node: usize, text: &str, qos: Qos) {
        self.send_live(node, self.live_message("a.x", text, qos))
            .await;
    }

    async fn send_live(&self, node: usize, message: LiveMessage) {
        let (broker, since) = (self.broker(node), self.host.elapsed());
        let view = loop {
            match broker.routing_view().await {
                Ok(view) => break view,
                Err(_) => self.wait(since, "the node routes").await,
            }
        };
        let subscribers = broker.live_exchange(&exchange());
        let confirm = subscribers.publish(&view, Arc::new(message), None).await;
        confirm.await.unwrap();
    }

    /// The result of a future, unless it takes longer than `limit`.
    async fn within<T>(&self, limit: Duration, future: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            result = future => Some(result),
            () = self.host.sleep(limit) => None,
        }
    }

    async fn event(&self, session: &mut ClientSession) -> ClientEvent {
        let event = self.within(SOON, session.next_event(Want::Messages)).await;
        event.expect("an event comes")
    }

    async fn stored(&self, session: &mut ClientSession) -> StoredDelivery {
        match self.event(session).await {
            ClientEvent::Stored(stored) => stored,
            other => panic!("{other:?}"),
        }
    }

    async fn assert_quiet(&self, session: &mut ClientSession) {
        let event = session.next_event(Want::Messages);
        assert_eq!(self.within(Duration::from_secs(3), event).await, None);
    }

    /// The text of the next message of a watcher, if one comes in time.
    async fn watched(&self, watcher: &Watcher, limit: Duration) -> Option<String> {
        let delivery = self.within(limit, watcher.next()).await?;
        Some(text_of(&delivery.unwrap().message))
    }

    /// The node that has a client's connection, as the home shard knows it.
    async fn connected_at(&self, asking: usize, client_id: &str) -> Option<NodeId> {
        let broker = self.broker(asking);
        match broker.describe_client(&exchange(), client_id).await {
            Ok(details) => details.summary.node,
            Err(refusal) if refusal.code == ErrorCode::NoSuchSession => None,
            Err(refusal) => panic!("{refusal}"),
        }
    }
}
