//! The readers during a run, and the audit at its end.

use std::sync::Arc;

use millrace_engine::group::Group;
use millrace_node::{Isolation, Peek, PeekedState, Position, Read, ReadAnswer};
use millrace_types::{ErrorCode, Offset, Refusal};

use super::history::{Contents, Piece, Sighting};
use super::producer::name;
use super::{Script, Target};
use crate::plan::transactions::{BOUND, COMPACTED, OUTPUT, PARTITIONS, TOPIC};

const AUDIT_EVERY_MS: u64 = 3_000;
/// Number of audits after which one must pass. Together they outlast every time limit.
const AUDITS_MAX: u32 = 20;
const BYTES_MAX: u64 = 1 << 20;

impl Script {
    pub(super) async fn read_any(&mut self) -> Result<(), Refusal> {
        let partition = *self.random.pick(&Vec::from_iter(0..PARTITIONS));
        let seen = self.read_all((TOPIC, partition)).await?;
        self.note(&seen);
        self.history(|it| it.sightings.push(seen));
        Ok(())
    }

    /// Waits until the queues and topics agree with the history.
    pub(crate) async fn audit(self) {
        let mut failure = String::new();
        for _ in 0..AUDITS_MAX {
            self.sleep(AUDIT_EVERY_MS).await;
            match self.compare().await {
                Ok(()) => return,
                Err(error) => failure = error.to_string(),
            }
        }
        self.broken(failure);
    }

    pub(super) async fn group(&self) -> Result<Arc<Group>, Refusal> {
        match self
            .call(|broker, _| async move { broker.group(&name("group")).await })
            .await
        {
            Err(refusal) if refusal.code == ErrorCode::NoSuchGroup => Ok(Arc::default()),
            found => Ok(found?.group),
        }
    }

    async fn compare(&self) -> anyhow::Result<()> {
        let (mut contents, mut partitions) = (Contents::new(), Vec::new());
        for target in (0..PARTITIONS)
            .map(|it| (TOPIC, it))
            .chain([(COMPACTED, 0)])
        {
            let seen = self.read_all(target).await?;
            let end = self
                .read(target, Position::Latest, Isolation::Uncommitted)
                .await?
                .next;
            anyhow::ensure!(
                seen.next == end.get(),
                "a reader of {target:?} stops before {end}"
            );
            contents
                .entry(target.0)
                .or_default()
                .extend(seen.messages.iter().map(|it| it.1));
            partitions.push(seen);
        }
        for queue in BOUND.start..=OUTPUT {
            let peek = Peek {
                address: self.address(queue),
                from: Offset::default(),
                messages_max: 1_000,
                bytes_max: BYTES_MAX,
            };
            let held = self.call(move |broker, _| async move { broker.peek(peek).await });
            let held = held.await?.messages;
            let is_leased = held.iter().any(|it| it.state == PeekedState::InFlight);
            anyhow::ensure!(!is_leased, "a message of queue {queue} stays leased");
            contents.insert(
                queue,
                held.iter().map(|it| Piece::of(&it.message)).collect(),
            );
        }
        let group = self.group().await?;
        anyhow::ensure!(group.pending().next().is_none(), "a cursor stays pending");
        let cursors = group.cursors().values().flatten();
        let cursors = cursors.map(|(at, it)| (*at, it.offset.get())).collect();
        self.history(|it| it.check_final(&contents, &partitions, &cursors))
            .map_err(anyhow::Error::msg)
    }

    async fn read_all(&self, target: Target) -> Result<Sighting, Refusal> {
        let mut seen = Sighting {
            partition: target.1,
            ..Sighting::default()
        };
        loop {
            let from = Position::Offset(Offset::new(seen.next));
            let answer = self.read(target, from, Isolation::Committed).await?;
            if answer.next.get() == seen.next {
                return Ok(seen);
            }
            let records = answer.records.iter();
            seen.messages
                .extend(records.map(|it| (it.offset.get(), Piece::of(&it.message))));
            seen.next = answer.next.get();
        }
    }

    async fn read(
        &self,
        (object, partition): Target,
        from: Position,
        isolation: Isolation,
    ) -> Result<ReadAnswer, Refusal> {
        let read = Read {
            address: self.address(object),
            partition,
            from,
            messages_max: 20,
            bytes_max: BYTES_MAX,
        };
        self.call(move |broker, _| async move { broker.read_isolated(read, isolation).await })
            .await
    }
}
