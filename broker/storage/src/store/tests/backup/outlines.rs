//! Sets of live offsets, and the stored form of outlines and chunks.

use super::*;

fn log_of(live: &[Range<u64>]) -> LogOutline {
    LogOutline {
        log: LOG,
        end: Offset::new(1000),
        live: live.iter().cloned().map(typed).collect(),
        bytes: 100,
        is_thinned: false,
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]
    #[test]
    fn live_offsets_are_exactly_those_collected(
        model in prop::collection::btree_set(0..400_u64, 0..250),
        asked in (0..410_u64, 0..410_u64),
    ) {
        let live: LiveOffsets = model.iter().map(|it| typed(*it..it + 1)).collect();
        let decoded = postcard::from_bytes(&postcard::to_vec(&live).unwrap());
        prop_assert_eq!(decoded.as_ref(), Ok(&live));

        let asked = asked.0..asked.1;
        let expected: Vec<u64> = asked.clone().filter(|it| model.contains(it)).collect();
        let within = live.within(typed(asked.clone()));
        let within: Vec<u64> = within.flat_map(|it| it.start.get()..it.end.get()).collect();
        prop_assert_eq!(live.count(typed(asked)), expected.len() as u64);
        prop_assert_eq!(within, expected);
        prop_assert_eq!(live.messages(), model.len() as u64);
        prop_assert!(live.ranges().is_sorted_by(|one, other| one.end < other.start));
    }
}

#[test]
fn a_list_with_an_empty_range_an_overflow_or_half_a_range_is_refused() {
    for numbers in [&[3, 0][..], &[u64::MAX, 1], &[1, u64::MAX], &[1, 1, 5]] {
        let encode = |number| postcard::to_vec(number).unwrap();
        let encoded: Vec<u8> = numbers.iter().flat_map(encode).collect();
        let stored = postcard::to_vec(&encoded).unwrap();
        assert!(
            postcard::from_bytes::<LiveOffsets>(&stored).is_err(),
            "{numbers:?}"
        );
    }
}

#[test]
fn only_live_offsets_outside_the_kept_chunks_are_uncovered() {
    let log = log_of(&[5..10, 20..30, 40..50]);
    let uncovered = |kept: &[Range<u64>]| {
        let found = log.uncovered(kept.iter().cloned().map(typed)).into_iter();
        Vec::from_iter(found.map(|it| (it.offsets.start.get(), it.offsets.end.get())))
    };
    assert_eq!(uncovered(&[]), [(5, 50)]);
    assert_eq!(uncovered(&[0..10, 20..30]), [(40, 50)]);
    assert_eq!(
        uncovered(&[7..25, 8..9, 45..60, 70..80]),
        [(5, 7), (25, 45)]
    );
    assert_eq!(log.bytes_within(typed(0..25)), 40);
}

#[test]
fn a_chunk_is_not_reused_for_messages_that_are_alive_again() {
    let base = log_of(&[5..10, 20..30]);
    let later = log_of(&[6..7, 8..10, 19..22]);
    assert!(later.may_reuse(&base, typed(0..19)));
    assert!(later.may_reuse(&base, typed(20..30)));
    assert!(!later.may_reuse(&base, typed(0..20)));
    assert!(!base.may_reuse(&later, typed(6..10)));
}

#[test]
fn an_outline_is_stored_as_it_always_was() {
    let outline = ShardOutline {
        shard: SHARD,
        index: LogIndex::new(9),
        term: Term::new(2),
        logs: vec![log_of(&[5..10, 200..203])],
    };
    let stored = [1, 9, 2, 1, 7, 0xe8, 7, 5, 5, 5, 0xbe, 1, 3, 100, 0];
    assert_eq!(postcard::to_vec(&outline).unwrap(), stored);
    assert_eq!(postcard::from_bytes(&stored), Ok(outline));
}
