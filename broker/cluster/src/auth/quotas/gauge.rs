//! What a namespace uses of something that the nodes measure from time to time: bytes or
//! connections. Pure.
//!
//! Between two measurements, each node admits its share of what was free. A call that needs more
//! waits for the next measurement, after which the whole rest may be used. So a namespace is never
//! refused by an old figure, and gets above its limit only by what several nodes admit at the same
//! moment.

/// The last measurement in the whole cluster, and what this node has admitted since.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Gauge {
    measured: u64,
    since: u64,
}

/// How current the last measurement is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Knowledge {
    /// It may be a second old.
    Old,
    /// It began after the call that needs it.
    Fresh,
}

impl Gauge {
    /// Sets the result of a measurement.
    pub(super) const fn set(&mut self, measured: u64) {
        *self = Self { measured, since: 0 };
    }

    /// What the namespace uses, as far as this node knows.
    pub(super) const fn used(&self) -> u64 {
        self.measured.saturating_add(self.since)
    }

    /// Admits an amount, or returns what is used already. `None` if only a new measurement can
    /// decide. `nodes` is the number of nodes that admit something at the same time.
    pub(super) fn admit(
        &mut self,
        amount: u64,
        limit: u64,
        (nodes, known): (u64, Knowledge),
    ) -> Option<Result<(), u64>> {
        let used = self.used();
        let fits = used.saturating_add(amount) <= limit;
        let share = limit.saturating_sub(self.measured) / nodes.max(1);
        let is_clear = fits && self.since.saturating_add(amount) <= share;
        match known {
            Knowledge::Old if !is_clear => None,
            Knowledge::Fresh if !fits => Some(Err(used)),
            Knowledge::Old | Knowledge::Fresh => {
                self.add(amount);
                Some(Ok(()))
            }
        }
    }

    /// What is left of this node's share until the next measurement.
    pub(super) fn share_left(&self, limit: u64, nodes: u64) -> u64 {
        let share = limit.saturating_sub(self.measured).div_ceil(nodes.max(1));
        share.saturating_sub(self.since)
    }

    /// Adds an amount that has no limit.
    pub(super) const fn add(&mut self, amount: u64) {
        self.since = self.since.saturating_add(amount);
    }

    /// Takes back an amount that is not used any more.
    pub(super) const fn release(&mut self, amount: u64) {
        let measured = amount.saturating_sub(self.since);
        self.since = self.since.saturating_sub(amount);
        self.measured = self.measured.saturating_sub(measured);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const THREE: (u64, Knowledge) = (3, Knowledge::Old);
    const FRESH: (u64, Knowledge) = (3, Knowledge::Fresh);

    #[test]
    fn a_node_admits_its_share_and_asks_before_it_admits_more() {
        let mut gauge = Gauge::default();
        gauge.set(40);
        assert_eq!(gauge.admit(20, 100, THREE), Some(Ok(())));
        assert_eq!(gauge.admit(1, 100, THREE), None);
        gauge.set(60);
        assert_eq!(gauge.admit(40, 100, FRESH), Some(Ok(())));
        assert_eq!(gauge.used(), 100);
    }

    #[test]
    fn only_a_new_measurement_refuses() {
        let mut gauge = Gauge::default();
        gauge.set(100);
        assert_eq!(gauge.admit(1, 100, THREE), None);
        assert_eq!(gauge.admit(1, 100, FRESH), Some(Err(100)));
        // Consumers have settled everything meanwhile.
        gauge.set(0);
        assert_eq!(gauge.admit(1, 100, FRESH), Some(Ok(())));
    }

    #[test]
    fn nodes_that_admit_at_the_same_time_stay_below_the_limit() {
        let mut nodes = [Gauge::default(); 3];
        let mut admitted = 0;
        for gauge in &mut nodes {
            while gauge.admit(7, 1000, THREE) == Some(Ok(())) {
                admitted += 7;
            }
        }
        assert!((900..=1000).contains(&admitted), "{admitted}");
    }

    #[test]
    fn what_is_released_can_be_used_again() {
        let mut gauge = Gauge::default();
        gauge.set(2);
        gauge.add(1);
        gauge.release(2);
        assert_eq!(gauge.used(), 1);
        gauge.release(9);
        assert_eq!(gauge.used(), 0);
    }
}
