//! Reads which records the source of a compacted copy has kept. Kafka, and a source below feature
//! level 6, show that and their size only by sending the records.

use futures::StreamExt as _;
use millrace_engine::mirror::MirrorAppend;
use millrace_types::{Offset, Refusal};

use crate::base::refusals::not_yet;
use crate::services::mirrors::LinkFrames;
use crate::services::mirrors::book::LogPair;
use crate::services::mirrors::driver::LinkDriver;
use crate::services::mirrors::pulling::FRAME_WITHIN;
use crate::services::mirrors::remote::{RemoteSource, named};
use crate::services::mirrors::state_calls::StateCall;
use crate::services::mirrors::wire::{LogChunk, NamedLogs, decode};

#[derive(Default)]
pub(super) struct SourceReader {
    /// Has its own connections, since the link checks Kafka's history on each new one of its own.
    kafka: Option<RemoteSource>,
    /// The pull that goes on behind `last`.
    frames: Option<LinkFrames>,
    last: MirrorAppend,
    /// The end of the source's partition when its records were last sent.
    end: Offset,
}

impl SourceReader {
    pub(super) async fn open(driver: &LinkDriver) -> Result<Self, Refusal> {
        let mut reader = Self::default();
        if driver.source.is_kafka() {
            let source = RemoteSource::new(&driver.mirrors, driver.source.link.clone());
            // A client needs the metadata before it can fetch.
            source.kafka_revision().await?;
            reader.kafka = Some(source);
        }
        Ok(reader)
    }

    /// The size that the source's partitions would have here. Stops reading beyond `bytes_max`.
    pub(super) async fn measure(
        &mut self,
        driver: &LinkDriver,
        pairs: &[LogPair],
        bytes_max: u64,
    ) -> Result<u64, Refusal> {
        let mut bytes = 0;
        for pair in pairs {
            let mut next = Some(Offset::default());
            while let Some(from) = next.filter(|_| bytes <= bytes_max) {
                self.read(driver, pair, from).await?;
                bytes += self.last.runs.iter().map(|it| it.batch.bytes).sum::<u64>();
                next = Some(self.last.to).filter(|to| from < *to && *to < self.end);
            }
        }
        Ok(bytes)
    }

    /// A page that begins at or before an offset. It ends there if the source has no more.
    pub(super) async fn kept(
        &mut self,
        driver: &LinkDriver,
        pair: &LogPair,
        from: Offset,
    ) -> Result<&MirrorAppend, Refusal> {
        if self.last.source.log == pair.there.1 && (self.last.from..self.last.to).contains(&from) {
            return Ok(&self.last);
        }
        let call = StateCall::Kept(asked(pair, from));
        if self.kafka.is_none()
            && self.frames.is_none()
            && let Some(kept) = driver.source.state_if_known::<MirrorAppend>(call).await?
        {
            self.last = checked(driver, pair, from, kept)?;
        } else {
            self.read(driver, pair, from).await?;
        }
        Ok(&self.last)
    }

    async fn read(
        &mut self,
        driver: &LinkDriver,
        pair: &LogPair,
        from: Offset,
    ) -> Result<(), Refusal> {
        if let Some(source) = &self.kafka {
            (self.last, self.end) = Box::pin(driver.kept_by_kafka(source, pair, from)).await?;
            return Ok(());
        }
        let follows = (self.last.source.log, self.last.to) == (pair.there.1, from);
        let mut frames = match self.frames.take().filter(|_| follows) {
            Some(frames) => frames,
            None => driver.source.pull(asked(pair, from)).await?,
        };
        let frame = driver
            .mirrors
            .host
            .within(FRAME_WITHIN, frames.next())
            .await;
        let frame = frame
            .flatten()
            .ok_or_else(|| not_yet("the source has sent nothing"))??;
        match decode::<Vec<LogChunk>>(&frame)?.pop() {
            Some(chunk) => {
                self.last = checked(driver, pair, from, chunk.append)?;
                (self.end, self.frames) = (chunk.size.end, Some(frames));
            }
            None if follows => (self.last.from, self.last.runs) = (from, Vec::new()),
            None => return Err(not_yet("the source lacks the partition")),
        }
        Ok(())
    }
}

fn asked(pair: &LogPair, from: Offset) -> NamedLogs {
    let mut asked = named(pair.there.0, std::slice::from_ref(pair));
    asked.logs[0].1.from = from;
    asked
}

fn checked(
    driver: &LinkDriver,
    pair: &LogPair,
    from: Offset,
    kept: MirrorAppend,
) -> Result<MirrorAppend, Refusal> {
    kept.check()?;
    let life = (driver.book.borrow().logs.get(&pair.here.1)).and_then(|it| it.life);
    let is_same = (kept.source.log, Some(kept.source.life)) == (pair.there.1, life);
    match is_same && kept.from == from && kept.to >= from {
        true => Ok(kept),
        false => Err(not_yet("the partition has changed at the source")),
    }
}
