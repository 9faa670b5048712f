//! Subtraction from counters that must not pass zero.
//!
//! It is for counters that a restore computes. A sum that a snapshot stores may be damaged, and the
//! engine still has to work on it, so `Shard::check_invariants` checks those instead.

pub(crate) trait Counter {
    /// Passing zero is a fault, which a debug build reports. Other builds stop at zero, because a
    /// panic in `apply` would stop every replica.
    fn minus(self, amount: Self) -> Self;
}

macro_rules! counter {
    ($($number:ty),*) => {$(
        impl Counter for $number {
            #[inline]
            #[cfg_attr(debug_assertions, track_caller)]
            fn minus(self, amount: Self) -> Self {
                debug_assert!(self >= amount, "a counter passes zero: {self} - {amount}");
                self.saturating_sub(amount)
            }
        }
    )*};
}

counter!(u32, u64, usize);

#[cfg(all(test, debug_assertions))]
mod tests {
    use super::*;

    #[test]
    #[should_panic(expected = "a counter passes zero: 0 - 1")]
    fn a_counter_may_reach_zero_but_not_pass_it() {
        2_u64.minus(2).minus(1);
    }
}
