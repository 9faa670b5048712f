//! Reads all that one side of a link holds, and compares it with the other.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::ensure;
use bytes::Bytes;
use millrace_node::{Isolation, Peek, Position, Read, Record};
use millrace_proto::v1;
use millrace_types::{Address, ErrorCode, Offset, Refusal};
use prost::Message as _;

use super::LinkClient;
use super::clients::group;
use crate::plan::links::{BEGUN, BOUND, DONE, EVENTS, NEW, TABLE};

const WATCH_EVERY_MS: u64 = 250;

#[derive(Debug, Default, PartialEq)]
pub(crate) struct Holdings {
    pub(crate) cursor: Offset,
    pub(crate) events: Vec<Record>,
    /// The keys of the compacted topic that are not deleted.
    table: BTreeSet<String>,
    /// The sorted jobs of each queue and its dead letters, between which expiry moves them.
    queues: BTreeMap<usize, Vec<String>>,
}

fn decode(message: &Bytes) -> v1::Message {
    v1::Message::decode(message.clone()).expect("the clients publish messages")
}

impl Holdings {
    /// Checks that these jobs are in the chain of queues.
    pub(crate) fn check_jobs(&self, expected: &BTreeSet<String>) -> anyhow::Result<()> {
        let missing = expected - &self.jobs();
        ensure!(missing.is_empty(), "the jobs {missing:?} are in no queue");
        Ok(())
    }

    /// Checks that a receiver is equal to its source. Bindings may have copied more on one side.
    pub(crate) fn check_equal(&self, source: &Self) -> anyhow::Result<()> {
        let offsets = |it: &Self| Vec::from_iter(it.events.iter().map(|it| it.offset.get()));
        ensure!(
            self.events == source.events,
            "events {:?} are not {:?}",
            offsets(self),
            offsets(source)
        );
        ensure!(
            self.table == source.table,
            "keys {:?} are not {:?}",
            self.table,
            source.table
        );
        ensure!(
            self.cursor == source.cursor,
            "cursor {} is not {}",
            self.cursor,
            source.cursor
        );
        for queue in NEW..=DONE {
            let (own, other) = (&self.queues[&queue], &source.queues[&queue]);
            ensure!(
                own == other,
                "queue {queue} has {own:?} instead of {other:?}"
            );
        }
        Ok(())
    }

    /// Checks that an offset has the same event on both sides, if both have one.
    pub(crate) fn check_offsets(&self, other: &Self) -> anyhow::Result<()> {
        for own in &self.events {
            let twin = other.events.iter().find(|it| it.offset == own.offset);
            ensure!(
                twin.is_none_or(|it| it == own),
                "offset {} has two messages",
                own.offset
            );
        }
        Ok(())
    }

    /// Checks that the bound queue has each event, and returns how many messages it has besides.
    pub(crate) fn surplus_copies(&self) -> anyhow::Result<usize> {
        let mut copies = self.queues[&BOUND].clone();
        for event in self.events.iter().map(|it| decode(&it.message).id) {
            let found = copies.binary_search(&event);
            copies.remove(found.map_err(|_| anyhow::anyhow!("event {event} is not copied"))?);
        }
        Ok(copies.len())
    }

    fn jobs(&self) -> BTreeSet<String> {
        self.queues
            .range(NEW..)
            .flat_map(|it| it.1.iter().cloned())
            .collect()
    }
}

impl LinkClient {
    /// Reads in the direction in which jobs move, so that none escapes.
    pub(crate) async fn holdings(&self) -> Result<Holdings, Refusal> {
        let mut all = Holdings {
            cursor: self.cursor().await?,
            ..Holdings::default()
        };
        all.events = self.read(EVENTS, Offset::default()).await?.0;
        for row in self.read(TABLE, Offset::default()).await?.0 {
            let row = decode(&row.message);
            match row.no_payload {
                true => all.table.remove(&row.key),
                false => all.table.insert(row.key),
            };
        }
        for queue in [BOUND, NEW, BEGUN, DONE] {
            let (address, jobs) = (
                self.script.address(queue),
                all.queues.entry(queue).or_default(),
            );
            let dead = address.dead_letter();
            for address in [address].into_iter().chain(dead) {
                jobs.extend(self.jobs_in(address).await?);
            }
            jobs.sort();
        }
        Ok(all)
    }

    pub(super) async fn jobs_in(&self, address: Address) -> Result<Vec<String>, Refusal> {
        let peek = Peek {
            address,
            from: Offset::default(),
            messages_max: 1_000,
            bytes_max: 1 << 20,
        };
        let peeked = (self.script).call(move |it, _| async move { it.peek(peek).await });
        let held = peeked.await?.messages;
        Ok(held.iter().map(|it| decode(&it.message).id).collect())
    }

    /// Checks again and again that a forced promotion would miss no job that has arrived.
    pub(crate) async fn watch_standby(self) {
        while !self.ledger.borrow().is_over {
            if let Ok(now) = self.holdings().await {
                let handled = now.events.iter().filter(|it| it.offset < now.cursor);
                let arrived = &mut self.ledger.borrow_mut().arrived;
                arrived.extend(handled.map(|it| decode(&it.message).id).chain(now.jobs()));
                if let Err(error) = now.check_jobs(arrived) {
                    self.script
                        .state
                        .watch
                        .violated("standby", error.to_string());
                }
            }
            self.script.sleep(WATCH_EVERY_MS).await;
        }
    }

    pub(super) async fn cursor(&self) -> Result<Offset, Refusal> {
        let group = match self
            .script
            .call(|it, _| async move { it.group(&group()).await })
            .await
        {
            Err(refusal) if refusal.code == ErrorCode::NoSuchGroup => return Ok(Offset::default()),
            found => found?.group,
        };
        let first = group.cursors().values().flatten().next();
        Ok(first.map(|(_, it)| it.offset).unwrap_or_default())
    }

    /// The committed records from an offset on, and the offset behind them.
    pub(super) async fn read(
        &self,
        topic: usize,
        mut next: Offset,
    ) -> Result<(Vec<Record>, Offset), Refusal> {
        let mut records = Vec::new();
        loop {
            let read = Read {
                address: self.script.address(topic),
                partition: 0,
                from: Position::Offset(next),
                messages_max: 1_000,
                bytes_max: 1 << 20,
            };
            let call = self.script.call(move |it, _| async move {
                it.read_isolated(read, Isolation::Committed).await
            });
            let answer = call.await?;
            if answer.next <= next {
                return Ok((records, next));
            }
            records.extend(answer.records);
            next = answer.next;
        }
    }
}
