//! Two clusters of three with a link between them, on a line that tests can cut and garble.

mod calls;
mod deleted;
mod diverged;
mod exchanges;
mod full;
mod members;
mod promotions;
mod recreated;
mod replication;
mod retention;
mod rolled_back;
mod state;
mod workers;

use futures::StreamExt as _;
use millrace_engine::group::GroupName;
use millrace_proto::v1;
use millrace_proto::v1::link_status::Stage;
use millrace_proto::v1::linked_object::State;
use millrace_proto::v1::promote_link_request::Mode;
use millrace_types::{ErrorCode, Offset};

use super::*;
use crate::api::groups::NewCursor;
use crate::model::requests::{Position, Read};
use crate::services::mirrors::serving::{LINK_FRAME_BYTES, LinkPull};
use crate::services::mirrors::{LinkEndpoint, LinkFrames, LinkRight, LinkRights, LinkTransport};

const TOPIC: &str = "topic/shop/orders";
const JOBS: &str = "queue/shop/jobs";
const BOUND: &str = "queue/shop/billing";
const ROUND_TRIP: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Default, PartialEq)]
enum Fault {
    #[default]
    None,
    Cut,
    /// Calls are answered, but no messages come.
    PullsCut,
    /// Messages come, but no calls are answered.
    CallsCut,
    /// One byte of every fourth request, reply and frame is random.
    Garbled,
    NoManage,
    NoRuleForAllSubjects,
    NoBrowseOf(&'static str),
    /// The receiver has no quota for the messages of this object.
    QuotaOf(&'static str),
    /// The receiver can never store the next messages of this object.
    TooLargeOf(&'static str),
}

/// A cluster, and the line on which the other one reaches it.
#[derive(Clone)]
struct Site(Cluster, Arc<Mutex<Fault>>);

impl LinkRights for Site {
    fn has(&self, right: LinkRight) -> BoxFuture<'_, Result<bool, Refusal>> {
        let has = match (self.fault(), right) {
            (Fault::NoManage, LinkRight::Manage(_))
            | (Fault::NoRuleForAllSubjects, LinkRight::AllSubjects(_)) => false,
            (Fault::NoBrowseOf(hidden), LinkRight::Browse(it)) => it != address(hidden),
            _ => true,
        };
        Box::pin(async move { Ok(has) })
    }
}

impl LinkTransport for Site {
    fn call(&self, _: LinkEndpoint, request: Bytes) -> BoxFuture<'_, Result<Bytes, Refusal>> {
        Box::pin(async move {
            self.0.host.sleep(ROUND_TRIP).await;
            if self.fault() == Fault::CallsCut {
                return Err(Refusal::new(ErrorCode::ShardUnavailable, "no answer"));
            }
            self.carry(
                &self
                    .broker()
                    .answer_link(&self.carry(&request)?, self)
                    .await?,
            )
        })
    }

    fn pull(&self, _: LinkEndpoint, request: Bytes) -> BoxFuture<'_, Result<LinkFrames, Refusal>> {
        async fn step(
            (site, mut pull): (Site, LinkPull),
        ) -> Result<Option<(Bytes, (Site, LinkPull))>, Refusal> {
            let frame = pull.next_frame(&site, LINK_FRAME_BYTES).await?;
            Ok((site.fault() != Fault::PullsCut).then_some((site.carry(&frame)?, (site, pull))))
        }
        Box::pin(async move {
            self.0.host.sleep(ROUND_TRIP).await;
            let pull = self.broker().serve_pull(&self.carry(&request)?).await?;
            Ok(futures::stream::try_unfold((self.clone(), pull), step).boxed())
        })
    }

    fn admit(&self, to: Address, bytes: u64) -> BoxFuture<'_, Result<Box<dyn Send>, Refusal>> {
        let fault = self.fault();
        Box::pin(async move {
            match fault {
                Fault::QuotaOf(full) if to == address(full) && bytes > 0 => Err(Refusal::new(
                    ErrorCode::QuotaExceeded,
                    "the quota is used up",
                )
                .with("limit", "1000")
                .with("actual", "1500")),
                Fault::TooLargeOf(it) if to == address(it) && bytes > 0 => {
                    Err(Refusal::new(ErrorCode::InvalidArgument, "too large"))
                }
                _ => Ok(Box::new(()) as Box<dyn Send>),
            }
        })
    }
}

impl Site {
    fn fault(&self) -> Fault {
        *self.1.lock().unwrap()
    }

    fn set(&self, fault: Fault) {
        *self.1.lock().unwrap() = fault;
    }

    fn carry(&self, bytes: &[u8]) -> Result<Bytes, Refusal> {
        let (mut bytes, [hit, low, high, value, ..]) =
            (bytes.to_vec(), self.0.host.random().unwrap().to_le_bytes());
        let at = usize::from(u16::from_le_bytes([low, high])) % bytes.len();
        match self.fault() {
            Fault::Cut => return Err(Refusal::new(ErrorCode::ShardUnavailable, "the line is cut")),
            Fault::Garbled if hit < 64 => bytes[at] = value,
            _ => {}
        }
        Ok(bytes.into())
    }

    fn broker(&self) -> Broker {
        self.0.broker(self.0.alive()[0])
    }

    async fn leader(&self, of: &str) -> usize {
        let view = self.broker().catalogue().borrow().clone();
        let shard = view.topology().unwrap().logs(&address(of))[0].0;
        self.0.leader(shard, &self.0.alive()).await
    }

    async fn publish(&self, to: &str, text: &str) -> Result<(), ErrorCode> {
        let published = self.0.publish(self.leader(to).await, to, text).await;
        published.map(drop).map_err(|it| it.code)
    }

    async fn take(&self, from: &str) -> Vec<String> {
        self.0.take(self.leader(from).await, from).await
    }

    async fn accept_one(&self, from: &str) {
        let broker = self.0.broker(self.leader(from).await);
        let taken = broker.receive(receive(from, 1, SOON / 2)).await.unwrap();
        let tags = vec![settle_tag(&taken[0], Settle::Accept)];
        broker.settle(None, tags).await.remove(0).unwrap();
    }

    async fn records(&self) -> Vec<(u64, u64, Bytes)> {
        self.records_of(TOPIC).await
    }

    async fn records_of(&self, topic: &str) -> Vec<(u64, u64, Bytes)> {
        let (broker, mut from) = (self.0.broker(self.leader(topic).await), Position::Earliest);
        let mut all = Vec::new();
        loop {
            let read = Read {
                address: address(topic),
                partition: 0,
                from,
                messages_max: 100,
                bytes_max: 1 << 20,
            };
            let page = broker.read(read).await.unwrap();
            if page.records.is_empty() {
                return all;
            }
            from = Position::Offset(page.next);
            all.extend(
                page.records
                    .into_iter()
                    .map(|it| (it.offset.get(), it.stored_at.as_millis(), it.message)),
            );
        }
    }

    async fn link(&self, name: &str, topics: &str) -> Result<v1::LinkStatus, Refusal> {
        let spec = Some(spec(name, topics));
        self.broker()
            .create_link(v1::CreateLinkRequest {
                spec,
                ..Default::default()
            })
            .await
    }

    async fn promote(&self, mode: Mode) -> Result<v1::LinkStatus, Refusal> {
        let asked = v1::PromoteLinkRequest {
            name: "dr".into(),
            mode: mode.into(),
            dry_run: false,
            topics: Vec::new(),
        };
        self.broker().promote_link(asked).await
    }

    async fn shows(&self, holds: impl Fn(&v1::LinkStatus) -> bool) -> v1::LinkStatus {
        let since = self.0.host.elapsed();
        loop {
            let status = self.broker().link_status("dr").await.unwrap().remove(0);
            if holds(&status) {
                return status;
            }
            assert!(self.0.host.elapsed() < since + 3 * SOON, "{status:#?}");
            self.0.host.sleep(ROUND_TRIP).await;
        }
    }

    /// Waits for a round that begins after this call.
    async fn synced(&self) -> v1::LinkStatus {
        let before = self.shows(|_| true).await.rounds;
        self.shows(|it| it.rounds >= before + 2).await
    }

    async fn follows(&self) {
        self.link("dr", "shop/*").await.unwrap();
        self.synced().await;
    }

    /// Follows as a link of version 0.4.0 does.
    async fn follows_without_deletions(&self) {
        self.follows_with(Some(false), None).await;
    }

    async fn follows_with(&self, follow_deletions: Option<bool>, keep: Option<Duration>) {
        let asked = v1::CreateLinkRequest {
            spec: Some(spec("dr", "shop/*")),
            options: Some(v1::LinkOptions {
                follow_deletions,
                copy_policies: None,
                keep_deleted: keep.map(|it| it.try_into().unwrap()),
            }),
            ..Default::default()
        };
        self.broker().create_link(asked).await.unwrap();
        self.synced().await;
    }

    async fn takes_over(&self) {
        self.promote(Mode::Planned).await.unwrap();
        self.shows(|it| it.stage() == Stage::Promoted).await;
    }
}

fn spec(name: &str, topics: &str) -> v1::LinkSpec {
    v1::LinkSpec {
        name: name.into(),
        source: "http://other:7070".into(),
        topics: vec![topics.into()],
        queues: vec!["shop/*".into()],
    }
}

fn shown<'a>(status: &'a v1::LinkStatus, address: &str) -> &'a v1::LinkedObject {
    status
        .objects
        .iter()
        .find(|it| it.address == address)
        .unwrap()
}

/// Runs a test with a source whose objects have the messages 1 and 2, and an empty cluster.
fn sites<F: Future<Output = ()> + Send + 'static>(seed: u64, story: fn(Site, Site) -> F) {
    let small: fn(&mut NodeOptions) = |it| it.disk_reserve_bytes = 64 << 10;
    sites_with(seed, [small; 2], story);
}

fn sites_with<F: Future<Output = ()> + Send + 'static>(
    seed: u64,
    options: [fn(&mut NodeOptions); 2],
    story: fn(Site, Site) -> F,
) {
    let host = TestHost::new(seed);
    let both = [("east", options[0]), ("west", options[1])].map(|(id, change)| {
        let cluster = Cluster::named(id, &host, 3, change);
        (0..3).for_each(|node| cluster.start(node));
        Site(cluster, Arc::default())
    });
    let [east, west] = both.clone();
    for node in 0..3 {
        east.0.broker(node).run_links(Arc::new(west.clone()));
        west.0.broker(node).run_links(Arc::new(east.clone()));
    }
    host.run(async move {
        east.0
            .declare(vec![topic(TOPIC, 1), queue(JOBS), bound(BOUND, TOPIC, "#")])
            .await;
        for (to, text) in [(TOPIC, "1"), (TOPIC, "2"), (JOBS, "1"), (JOBS, "2")] {
            east.publish(to, text).await.unwrap();
        }
        story(east, west).await;
    });
    for site in both {
        (0..3).for_each(|node| site.0.kill(node));
    }
    host.kill();
}

#[test]
fn a_planned_promotion_and_the_way_back_lose_and_repeat_nothing() {
    sites(1, |east, west| async move {
        west.follows().await;
        assert_eq!(west.publish(TOPIC, "no").await, Err(ErrorCode::NotAllowed));
        let (group, offset) = (GroupName::new("shop", "readers").unwrap(), Offset::new(1));
        let cursor = NewCursor {
            topic: address(TOPIC),
            partition: 0,
            offset: Some(offset),
            text: String::new(),
        };
        east.broker()
            .commit_cursors(&group, None, vec![cursor])
            .await
            .unwrap();
        east.accept_one(BOUND).await;
        east.publish(TOPIC, "3").await.unwrap();

        west.takes_over().await;

        assert_eq!(east.publish(JOBS, "no").await, Err(ErrorCode::NotAllowed));
        let coordinator = west.0.leader(group.shard(SHARDS), &[0, 1, 2]).await;
        let copied = west
            .0
            .broker(coordinator)
            .group(&group)
            .await
            .unwrap()
            .group;
        assert_eq!(copied.cursors()[&address(TOPIC)][&0].offset, offset);
        west.publish(TOPIC, "4").await.unwrap();
        west.accept_one(JOBS).await;

        east.follows().await;
        east.takes_over().await;

        let records = east.records().await;
        assert_eq!((records[3].0, &records), (3, &west.records().await));
        assert_eq!(east.take(JOBS).await, ["2"]);
        assert_eq!(east.take(BOUND).await, ["2", "3", "4"]);
    });
}

#[test]
fn after_a_forced_promotion_the_way_back_names_what_only_the_old_side_has() {
    sites(2, |east, west| async move {
        west.follows().await;
        east.set(Fault::Cut);
        east.publish(TOPIC, "lost").await.unwrap();
        let silent = west.shows(|it| it.lag.unwrap().seconds >= 5).await;
        assert!(silent.problem.contains("the line is cut"), "{silent:?}");
        west.promote(Mode::Planned).await.unwrap_err();

        assert_eq!(
            west.promote(Mode::Forced).await.unwrap().stage(),
            Stage::Promoted
        );

        west.publish(TOPIC, "new").await.unwrap();
        assert!(west.records().await[2].0 > 2);
        east.follows().await;
        east.promote(Mode::Planned).await.unwrap_err();
        let discard = |copy_anew| v1::DiscardLinkRequest {
            name: "dr".into(),
            addresses: [TOPIC, JOBS, BOUND].map(String::from).into(),
            copy_anew,
        };
        let stopped = east.broker().discard_link(discard(false)).await.unwrap();
        let (topic, lost) = (
            shown(&stopped, TOPIC),
            v1::LinkOffsets {
                partition: 0,
                start: 2,
                end: 3,
            },
        );
        assert_eq!(
            (topic.state(), &topic.only_here),
            (State::Diverged, &vec![lost])
        );
        assert_eq!(east.publish(TOPIC, "no").await, Err(ErrorCode::NotAllowed));
        east.broker().discard_link(discard(true)).await.unwrap();
        east.shows(|it| it.problem.is_empty()).await;
        east.takes_over().await;
        assert_eq!(east.records().await, west.records().await);
        assert_eq!(east.take(BOUND).await, ["1", "2", "new"]);
    });
}

#[test]
fn a_settlement_waits_for_what_its_worker_has_published() {
    sites(3, |east, west| async move {
        west.follows().await;
        east.set(Fault::PullsCut);
        east.publish(BOUND, "result").await.unwrap();
        east.accept_one(JOBS).await;
        west.shows(|it| it.lag.unwrap().seconds >= 5 && it.lag_messages == 1)
            .await;

        west.promote(Mode::Forced).await.unwrap();

        assert_eq!(west.take(JOBS).await, ["1", "2"]);
    });
}

#[test]
fn a_promotion_can_be_cancelled_and_outlasts_its_driver_and_a_slow_worker() {
    sites(5, |east, west| async move {
        west.follows().await;
        assert_eq!(east.take(JOBS).await.len(), 2);
        west.promote(Mode::Planned).await.unwrap();
        west.shows(|it| {
            it.problem
                .contains("still hold messages of queue/shop/jobs")
        })
        .await;
        assert_eq!(
            west.broker().delete_link("dr").await.unwrap_err().code,
            ErrorCode::InUse
        );

        west.promote(Mode::Cancel).await.unwrap();
        west.shows(|it| it.stage() == Stage::Copying).await;
        east.accept_one(BOUND).await;

        west.promote(Mode::Planned).await.unwrap();
        west.shows(|it| it.problem.contains("still hold")).await;
        west.0
            .kill(west.0.leader(ShardId::METADATA, &[0, 1, 2]).await);
        east.0.kill(east.leader(JOBS).await);
        west.shows(|it| it.stage() == Stage::Promoted).await;
        assert_eq!(west.take(BOUND).await, ["2"]);
        assert_eq!(west.take(JOBS).await, ["1", "2"]);

        assert_eq!(
            east.broker().reclaim_demoted(spec("", "shop/*")).await,
            Ok(3)
        );
        east.publish(JOBS, "again").await.unwrap();
    });
}

#[test]
fn the_source_serves_again_if_a_link_is_deleted_right_after_a_cancellation() {
    sites(5, |east, west| async move {
        west.follows().await;
        assert_eq!(east.take(JOBS).await.len(), 2);
        west.promote(Mode::Planned).await.unwrap();
        west.shows(|it| it.problem.contains("still hold")).await;

        west.promote(Mode::Cancel).await.unwrap();
        assert_eq!(west.broker().delete_link("dr").await, Ok(true));

        east.accept_one(BOUND).await;
        let left = east.broker().reclaim_demoted(spec("", "shop/*")).await;
        assert_eq!(left, Ok(0));
    });
}

#[test]
fn links_that_cannot_work_are_refused_without_a_change() {
    sites(6, |east, west| async move {
        let outside = west.link("dr", "other/*").await.unwrap_err();
        assert!(
            outside.message.contains("needs topic/shop/orders"),
            "{outside}"
        );
        west.0.declare(vec![queue(JOBS)]).await;
        west.publish(JOBS, "own").await.unwrap();
        assert_eq!(
            west.link("dr", "shop/*").await.unwrap_err().code,
            ErrorCode::NotEmpty
        );
        east.set(Fault::Cut);
        west.link("dr", "shop/*").await.unwrap_err();

        assert_eq!(west.broker().link_status("").await, Ok(Vec::new()));
        assert_eq!(west.take(JOBS).await, ["own"]);
    });
    sites(7, |east, west| async move {
        west.follows().await;
        assert_eq!(
            west.link("more", "*/orders").await.unwrap_err().code,
            ErrorCode::InUse
        );
        let chained = east.link("dr", "shop/*").await.unwrap_err();
        assert!(
            chained.message.contains("is a mirror at the source"),
            "{chained}"
        );
    });
}

#[test]
fn a_lost_right_deletes_nothing_and_prevents_a_planned_promotion() {
    sites(8, |east, west| async move {
        west.follows().await;
        east.set(Fault::NoManage);
        west.promote(Mode::Planned).await.unwrap_err();
        east.set(Fault::NoBrowseOf(JOBS));
        west.shows(|it| shown(it, JOBS).state() == State::SourceMissing)
            .await;
        east.publish(JOBS, "hidden").await.unwrap();
        east.publish(TOPIC, "3").await.unwrap();
        west.synced().await;
        assert_eq!(west.records().await.len(), 3);
        let hidden = west.shows(|it| it.lag.unwrap().seconds >= 5).await;
        assert!(hidden.problem.contains("no longer browse"), "{hidden:?}");
        west.promote(Mode::Planned).await.unwrap_err();

        // Not even a deleted link and a lost source lock the copies away.
        east.set(Fault::Cut);
        assert_eq!(west.broker().delete_link("dr").await, Ok(true));
        west.link("dr", "shop/*").await.unwrap();
        west.promote(Mode::Forced).await.unwrap();
        assert_eq!(west.take(JOBS).await, ["1", "2"]);
    });
}

#[test]
fn rounds_go_on_while_queues_come_and_go_and_one_that_is_made_anew_stops() {
    sites(10, |east, west| async move {
        west.follows_without_deletions().await;
        let name = |number: u32| format!("queue/shop/brief-{number}");
        for number in (1..30).chain([20]) {
            let new = queue_with(&name(number), |it| it.deletion = DeletionPolicy::Delete);
            let Declared { address, uid, .. } = queue(&name(number.saturating_sub(5)));
            let removals = vec![Removed { address, uid }];
            east.0.change_topology(vec![new], removals).await;
            east.0.host.sleep(3 * ROUND_TRIP).await;
        }

        // The changes have lasted 9 s. A round takes 3 s meanwhile, and the lag is up to two.
        let busy = west.shows(|_| true).await;
        assert!(busy.progress_lag.unwrap().seconds < 7, "{busy:?}");
        let status = west
            .shows(|it| shown(it, &name(20)).state() == State::SourceReplaced)
            .await;
        assert_eq!(shown(&status, &name(10)).state(), State::SourceMissing);
        west.shows(|it| it.lag.unwrap().seconds >= 5).await;
    });
}

#[test]
fn garbled_frames_stop_no_broker() {
    sites(9, |east, west| async move {
        east.declare_delayed().await;
        west.follows().await;
        east.set(Fault::Garbled);
        for to in [TOPIC, JOBS].repeat(150) {
            east.delay(&[5_000]).await.unwrap();
            east.publish(to, "more").await.unwrap();
            east.0.host.sleep(ROUND_TRIP).await;
        }

        assert_eq!(
            west.promote(Mode::Forced).await.unwrap().stage(),
            Stage::Promoted
        );

        assert!(west.records().await.len() > 2);
    });
}
