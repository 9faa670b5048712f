//! Decides which `basic.ack`s confirm the publishes of a channel, which are stored in any order.
//! Pure.

use std::collections::BTreeSet;

use crate::wire::Reply;

#[derive(Debug, Default)]
pub(super) struct Confirms {
    /// Numbers of the publishes without a result.
    undecided: BTreeSet<u64>,
    /// Numbers that the client has not been told of.
    stored: Vec<u64>,
}

impl Confirms {
    pub(super) fn begin(&mut self, number: u64) {
        self.undecided.insert(number);
    }

    pub(super) fn store(&mut self, number: u64) {
        self.undecided.remove(&number);
        self.stored.push(number);
    }

    /// Returns the nack, which has to be sent before later acks.
    pub(super) fn refuse(&mut self, number: u64) -> Reply<'static> {
        self.undecided.remove(&number);
        Reply::Nack(number)
    }

    /// Takes the acks that are due. One covers all numbers before the first undecided publish.
    pub(super) fn take_acks(&mut self) -> Vec<Reply<'static>> {
        self.stored.sort_unstable();
        let open = self.undecided.first().copied().unwrap_or(u64::MAX);
        let (covered, single) = self
            .stored
            .split_at(self.stored.partition_point(|it| *it < open));
        let first = covered.last().map(|&tag| (tag, covered.len() > 1));
        let acks = first
            .into_iter()
            .chain(single.iter().map(|&tag| (tag, false)));
        let acks = acks.map(|(tag, multiple)| Reply::Ack { tag, multiple });
        let acks = acks.collect();
        self.stored.clear();
        acks
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_ack_covers_a_publish_without_a_result() {
        let mut confirms = Confirms::default();
        (1..=6).for_each(|number| confirms.begin(number));
        let mut acks = |stored: &[u64]| -> Vec<(u64, bool)> {
            stored.iter().for_each(|number| confirms.store(*number));
            let fields = |reply| match reply {
                Reply::Ack { tag, multiple } => (tag, multiple),
                other => panic!("{other:?}"),
            };
            confirms.take_acks().into_iter().map(fields).collect()
        };
        assert_eq!(acks(&[5, 2, 1, 4]), [(2, true), (4, false), (5, false)]);
        assert_eq!(acks(&[]), []);
        assert_eq!(acks(&[6, 3]), [(6, true)]);
    }
}
