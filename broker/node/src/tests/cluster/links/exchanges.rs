//! Exchanges in a link: their delayed messages, and their bindings to built-in exchanges.

use millrace_engine::catalogue::ExchangeCommand;
use millrace_engine::command::{Dedup, DedupId};
use millrace_engine::exchange::{
    DeclaredExchange, ExchangeBinding, ExchangeType, Matching, Selector,
};

use super::*;
use crate::tests::cluster::exchanges::after;

pub(super) const DELAYED: &str = "topic/shop/later";
pub(super) const DUE: &str = "queue/shop/due";

impl Site {
    pub(super) async fn declare_delayed(&self) {
        self.0.has_exchanges().await;
        let mut spec = DeclaredExchange::plain(ExchangeType::Fanout);
        spec.is_delayed = true;
        let exchange = declared(DELAYED, DeclaredSpec::Exchange(spec));
        self.0
            .declare(vec![exchange, bound(DUE, DELAYED, "#")])
            .await;
    }

    /// Each message has its delay as its text.
    pub(super) async fn delay(&self, delays_ms: &[i64]) -> Result<(), ErrorCode> {
        let shard = self.broker().delay_shard(&address(DELAYED)).unwrap();
        let broker = self.0.broker(self.0.leader(shard, &self.0.alive()).await);
        let sent = vec![batch(&Vec::from_iter(delays_ms.iter().copied().map(after)))];
        let stored = broker.publish_delayed(&address(DELAYED), sent).await;
        stored[0].as_ref().map(drop).map_err(|it| it.code)
    }

    async fn delay_with_id(&self, id: &str) {
        let shard = self.broker().delay_shard(&address(DELAYED)).unwrap();
        let broker = self.0.broker(self.0.leader(shard, &self.0.alive()).await);
        let mut message = after(600_000);
        message.dedup_id = id.into();
        let (mut sent, id) = (batch(&[message]), DedupId::of_message(id));
        sent.dedup = Some(Dedup { id, age_ms: 0 });
        let mut stored = broker.publish_delayed(&address(DELAYED), vec![sent]).await;
        stored.remove(0).unwrap();
    }

    /// The numbers of delayed messages, and of held bodies.
    async fn waiting(&self) -> (u64, usize) {
        let mut sum = (0, 0);
        for shard in (1..=SHARDS).map(ShardId::new) {
            let broker = self.0.broker(self.0.leader(shard, &self.0.alive()).await);
            let counted = broker
                .core
                .ask(shard, |it| (it.delays().messages(), it.held().len()));
            let (messages, bodies) = counted.await.unwrap();
            sum = (sum.0 + messages, sum.1 + bodies);
        }
        sum
    }

    pub(super) async fn pass_seconds(&self, seconds: u64) {
        self.0.host.sleep(Duration::from_secs(seconds)).await;
    }
}

#[test]
fn delayed_messages_come_once_and_in_time_after_a_planned_promotion_and_the_way_back() {
    sites(11, |east, west| async move {
        east.declare_delayed().await;
        east.delay(&[120_000, 8_000]).await.unwrap();
        west.follows().await;
        east.delay(&[60_000, 1]).await.unwrap();
        assert_eq!(west.delay(&[5]).await, Err(ErrorCode::NotAllowed));
        east.pass_seconds(10).await;
        east.accept_one(DUE).await;

        west.takes_over().await;

        assert_eq!(east.delay(&[5]).await, Err(ErrorCode::NotAllowed));
        assert_eq!(west.waiting().await, (2, 2));
        west.accept_one(DUE).await;
        assert_eq!(west.take(DUE).await, [""; 0]);
        west.pass_seconds(60).await;
        west.accept_one(DUE).await;
        assert_eq!(
            east.waiting().await,
            (2, 2),
            "nothing is due at the old side"
        );

        east.follows().await;
        east.takes_over().await;

        assert_eq!(east.waiting().await, (1, 1));
        assert_eq!(east.take(DUE).await, [""; 0]);
        east.pass_seconds(60).await;
        assert_eq!(east.take(DUE).await, ["120000"]);
    });
}

#[test]
fn delayed_messages_that_rules_by_subject_hide_prevent_a_planned_promotion() {
    sites(20, |east, west| async move {
        east.set(Fault::NoRuleForAllSubjects);
        west.follows().await;
        east.declare_delayed().await;
        east.delay(&[600_000]).await.unwrap();

        west.shows(|it| it.problem.contains("subscribe to #")).await;
        west.promote(Mode::Planned).await.unwrap_err();
        assert_eq!(west.waiting().await, (0, 0));

        east.set(Fault::None);
        west.shows(|it| it.trouble().is_none()).await;
        west.takes_over().await;
        assert_eq!(west.waiting().await, (1, 1));
    });
}

#[test]
fn a_delayed_exchange_knows_a_retry_after_a_planned_promotion() {
    sites(19, |east, west| async move {
        east.declare_delayed().await;
        west.follows().await;
        east.delay_with_id("retried").await;

        west.takes_over().await;

        west.delay_with_id("retried").await;
        assert_eq!(west.waiting().await, (1, 1));
        west.delay_with_id("new").await;
        assert_eq!(west.waiting().await, (2, 2));
    });
}

#[test]
fn a_copy_that_is_due_waits_for_the_forced_promotion_and_outlasts_restarts() {
    sites(12, |east, west| async move {
        east.declare_delayed().await;
        west.follows().await;
        east.delay(&[10_000, 300_000]).await.unwrap();
        west.synced().await;
        east.set(Fault::Cut);
        west.pass_seconds(15).await;
        for node in 0..3 {
            west.0.broker(node).checkpoint();
            west.pass_seconds(1).await;
            west.0.kill(node);
            west.0.start(node);
            west.0.broker(node).run_links(Arc::new(east.clone()));
        }
        west.pass_seconds(10).await;
        assert_eq!(west.waiting().await, (2, 2));

        west.promote(Mode::Forced).await.unwrap();

        assert_eq!(west.take(DUE).await, ["10000"]);
        assert_eq!(west.waiting().await.0, 1);
    });
}

#[test]
fn a_copy_stays_until_its_message_has_arrived_in_the_standby_queue() {
    sites(13, |east, west| async move {
        east.declare_delayed().await;
        west.follows().await;
        east.delay(&[10_000]).await.unwrap();
        west.synced().await;
        east.set(Fault::PullsCut);
        west.pass_seconds(15).await;

        west.promote(Mode::Forced).await.unwrap();

        assert_eq!(west.take(DUE).await, ["10000"]);
    });
}

#[test]
fn a_planned_promotion_is_refused_while_delayed_messages_wait_for_a_queue_outside_the_link() {
    sites(14, |east, west| async move {
        east.declare_delayed().await;
        east.0
            .declare(vec![bound("queue/shop/own", DELAYED, "#")])
            .await;
        let spec = Some(v1::LinkSpec {
            queues: vec!["shop/due".into()],
            ..spec("dr", "shop/later")
        });
        let asked = v1::CreateLinkRequest {
            spec,
            ..Default::default()
        };
        west.broker().create_link(asked).await.unwrap();
        east.delay(&[10_000]).await.unwrap();
        let status = west.synced().await;
        assert!(shown(&status, DELAYED).problem.contains("outside the link"));

        let refusal = west.promote(Mode::Planned).await.unwrap_err();

        assert!(refusal.message.contains("patterns leave out"), "{refusal}");
        east.pass_seconds(10).await;
        west.takes_over().await;
        assert_eq!(west.take(DUE).await, ["10000"]);
        assert_eq!(east.take("queue/shop/own").await, ["10000"]);
    });
}

#[test]
fn bindings_to_built_in_exchanges_are_copied_and_removed() {
    const CHAIN: [&str; 4] = [
        DELAYED,
        "topic/shop/amq.fanout",
        "topic/shop/amq.topic",
        JOBS,
    ];
    sites(15, |east, west| async move {
        east.declare_delayed().await;
        let all = Vec::from_iter(CHAIN.windows(2).map(|pair| {
            Arc::new(ExchangeBinding {
                source: address(pair[0]),
                destination: address(pair[1]),
                selector: Selector::new("#".into(), Vec::new(), Matching::All),
            })
        }));
        let reaches_jobs = |start: &str| {
            let (view, start) = (west.broker().catalogue().borrow().clone(), address(start));
            let reached = view.topology().unwrap().reached_from(&start);
            reached.contains(&address(JOBS))
        };
        let (broker, made, removed) = (east.broker(), all.clone(), Vec::new());
        let bound = broker.change_exchanges(ExchangeCommand::Bind { made, removed });
        bound.await.unwrap();

        west.follows().await;

        for (binding, start) in all.into_iter().zip(CHAIN) {
            assert!(reaches_jobs(start), "{start}");
            let (made, removed) = (Vec::new(), vec![binding]);
            let unbound = broker.change_exchanges(ExchangeCommand::Bind { made, removed });
            unbound.await.unwrap();
            west.synced().await;
            assert!(!reaches_jobs(start), "{start}");
        }
    });
}

#[test]
fn a_delayed_message_comes_once_if_its_exchange_is_deleted_and_soon_declared_again() {
    sites(16, |east, west| async move {
        east.declare_delayed().await;
        east.delay(&[100_000]).await.unwrap();
        west.follows().await;
        let Declared { address, uid, .. } = topic(DELAYED, 1);
        let removals = vec![Removed { address, uid }];
        east.0.change_topology(Vec::new(), removals).await;
        west.shows(|it| it.objects.iter().all(|it| it.address != DELAYED))
            .await;
        east.declare_delayed().await;
        west.synced().await;

        west.takes_over().await;

        west.pass_seconds(100).await;
        assert_eq!(west.take(DUE).await, ["100000"]);
    });
}
