//! Asks other nodes for the roster: every second while this node has no usable replica of the
//! metadata shard, because that was damaged or given up. Otherwise it asks less often, because a
//! removed replica gets no message about its removal.
//!
//! Promises: a node without a catalogue still learns the other nodes, and which replicas it should
//! have; a node that was removed learns that it has to give up its replicas. A later roster is
//! never replaced by an earlier one. The topology stays unknown until the node has a catalogue
//! again.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::join_all;
use millrace_engine::catalogue::Roster;
use millrace_types::{Founding, NodeId, ShardId};

use crate::shards::core::Core;
use crate::shards::worker::input::Input;
use crate::view::catalogue_view::CatalogueView;
use crate::view::leaders::Led;

/// Interval between two rounds while this node has no catalogue.
const AGAIN: Duration = Duration::from_secs(1);
/// Interval between two rounds while this node has a catalogue. A round costs a few bytes. Until a
/// removed replica is noticed, it does no harm except for its disk space.
const AGAIN_LAZILY: Duration = Duration::from_secs(10);

impl Core {
    /// The latest roster that this node knows, from its own catalogue or from another node.
    pub(crate) fn roster(&self) -> Arc<Roster> {
        let (own, heard) = (
            Arc::clone(self.catalogue.view.borrow().roster()),
            self.catalogue.heard.get(),
        );
        if heard.revision() > own.revision() {
            heard
        } else {
            own
        }
    }
}

/// Starts the task that asks other nodes for the roster.
pub(crate) fn start(core: &Arc<Core>) {
    core.spawn(learn(Arc::downgrade(core)));
}

/// Asks for the roster until the node ends. Does not keep the node alive while it waits.
async fn learn(weak: Weak<Core>) {
    let Some(core) = weak.upgrade() else {
        return;
    };
    let (mut view, mut asked) = (core.catalogue.view.subscribe(), core.host.now());
    drop(core);
    while let Some(core) = weak.upgrade() {
        view.borrow_and_update();
        let every = match core.hosts(ShardId::METADATA) {
            true => AGAIN_LAZILY,
            false => AGAIN,
        };
        let since = core.host.now().saturating_duration_since(asked);
        if since < every {
            let changed = core.host.within(every - since, view.changed());
            drop(core);
            if let Some(Err(_)) = changed.await {
                return;
            }
            continue;
        }
        asked = core.host.now();
        if let Some(latest) = ask(&core).await {
            take(&core, latest);
        }
    }
}

/// The latest roster that another node answers with, if it is later than the one known here.
async fn ask(core: &Arc<Core>) -> Option<Roster> {
    let known = core.roster().revision();
    match core.led(ShardId::METADATA) {
        // This node leads the metadata shard, so it has the latest roster.
        Led::Here if core.hosts(ShardId::METADATA) => return None,
        Led::There(leader) if core.hosts(ShardId::METADATA) => {
            // A removed replica hears of no new leader, and its last one may be gone for good.
            if let Ok(answer) = core.roster_of(leader, known).await {
                return answer.filter(|roster| roster.check().is_ok());
            }
        }
        Led::Here | Led::There(_) | Led::Nobody => {}
    }
    let asked = others(core).into_iter().map(|it| core.roster_of(it, known));
    let answers = join_all(asked).await;
    let rosters = answers.into_iter().filter_map(Result::ok).flatten();
    let sound = rosters.filter(|roster| roster.check().is_ok());
    sound.max_by_key(Roster::revision)
}

/// The other nodes that may know the roster: those in the latest roster that this node has, the
/// founders, and those that answer pings. A sole founder without a catalogue knows only the last.
pub(crate) fn others(core: &Core) -> BTreeSet<NodeId> {
    let roster = core.roster();
    let founding = core.disk.data_dir.cluster().and_then(|it| it.founding);
    let founders = founding.iter().flat_map(Founding::founders);
    let founders = founders.map(|founder| founder.node);
    let all = roster.nodes().map(|(id, _)| id).chain(founders);
    let all = all.chain(core.wall_clock.witnesses(core.host.now()));
    all.filter(|id| *id != core.id()).collect()
}

/// Goes by the roster of another node, if it is later than the one known here.
pub(crate) fn take(core: &Core, latest: Roster) {
    if latest.revision() <= core.roster().revision() || latest.check().is_err() {
        return;
    }
    let latest = &Arc::new(latest);
    core.catalogue.heard.set(Arc::clone(latest));
    core.catalogue.view.send_if_modified(|view| {
        let told = CatalogueView::told(latest, view);
        let is_news = told.is_some();
        *view = told.map_or_else(|| Arc::clone(view), Arc::new);
        is_news
    });
    core.workers.tell(|| Input::Roster);
}
