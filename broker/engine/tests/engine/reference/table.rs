//! Generates rows until every pair of values has taken effect in one of them.

use super::Effects;
use super::dimensions::{Dimension, Row, Value, go_together, name};

/// SplitMix64, so that a seed means the same on every machine and with every library.
pub(super) struct Random(u64);

impl Random {
    pub(super) const fn new(seed: u64) -> Self {
        Self(seed)
    }

    pub(super) const fn number(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let x = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        x ^ (x >> 31)
    }

    pub(super) fn below(&mut self, end: usize) -> usize {
        usize::try_from(self.number() % end as u64).unwrap()
    }

    pub(super) fn one_in(&mut self, cases: usize) -> bool {
        self.below(cases) == 0
    }

    pub(super) fn of<T: Clone>(&mut self, all: &[T]) -> T {
        all[self.below(all.len())].clone()
    }

    pub(super) fn any<T>(&mut self, all: impl IntoIterator<Item = T>) -> Option<T> {
        let mut all: Vec<T> = all.into_iter().collect();
        let index = self.below(all.len().max(1));
        (index < all.len()).then(|| all.swap_remove(index))
    }
}

/// The pairs that have not taken effect yet.
pub(super) struct Table(Vec<[Value; 2]>);

fn values(dimension: Dimension) -> impl Iterator<Item = Value> {
    (0..dimension.values().len()).map(move |value| (dimension, value))
}

fn fits(chosen: &[Value], new: Value) -> bool {
    let agrees = |old: &Value| *old == new || old.0 != new.0 && go_together(*old, new);
    chosen.iter().all(agrees)
}

impl Table {
    pub(super) fn new() -> Self {
        let all = || Dimension::ALL.iter().copied().flat_map(values);
        let pairs = all().flat_map(|one| all().map(move |other| [one, other]));
        let possible = |[one, other]: &[Value; 2]| one.0 < other.0 && go_together(*one, *other);
        Self(pairs.filter(possible).collect())
    }

    /// A row with many of the pairs that are left; `None` if none is left.
    pub(super) fn next_row(&self, random: &mut Random) -> Option<Row> {
        if self.0.is_empty() {
            return None;
        }
        let mut chosen = Vec::new();
        for _ in 0..self.0.len().min(200) {
            let pair = random.of(&self.0);
            if pair.iter().all(|value| fits(&chosen, *value)) {
                chosen.retain(|value| !pair.contains(value));
                chosen.extend(pair);
            }
        }
        let mut row = Row::PLAIN;
        for dimension in Dimension::ALL {
            let value = random.any(values(*dimension).filter(|it| fits(&chosen, *it)));
            chosen.extend(value);
            row.0[*dimension as usize] = value.unwrap().1;
        }
        Some(row)
    }

    /// Removes the pairs of a row in which both values have decided something.
    pub(super) fn strike(&mut self, row: Row, effects: &Effects) {
        let decided = |(it, value): &Value| row.value(*it) == *value && effects.contains(it);
        self.0.retain(|pair| !pair.iter().all(decided));
    }

    pub(super) fn left(&self) -> Vec<String> {
        let names = self.0.iter().map(|pair| pair.map(name).join(" with "));
        names.collect()
    }
}
