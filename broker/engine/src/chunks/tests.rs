//! Compares the map with a tree, and counts searches for the tests of its users.

extern crate std;

use alloc::collections::BTreeMap;
use core::cell::Cell;

use proptest::prelude::*;

use super::*;

std::thread_local! {
    static SEARCHES: Cell<u64> = const { Cell::new(0) };
}

pub(super) fn count_search() {
    SEARCHES.set(SEARCHES.get() + 1);
}

/// Number of binary searches that `work` makes in all maps.
pub(crate) fn searches(work: impl FnOnce()) -> u64 {
    let before = SEARCHES.get();
    work();
    SEARCHES.get() - before
}

fn check(chunks: &Chunks<u16, u32>, plain: &BTreeMap<u16, u32>) {
    assert!(chunks.iter().eq(plain.iter()));
    assert!(chunks.iter().rev().eq(plain.iter().rev()));
    assert_eq!(chunks.len(), plain.len());
    assert_eq!(chunks.first(), plain.first_key_value());
    assert_eq!(chunks.last(), plain.last_key_value());
    let small = |chunk: &&Chunk<u16, u32>| chunk.entries.len() <= CHUNK_MAX / 8;
    let pairs = chunks.chunks().windows(2);
    let wasted = pairs.filter(|pair| pair.iter().all(|chunk| small(&chunk)));
    assert_eq!(wasted.count(), 0, "neighbours that could be one");
    assert!(chunks.chunks().iter().all(|it| it.first == it.entries[0].0));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(60))]

    #[test]
    fn chunks_do_what_a_tree_does_and_copies_stay_what_they_were(
        runs in prop::collection::vec((0..3_u8, 0..4000_u16, 1..900_u16, 1..5_u16), 1..20),
    ) {
        let mut chunks = Chunks::new();
        let mut plain = BTreeMap::new();
        let mut copies = Vec::new();
        for (kind, start, count, step) in runs {
            copies.push((chunks.clone(), plain.clone()));
            for key in (0..count).map(|n| start + n * step) {
                match kind {
                    0 | 1 => {
                        let value = u32::from(kind) * 7 + u32::from(start);
                        prop_assert_eq!(chunks.insert(key, value), plain.insert(key, value));
                    }
                    _ => prop_assert_eq!(chunks.remove(&key), plain.remove(&key)),
                }
            }
            check(&chunks, &plain);
            let latest = start + (count - 1) * step;
            let near = latest.saturating_sub(2)..latest + 12;
            for key in near.chain([start, start + 1, 0, u16::MAX]) {
                prop_assert_eq!(chunks.get(&key), plain.get(&key));
                prop_assert!(chunks.from(key).eq(plain.range(key..)));
                let after = plain.range(key..).filter(|(k, _)| **k > key);
                prop_assert!(chunks.after(Some(key)).eq(after));
                prop_assert_eq!(chunks.last_upto(&key), plain.range(..=key).next_back());
            }
        }
        for (copy, plain) in &copies {
            check(copy, plain);
        }
        let bytes = postcard::to_vec(&chunks).unwrap();
        prop_assert_eq!(&bytes, &postcard::to_vec(&plain).unwrap());
        prop_assert_eq!(postcard::from_bytes::<Chunks<u16, u32>>(&bytes), Ok(chunks));
    }
}

proptest! {
    #[test]
    fn a_map_of_hardly_any_entries_does_what_a_tree_does(
        steps in prop::collection::vec((0..6_u8, 0..3_u16), 1..40),
    ) {
        let (mut chunks, mut plain) = (Chunks::new(), BTreeMap::new());
        for (value, (kind, key)) in (0_u32..).zip(steps) {
            let copy = (chunks.clone(), plain.clone());
            match kind {
                0 => prop_assert_eq!(chunks.insert(key, value), plain.insert(key, value)),
                1 if plain.range(key..).next().is_none() => {
                    chunks.push(key, value);
                    plain.insert(key, value);
                }
                2 => {
                    chunks.iter_mut().for_each(|(_, it)| *it += 1);
                    plain.values_mut().for_each(|it| *it += 1);
                    let last = plain.iter_mut().next_back().map(|(key, it)| (*key, it));
                    prop_assert_eq!(chunks.last_mut(), last);
                    prop_assert_eq!(chunks.get_mut(&key), plain.get_mut(&key));
                }
                _ => prop_assert_eq!(chunks.remove(&key), plain.remove(&key)),
            }
            check(&chunks, &plain);
            check(&copy.0, &copy.1);
            prop_assert_eq!(chunks.is_empty(), plain.is_empty());
            prop_assert_eq!(chunks.get(&1), plain.get(&1));
            prop_assert!(chunks.from(1).eq(plain.range(1..)));
            prop_assert!(chunks.after(Some(1)).eq(plain.range(2..)));
            prop_assert_eq!(chunks.last_upto(&1), plain.range(..=1).next_back());
        }
    }
}

#[test]
fn little_memory_is_unused_in_whatever_order_keys_arrive() {
    let scattered: fn(u32) -> u32 = |n| n.wrapping_mul(0x9e37_79b9);
    let in_lanes: fn(u32) -> u32 = |n| ((n % 10) << 20) | n;
    for key in [scattered, in_lanes] {
        let (mut chunks, mut copy) = (ChunkSet::new(), ChunkSet::new());
        for n in 0..30_000 {
            chunks.add(key(n));
            // A checkpoint shares the chunks, so that the next change copies them.
            if n % 7_000 == 0 {
                copy = chunks.clone();
            }
        }
        let room: usize = chunks.chunks().iter().map(|it| it.entries.capacity()).sum();
        assert!(room < 35_000, "room for {room} entries");
        assert_eq!((chunks.len(), copy.len()), (30_000, 28_001));
    }
}

#[test]
fn keys_out_of_order_are_refused() {
    for keys in [[(2_u16, 1_u32), (1, 1)], [(1, 1), (1, 1)]] {
        let mut bytes = alloc::vec![2_u8];
        for (key, value) in keys {
            bytes.extend(postcard::to_vec(&key).unwrap());
            bytes.extend(postcard::to_vec(&value).unwrap());
        }
        assert!(postcard::from_bytes::<Chunks<u16, u32>>(&bytes).is_err());
    }
}

#[test]
fn a_copy_shares_all_but_what_changes() {
    let mut chunks: Chunks<u32, u32> = (0..10_000).map(|n| (n, n)).collect();
    let copy = chunks.clone();
    *chunks.get_mut(&5_000).unwrap() += 1;
    let both = chunks.chunks().iter().zip(copy.chunks());
    let own = both
        .filter(|(a, b)| !Arc::ptr_eq(&a.entries, &b.entries))
        .count();
    assert_eq!(own, 1);
    assert_eq!(copy.get(&5_000), Some(&5_000));
}
