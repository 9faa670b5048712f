//! The clients of one side of a link. Each passes a job on before it settles it.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use millrace_engine::command::{Change, Dedup, DedupId, OrderedBatch, Settle};
use millrace_engine::commit::CommitId;
use millrace_engine::group::GroupName;
use millrace_engine::outbox::{LaneTarget, TargetKind};
use millrace_engine::spec::Paused;
use millrace_engine::transaction::{Decision, Enlisting, EpochRule, Participant};
use millrace_node::{
    Batch, CommitCopies, FailurePolicy, NewCursor, PlannedCommit, Receive, SettleTag, WhenFull,
};
use millrace_proto::v1;
use millrace_storage::records::push_record;
use millrace_types::{Address, Offset, Refusal};
use prost::Message as _;

use crate::plan::links::{BEGUN, DONE, EVENTS, NEW, TABLE};
use crate::transactions::Script;

pub(crate) const CLIENT_KINDS: usize = 9;
/// The name of the group, and the subject of every message.
pub(crate) const GROUP: &str = "linked";

/// What the clients of both clusters share.
#[derive(Default)]
pub(crate) struct JobLedger {
    pub(crate) last: u64,
    /// The jobs that `NEW` has acknowledged since the last forced promotion.
    pub(crate) acknowledged: BTreeSet<String>,
    /// The jobs that have been seen at the receiver.
    pub(crate) arrived: BTreeSet<String>,
    /// The keys of `TABLE` that are to be deleted.
    keys: Vec<String>,
    pub(crate) is_over: bool,
    /// True from the order of a planned promotion on.
    pub(crate) is_promoting: bool,
    /// True if the brief queue was deleted before that order, and not declared since.
    pub(crate) is_brief_deleted: bool,
}

pub(crate) struct LinkClient {
    pub(crate) script: Script,
    pub(crate) ledger: Rc<RefCell<JobLedger>>,
}

pub(super) fn group() -> GroupName {
    GroupName::new("sim", GROUP).expect("the name is valid")
}

impl LinkClient {
    /// Repeats one kind of work, whatever is refused.
    pub(crate) async fn run(mut self, kind: usize) {
        while !self.ledger.borrow().is_over {
            let (done, pause_ms_max) = match kind {
                0 => (self.feed(NEW).await, 600),
                1 => (self.feed(EVENTS).await, 2_000),
                2 => (self.work(NEW).await, 100),
                3 => (self.work(BEGUN).await, 100),
                4 => (self.read_events().await, 1_000),
                5 => (self.transact().await, 6_000),
                6 => (self.update_table().await, 2_000),
                7 => (self.use_brief().await, 3_000),
                _ => (self.block_lanes().await, 8_000),
            };
            self.script.note(&(kind, &done));
            self.linger(if done.is_ok() { pause_ms_max } else { 2_000 })
                .await;
        }
    }

    pub(crate) async fn feed(&self, object: usize) -> Result<(), Refusal> {
        let job = self.job();
        self.publish(object, &job.encode_to_vec(), None).await?;
        self.ledger
            .borrow_mut()
            .acknowledged
            .extend((object == NEW).then_some(job.id));
        Ok(())
    }

    pub(crate) async fn pause(&self, paused: Paused) -> Result<(), Refusal> {
        let address = self.script.address(DONE);
        let call = self
            .script
            .call(move |it, _| async move { it.manage(&address, Change::Pause(paused)).await });
        call.await.map(drop)
    }

    /// Passes on all events behind the group's cursor, and commits it.
    pub(crate) async fn read_events(&self) -> Result<(), Refusal> {
        let (events, next) = self.read(EVENTS, self.cursor().await?).await?;
        for event in events {
            self.publish(BEGUN, &event.message, None).await?;
        }
        self.commit_cursor(next).await
    }

    async fn commit_cursor(&self, offset: Offset) -> Result<(), Refusal> {
        let topic = self.script.address(EVENTS);
        let cursors = vec![NewCursor {
            topic,
            partition: 0,
            offset: Some(offset),
            text: String::new(),
        }];
        self.script
            .call(move |it, _| async move {
                it.commit_cursors(&group(), None, cursors).await?.remove(0)
            })
            .await
    }

    async fn linger(&mut self, millis_max: u64) {
        let millis = self.script.random.within(0, millis_max);
        self.script.sleep(millis).await;
    }

    pub(super) fn job(&self) -> v1::Message {
        let mut ledger = self.ledger.borrow_mut();
        ledger.last += 1;
        let id = ledger.last.to_string();
        v1::Message {
            key: id.clone(),
            id,
            subject: GROUP.into(),
            ..v1::Message::default()
        }
    }

    async fn publish(
        &self,
        object: usize,
        message: &[u8],
        id: Option<DedupId>,
    ) -> Result<(), Refusal> {
        self.publish_to(self.script.address(object), message, id)
            .await
    }

    pub(super) async fn publish_to(
        &self,
        address: Address,
        message: &[u8],
        id: Option<DedupId>,
    ) -> Result<(), Refusal> {
        let mut records = Vec::new();
        push_record(&mut records, message);
        let published = self.script.call(move |broker, _| async move {
            let batch = Batch {
                partition: Some(0),
                count: 1,
                records: records.into(),
                dedup: id.map(|id| Dedup { id, age_ms: 0 }),
                pipeline: None,
                produced: None,
                is_packed: false,
            };
            broker.publish(&address, vec![batch]).await.remove(0)
        });
        published.await.map(drop)
    }

    async fn work(&mut self, queue: usize) -> Result<(), Refusal> {
        let receive = Receive {
            address: self.script.address(queue),
            messages_max: 3,
            bytes_max: 1 << 20,
            wait: Duration::from_secs(2),
            lease: None,
            id: None,
            policy: FailurePolicy::Requeue,
        };
        let taken = self
            .script
            .call(move |it, _| async move { it.receive(receive).await })
            .await?;
        let millis_max = *self.script.random.pick(&[0, 200, 1_200]);
        self.linger(millis_max).await;
        for delivery in taken {
            let mut tag = SettleTag {
                tag: delivery.tag,
                settle: Settle::Accept,
                lease: None,
            };
            match self.script.random.below(10) {
                0 => {
                    tag.settle = Settle::Reject {
                        note: String::new(),
                    }
                }
                1 => {
                    tag.settle = Settle::Retry {
                        delay_ms: Some(500),
                        note: String::new(),
                    }
                }
                2..=4 => self.publish(queue + 1, &delivery.message, None).await?,
                _ => {
                    self.commit(tag, queue + 1, delivery.message).await?;
                    continue;
                }
            }
            self.script
                .call(move |it, _| async move { it.settle(None, vec![tag]).await.remove(0) })
                .await?;
        }
        Ok(())
    }

    async fn commit(&self, tag: SettleTag, to: usize, message: Bytes) -> Result<(), Refusal> {
        let (address, key) = (
            self.script.address(to),
            DedupId::of_message(&self.job().id).key(),
        );
        let committed = self.script.call(move |broker, age_ms| async move {
            let view = broker.catalogue().borrow().clone();
            let (home, log) = view.require(&address)?.queue().unwrap_or_default();
            let (mut copies, settlements) = (CommitCopies::default(), vec![tag]);
            copies.add(
                &address,
                LaneTarget {
                    log,
                    home,
                    kind: TargetKind::Queue,
                },
                message,
            )?;
            let commit = PlannedCommit {
                id: CommitId {
                    key,
                    account: "sim".into(),
                    age_ms,
                },
                home: broker.commit_home(None, &settlements, "worker").await?,
                settlements,
                cursors: None,
                copies,
                when_full: WhenFull::Wait,
                patience: Duration::from_secs(1),
                arrival_wait: Duration::from_millis(10),
            };
            broker.commit(commit).await
        });
        committed.await.map(drop)
    }

    async fn transact(&mut self) -> Result<(), Refusal> {
        let init = self
            .script
            .call(|it, _| async move { it.init_producer(&group(), 5_000, None).await });
        let (producer, partition) = (
            init.await?,
            Participant::Partition(self.script.address(EVENTS), 0),
        );
        let enlisted = self.script.call(move |it, _| async move {
            it.enlist(&group(), producer, vec![partition], Enlisting::Add)
                .await
        });
        let ordered = OrderedBatch {
            producer: DedupId::key_of_producer(&producer.id.to_le_bytes()),
            epoch: producer.epoch.into(),
            sequence: 0,
            continues: false,
        };
        let id = DedupId::Transactional(ordered, enlisted.await?);
        self.publish(EVENTS, &self.job().encode_to_vec(), Some(id))
            .await?;
        self.linger(1_000).await;
        let decision = *self
            .script
            .random
            .pick(&[Decision::Abort, Decision::Commit]);
        let ended = self.script.call(move |it, _| async move {
            it.end_transaction(&group(), producer, decision, EpochRule::Raise)
                .await
        });
        ended.await.map(drop)
    }

    /// Adds a key, and deletes the one that was added four steps before.
    async fn update_table(&self) -> Result<(), Refusal> {
        let row = self.job();
        self.publish(TABLE, &row.encode_to_vec(), None).await?;
        self.ledger.borrow_mut().keys.push(row.key);
        if self.ledger.borrow().keys.len() <= 4 {
            return Ok(());
        }
        let key = self.ledger.borrow_mut().keys.remove(0);
        let tombstone = v1::Message {
            key,
            no_payload: true,
            ..self.job()
        };
        self.publish(TABLE, &tombstone.encode_to_vec(), None).await
    }

    /// Keeps committed jobs in their outbox for a while.
    async fn block_lanes(&mut self) -> Result<(), Refusal> {
        if self.script.random.percent(40) {
            self.pause(Paused::Publishing).await.ok();
            self.linger(5_000).await;
        }
        self.pause(Paused::Nothing).await
    }
}
