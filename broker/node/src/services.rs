//! The features that run on top of the shards. Each service owns its state, and holds the [`Core`]
//! and the services that it uses. It dereferences to the core, as the handles of `cluster` do.

pub(crate) mod backups;
pub(crate) mod client_sessions;
pub(crate) mod commits;
pub(crate) mod compaction;
pub(crate) mod delays;
pub(crate) mod last_values;
pub(crate) mod live;
pub(crate) mod mirrors;
pub(crate) mod pumps;
pub(crate) mod transactions;
pub(crate) mod usage;

use std::sync::Arc;
use std::time::Instant;

use millrace_engine::CompactionWork;
use millrace_engine::client_sessions::{ClientNews, ClientTable, HostView};
use millrace_storage::Store;
use millrace_types::{LogId, ShardId};

use crate::model::facts::Problem;
use crate::shards::core::Core;
use crate::shards::hooks::{Job, ShardHooks};
use backups::Backups;
use client_sessions::ClientSessions;
use commits::Commits;
use compaction::Compaction;
use delays::Delays;
use last_values::LastValueStore;
use live::Live;
use mirrors::Mirrors;
use pumps::Pumps;
use transactions::Transactions;
use usage::UsageMeter;

/// All services of a node.
pub(crate) struct Services {
    pub(crate) core: Arc<Core>,
    pub(crate) backups: Arc<Backups>,
    pub(crate) commits: Commits,
    compaction: Arc<Compaction>,
    pub(crate) delays: Arc<Delays>,
    pub(crate) last_values: Arc<LastValueStore>,
    pub(crate) live: Arc<Live>,
    pub(crate) mirrors: Arc<Mirrors>,
    pub(crate) pumps: Arc<Pumps>,
    pub(crate) sessions: Arc<ClientSessions>,
    pub(crate) transactions: Arc<Transactions>,
    pub(crate) usage: UsageMeter,
}

impl Services {
    pub(crate) fn new(core: &Arc<Core>) -> Self {
        let delays = Arc::new(Delays::new(core));
        let last_values = Arc::new(LastValueStore::new(core));
        let live = Arc::new(Live::new(core));
        let transactions = Arc::new(Transactions::new(core));
        let pumps = Pumps::new(core, &delays, &last_values, &live, &transactions);
        let pumps = Arc::new(pumps);
        let sessions = Arc::new(ClientSessions::new(core, &live, &pumps));
        let weak = Arc::downgrade(&sessions);
        pumps.is_connected.get_or_init(|| {
            Box::new(move |exchange, client_id| {
                let sessions = weak.upgrade();
                Box::pin(async move {
                    let Some(sessions) = sessions else {
                        return false;
                    };
                    let details = sessions.describe_client(&exchange, &client_id).await;
                    details.is_ok_and(|it| it.summary.node.is_some())
                })
            })
        });
        Self {
            core: Arc::clone(core),
            backups: Arc::new(Backups::new(core)),
            commits: Commits::new(core, &pumps),
            compaction: Arc::new(Compaction::new(core)),
            mirrors: Arc::new(Mirrors::new(core, &delays, &transactions)),
            usage: UsageMeter::new(core),
            delays,
            last_values,
            live,
            pumps,
            sessions,
            transactions,
        }
    }
}

impl ShardHooks for Services {
    fn lead(&self, shard: ShardId) {
        self.pumps.lead(shard);
        self.sessions.feeds.lead(shard);
    }

    fn follow(&self, shard: ShardId) {
        self.pumps.follow(shard);
        self.sessions.feeds.follow(shard);
    }

    fn wake(&self, job: Job) {
        self.pumps.wake(job);
    }

    fn ensure_running(&self, job: Job) {
        self.pumps.ensure_running(job);
    }

    fn note_grown(&self, job: Job) {
        self.pumps.note_grown(job);
    }

    fn wake_waiting(&self, queue: LogId) {
        self.pumps.wake_waiting(queue);
    }

    fn evacuate(&self, shard: ShardId, queue: LogId) {
        self.pumps.evacuate(shard, queue);
    }

    fn blocked(&self, job: Job) -> Option<Problem> {
        self.pumps.blocked(job)
    }

    fn compact(&self, store: Arc<Store>, due: Arc<Vec<CompactionWork>>) {
        self.compaction.start(store, due);
    }

    fn tell_clients(&self, shard: ShardId, news: ClientNews) {
        self.sessions.feeds.tell(shard, news);
    }

    fn silent_hosts(&self, shard: ShardId, table: &ClientTable, now: Instant) -> Vec<HostView> {
        self.sessions.feeds.silent(shard, table, now)
    }

    fn backup_process(&self) -> Option<u64> {
        self.backups.process.get().copied()
    }
}

macro_rules! deref_to_core {
    ($($service:ty),+) => {
        $(impl std::ops::Deref for $service {
            type Target = Arc<Core>;

            fn deref(&self) -> &Arc<Core> {
                &self.core
            }
        })+
    };
}

deref_to_core! {
    Backups, ClientSessions, Commits, Compaction, Delays, LastValueStore, Live, Mirrors, Pumps,
    Transactions, UsageMeter
}
