//! Runs a driver for each link while this node leads the catalogue. Two drivers of one link do no
//! harm: appends name their offset, and progress its round.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use millrace_engine::catalogue::{ClusterLink, LinkStage};
use millrace_proto::v1::LinkSpec;
use millrace_types::{ShardId, Wall};
use tokio::sync::Notify;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::book::{LinkBook, LogCopy, LogPair, SharedBook};
use super::remote::RemoteSource;
use super::rounds::AppliedProgress;
use super::{LinkEndpoint, LinkTransport, Mirrors};

const LOOK_EVERY: Duration = Duration::from_millis(200);
/// The pause between two rounds, and after a failure.
pub(super) const PAUSE: Duration = Duration::from_millis(400);

/// One link with its present address and patterns.
pub(super) struct LinkDriver {
    pub(super) mirrors: Arc<Mirrors>,
    pub(super) source: RemoteSource,
    pub(super) book: SharedBook,
    /// Asks for a new comparison of the objects of both sides.
    pub(super) doubt: Notify,
}

/// The tasks of a driver, which end when this is dropped.
struct DriverTasks {
    driver: Arc<LinkDriver>,
    /// Empty for a promoted link, which only has to tell its source.
    _following: Vec<DropGuard>,
    of_stage: Option<(LinkStage, DropGuard)>,
}

impl Mirrors {
    pub(crate) fn run_links(self: &Arc<Self>, transport: Arc<dyn LinkTransport>) {
        if self.transport.set(transport).is_ok() {
            self.spawn(supervise(Arc::clone(self)));
        }
    }
}

async fn supervise(mirrors: Arc<Mirrors>) {
    let (mut views, mut running) = (mirrors.catalogue.view.subscribe(), BTreeMap::new());
    loop {
        let has_links = adjust(&mirrors, &mut running);
        tokio::select! {
            biased;
            _ = views.changed() => {}
            () = async { mirrors.host.sleep(LOOK_EVERY).await }, if has_links => {}
        }
    }
}

/// Starts and ends drivers. Returns false if no node has to run one.
fn adjust(mirrors: &Arc<Mirrors>, running: &mut BTreeMap<u64, DriverTasks>) -> bool {
    let view = mirrors.view();
    let topology = view.topology().ok();
    let links = topology.into_iter().flat_map(|it| it.links());
    let rests = |link: &ClusterLink| {
        let attempt = topology.and_then(|it| it.link_notes(&link.name)?.attempt);
        // Kafka can still be written after the promotion.
        let is_over = attempt.is_none() && !LinkSpec::is_kafka_source(&link.address);
        link.stage == LinkStage::Paused || (link.is_promoted() && is_over)
    };
    let links = Vec::from_iter(links.filter(|it| !rests(it)));
    if let Some(transport) = mirrors.transport.get().filter(|_| topology.is_some()) {
        let sources = links.iter().map(|it| LinkEndpoint {
            link: it.name.clone(),
            address: it.address.clone(),
        });
        let sources = sources.filter(|it| !LinkSpec::is_kafka_source(&it.address));
        transport.prepare(sources.collect());
    }
    let (mut before, leads) = (
        std::mem::take(running),
        mirrors.check_leads(ShardId::METADATA).is_ok(),
    );
    for link in links.iter().copied().filter(|_| leads) {
        let settings = ClusterLink {
            stage: match link.is_promoted() {
                true => link.stage,
                false => LinkStage::Copying,
            },
            synced_at: Wall::default(),
            ..link.clone()
        };
        let known = before
            .remove(&link.epoch)
            .filter(|it| it.driver.source.link == settings);
        let mut tasks = known.unwrap_or_else(|| LinkDriver::start(mirrors, settings));
        if tasks.of_stage.as_ref().is_none_or(|it| it.0 != link.stage) {
            let task = Box::pin(Arc::clone(&tasks.driver).run_stage(link.stage));
            tasks.of_stage = Some((link.stage, tasks.driver.spawn(task)));
        }
        running.insert(link.epoch, tasks);
    }
    let books = running
        .iter()
        .map(|(epoch, it)| (*epoch, it.driver.book.clone()));
    mirrors.books.send_replace(books.collect());
    !links.is_empty()
}

impl LinkDriver {
    /// Without tasks.
    pub(super) fn new(mirrors: &Arc<Mirrors>, link: ClusterLink) -> Self {
        Self {
            mirrors: Arc::clone(mirrors),
            source: RemoteSource::new(mirrors, link),
            book: SharedBook::new(LinkBook {
                started: Some(mirrors.host.now()),
                ..LinkBook::default()
            }),
            doubt: Notify::new(),
        }
    }

    fn start(mirrors: &Arc<Mirrors>, link: ClusterLink) -> DriverTasks {
        let driver = Arc::new(Self::new(mirrors, link));
        let mut following = Vec::new();
        if !driver.source.link.is_promoted() {
            following.push(driver.spawn(Box::pin(Arc::clone(&driver).follow())));
            following.push(driver.spawn(Box::pin(Arc::clone(&driver).store_troubles())));
            if !driver.source.is_kafka() {
                following.push(driver.spawn(Box::pin(Arc::clone(&driver).copy_state())));
            }
            following.push(driver.spawn(Box::pin(Arc::clone(&driver).make_room())));
        }
        DriverTasks {
            _following: following,
            driver,
            of_stage: None,
        }
    }

    /// Runs a task until the guard is dropped.
    pub(super) fn spawn(&self, task: BoxFuture<'static, ()>) -> DropGuard {
        let stop = CancellationToken::new();
        let guard = stop.clone().drop_guard();
        self.mirrors.spawn(async move {
            tokio::select! {
                biased;
                () = stop.cancelled() => {}
                () = task => {}
            }
        });
        guard
    }

    pub(super) fn now(&self) -> Wall {
        self.mirrors.time_of_day().wall
    }

    /// Changes the book's entry of a log, if that is still copied.
    pub(super) fn note(&self, pair: &LogPair, change: impl FnOnce(&mut LogCopy)) {
        self.book
            .send_if_modified(|book| book.logs.get_mut(&pair.here.1).map(change).is_some());
    }

    async fn run_stage(self: Arc<Self>, stage: LinkStage) {
        if self.source.is_kafka() {
            return Box::pin(self.run_kafka_stage(stage)).await;
        }
        let mut applied = AppliedProgress::default();
        self.book.send_modify(|it| it.round_problem = None);
        loop {
            let done = match stage {
                LinkStage::Promoting => Box::pin(self.promote()).await,
                LinkStage::Promoted(_) => self.source.report_promotion().await,
                LinkStage::Cancelling => self.source.cancel_promotion().await,
                _ => self.round(&mut applied).await.map(drop),
            };
            if done.is_err() {
                self.doubt.notify_one();
            }
            self.book
                .send_modify(|it| it.round_problem = done.err().map(|it| it.message));
            self.mirrors.host.sleep(PAUSE).await;
        }
    }
}
