//! Runs a driver for each link while this node leads the catalogue. Two drivers of one link do no
//! harm: appends name their offset, and progress its round.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use millrace_engine::catalogue::{ClusterLink, LinkStage};
use millrace_types::{ShardId, Wall};
use tokio::sync::Notify;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::LinkTransport;
use super::book::{LinkBook, LogCopy, LogPair, SharedBook};
use super::remote::RemoteSource;
use super::rounds::AppliedProgress;
use crate::Broker;
use crate::node::Node;
use crate::pumps::Pumps;

const LOOK_EVERY: Duration = Duration::from_millis(200);
/// The pause between two rounds, and after a failure.
pub(super) const PAUSE: Duration = Duration::from_millis(400);

/// One link with its present address and patterns.
pub(super) struct LinkDriver {
    pub(super) node: Arc<Node>,
    pub(super) source: RemoteSource,
    pub(super) book: SharedBook,
    /// Asks for a new comparison of the objects of both sides.
    pub(super) doubt: Notify,
}

/// The tasks of a driver, which end when this is dropped.
struct DriverTasks {
    driver: Arc<LinkDriver>,
    _following: DropGuard,
    of_stage: Option<(LinkStage, DropGuard)>,
}

impl Broker {
    /// Lets this node take orders for links, and drive them whenever it leads the catalogue. Only
    /// the first call counts.
    pub fn run_links(&self, transport: Arc<dyn LinkTransport>) {
        if self.node.mirrors.transport.set(transport).is_ok() {
            Pumps::errand(&self.node, supervise(Arc::clone(&self.node)));
        }
    }
}

async fn supervise(node: Arc<Node>) {
    let (mut views, mut running) = (node.catalogue.view.subscribe(), BTreeMap::new());
    loop {
        let has_links = adjust(&node, &mut running);
        tokio::select! {
            biased;
            _ = views.changed() => {}
            () = async { node.host.sleep(LOOK_EVERY).await }, if has_links => {}
        }
    }
}

/// Starts and ends drivers. Returns false if no node has to run one.
fn adjust(node: &Arc<Node>, running: &mut BTreeMap<u64, DriverTasks>) -> bool {
    let view = node.known_view();
    let links = view.topology().into_iter().flat_map(|it| it.links());
    let rests = |it: &ClusterLink| matches!(it.stage, LinkStage::Paused | LinkStage::Promoted(_));
    let links = Vec::from_iter(links.filter(|it| !rests(it)));
    let (mut before, leads) = (
        std::mem::take(running),
        node.check_leads(ShardId::METADATA).is_ok(),
    );
    for link in links.iter().copied().filter(|_| leads) {
        let settings = ClusterLink {
            stage: LinkStage::Copying,
            synced_at: Wall::default(),
            ..link.clone()
        };
        let known = before
            .remove(&link.epoch)
            .filter(|it| it.driver.source.link == settings);
        let mut tasks = known.unwrap_or_else(|| LinkDriver::start(node, settings));
        if tasks.of_stage.as_ref().is_none_or(|it| it.0 != link.stage) {
            let task = Box::pin(Arc::clone(&tasks.driver).run_stage(link.stage));
            tasks.of_stage = Some((link.stage, tasks.driver.spawn(task)));
        }
        running.insert(link.epoch, tasks);
    }
    let books = running
        .iter()
        .map(|(epoch, it)| (*epoch, it.driver.book.clone()));
    node.mirrors.books.send_replace(books.collect());
    !links.is_empty()
}

impl LinkDriver {
    fn start(node: &Arc<Node>, link: ClusterLink) -> DriverTasks {
        let driver = Arc::new(Self {
            node: Arc::clone(node),
            source: RemoteSource {
                node: Arc::clone(node),
                link,
            },
            book: SharedBook::new(LinkBook {
                started: Some(node.host.now()),
                ..LinkBook::default()
            }),
            doubt: Notify::new(),
        });
        DriverTasks {
            _following: driver.spawn(Box::pin(Arc::clone(&driver).follow())),
            driver,
            of_stage: None,
        }
    }

    /// Runs a task until the guard is dropped.
    pub(super) fn spawn(&self, task: BoxFuture<'static, ()>) -> DropGuard {
        let stop = CancellationToken::new();
        let guard = stop.clone().drop_guard();
        Pumps::errand(&self.node, async move {
            tokio::select! {
                biased;
                () = stop.cancelled() => {}
                () = task => {}
            }
        });
        guard
    }

    pub(super) fn now(&self) -> Wall {
        self.node.time_of_day().wall
    }

    /// Changes the book's entry of a log, if that is still copied.
    pub(super) fn note(&self, pair: &LogPair, change: impl FnOnce(&mut LogCopy)) {
        self.book
            .send_if_modified(|book| book.logs.get_mut(&pair.here.1).map(change).is_some());
    }

    async fn run_stage(self: Arc<Self>, stage: LinkStage) {
        let mut applied = AppliedProgress::default();
        self.book.send_modify(|it| it.round_problem = None);
        loop {
            let done = match stage {
                LinkStage::Promoting => self.promote().await,
                LinkStage::Cancelling => self.source.cancel_promotion().await,
                _ => self.round(&mut applied).await.map(drop),
            };
            if done.is_err() {
                self.doubt.notify_one();
            }
            self.book
                .send_modify(|it| it.round_problem = done.err().map(|it| it.message));
            self.node.host.sleep(PAUSE).await;
        }
    }
}
