//! Dedup ids on their way to a standby.

use millrace_engine::command::{Dedup, DedupId, PurgeExtras};
use millrace_engine::mirror::{CopyChange, CopyStep, IdCursor, IdPage};

use super::*;

fn with_id(number: u64) -> Command {
    let id = DedupId::of_message(&number.to_string());
    Command::Publish {
        log: QUEUE,
        batch: batch(1),
        dedup: Some(Dedup { id, age_ms: 0 }),
    }
}

impl Site {
    /// Copies the ids of the source's messages at these offsets, and returns the number of pages.
    fn copy_ids(&mut self, source: &Self, offsets: Range<u64>) -> usize {
        let (offsets, producers) = (at(offsets.start)..at(offsets.end), None);
        let (mut asked, mut pages) = (IdCursor { offsets, producers }, 0);
        while pages == 0 || !asked.offsets.is_empty() {
            let (page, rest) = source.bench.shard.id_page(QUEUE, asked).unwrap();
            assert_eq!(self.apply(self.ids(1, vec![page])), Outcome::Done);
            (asked, pages) = (rest, pages + 1);
        }
        pages
    }

    fn ids(&self, pass: u64, pages: Vec<IdPage>) -> MirrorChange {
        let (epoch, step) = (self.epoch(), CopyStep::Ids(pages));
        MirrorChange::Copy(CopyChange { epoch, pass, step })
    }
}

#[test]
fn ids_come_in_pages_and_only_for_messages_that_have_arrived() {
    let (mut east, mut west) = pair(usual());
    (0..5_000).for_each(|it| drop(east.bench.apply(with_id(it))));
    west.copy(&east, QUEUE, vec![run(0..5_000)]);
    east.apply(with_id(5_000));

    assert_eq!(west.copy_ids(&east, 10..5_001), 2);

    assert_eq!(west.bench.shard.dedup_ids_of(QUEUE), 4_990);
    west.promote(Promotion::Planned);
    let repeated = Outcome::Repeated(at(4_999)..at(5_000));
    assert_eq!(west.apply(with_id(4_999)), repeated);
    assert!(matches!(west.apply(with_id(5_000)), Outcome::Appended(_)));
}

#[test]
fn a_copied_id_ends_with_its_window_at_the_source() {
    let (mut east, mut west) = pair(usual());
    west.bench.pass(1_000_000);
    east.bench.pass(1_000_000);
    east.apply(with_id(0));
    let half_ms = east.bench.queue().spec().dedup_ms / 2;
    west.bench.pass(half_ms);
    west.copy_queue(&east);
    west.copy_ids(&east, 0..1);
    west.promote(Promotion::Planned);

    west.bench.pass(half_ms - 1);
    assert!(matches!(west.apply(with_id(0)), Outcome::Repeated(_)));
    west.bench.pass(1);
    assert!(matches!(west.apply(with_id(0)), Outcome::Appended(_)));
}

#[test]
fn ids_that_the_source_has_purged_are_forgotten() {
    let (mut east, mut west) = pair(usual());
    east.apply(with_id(0));
    west.copy_queue(&east);
    west.copy_ids(&east, 0..1);
    assert_eq!(west.bench.shard.dedup_ids_of(QUEUE), 1);
    let also = Some(PurgeExtras {
        dedup_ids: true,
        ..PurgeExtras::default()
    });
    east.apply(Command::Purge { queue: QUEUE, also });

    west.copy_ids(&east, 1..1);

    assert_eq!(west.bench.shard.dedup_ids_of(QUEUE), 0);
}

#[test]
fn a_step_of_an_earlier_pass_or_a_promoted_link_is_refused() {
    let (_, mut west) = pair(usual());
    let [first, second] = [1, 2].map(|pass| west.ids(pass, Vec::new()));
    assert_eq!(Command::from(first.clone()).needs().unwrap().level, 6);
    assert_eq!(west.apply(second.clone()), Outcome::Done);
    assert!(matches!(west.apply(first), Outcome::Refused(_)));
    west.promote(Promotion::Forced);
    assert!(matches!(west.apply(second), Outcome::Refused(_)));
}
