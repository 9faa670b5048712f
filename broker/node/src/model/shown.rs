//! Chooses the queues and topics that have metrics of their own if there are too many for one
//! scrape: first those that ask for it, then those that were shown as busy within the last hour,
//! then other busy ones, then idle ones. So a time series stays for at least an hour, and whether a
//! queue is shown does not depend on its name.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use millrace_types::Address;
use parking_lot::{Mutex, MutexGuard};

/// How long a time series stays after its object was busy. Alerts cannot use series that appear and
/// disappear with each message.
const STAYS: Duration = Duration::from_secs(3_600);

/// When each shown object was last busy.
#[derive(Debug, Default)]
pub(crate) struct Shown(Mutex<BTreeMap<Address, Instant>>);

/// Whether an object holds messages or has consumers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Activity {
    Busy,
    Idle,
}

/// What the caller of a scrape knows about the claim of a queue to series of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SeriesClaim {
    /// The queue comes before all others.
    Always,
    /// The queue was used a short time ago, and counts as busy even if it is empty.
    Recent,
    /// The queue counts as busy while it holds messages or has consumers.
    Ordinary,
    /// The queue has no series.
    Never,
}

/// A choice among objects of one kind. Keeps no more of them in memory than may be chosen.
pub(crate) struct Choice<'a, T> {
    shown: &'a Shown,
    max: usize,
    now: Instant,
    first: Vec<(Address, Activity, T)>,
    before: Vec<(Address, Activity, T)>,
    busy: Vec<(Address, Activity, T)>,
    idle: Vec<(Address, Activity, T)>,
    busy_total: u64,
}

impl Shown {
    /// Begins to choose `max` objects.
    pub(crate) fn choose<T>(&self, max: usize, now: Instant) -> Choice<'_, T> {
        let mut known = self.lock();
        known.retain(|_, busy| now.saturating_duration_since(*busy) < STAYS);
        drop(known);
        Choice {
            shown: self,
            max,
            now,
            first: Vec::new(),
            before: Vec::new(),
            busy: Vec::new(),
            idle: Vec::new(),
            busy_total: 0,
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Address, Instant>> {
        self.0.lock()
    }
}

impl<T> Choice<'_, T> {
    /// Adds a candidate with its figures. Candidates beyond `max` of each kind are dropped.
    pub(crate) fn offer(&mut self, address: &Address, load: Activity, figures: T) {
        self.busy_total += u64::from(load == Activity::Busy);
        let some = if self.shown.lock().contains_key(address) {
            &mut self.before
        } else {
            match load {
                Activity::Busy => &mut self.busy,
                Activity::Idle => &mut self.idle,
            }
        };
        if some.len() < self.max {
            some.push((address.clone(), load, figures));
        }
    }

    /// Adds a candidate that comes before all others, and counts as busy.
    pub(crate) fn offer_first(&mut self, address: &Address, figures: T) {
        self.busy_total += 1;
        if self.first.len() < self.max {
            self.first.push((address.clone(), Activity::Busy, figures));
        }
    }

    /// The figures of the chosen objects, and the number of busy objects that were left out.
    pub(crate) fn done(self) -> (Vec<T>, u64) {
        let all = [self.first, self.before, self.busy, self.idle];
        let all = all.into_iter().flatten();
        let (mut chosen, mut omitted) = (Vec::new(), self.busy_total);
        let mut known = self.shown.lock();
        for (address, load, figures) in all.take(self.max) {
            if load == Activity::Busy {
                omitted = omitted.saturating_sub(1);
                known.insert(address, self.now);
            }
            chosen.push(figures);
        }
        (chosen, omitted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn choose(shown: &Shown, now: Instant, objects: &[(&str, Activity)]) -> (Vec<String>, u64) {
        let mut choice = shown.choose(2, now);
        for (name, load) in objects {
            let address = format!("queue/a/{name}").parse().unwrap();
            choice.offer(&address, *load, (*name).to_owned());
        }
        choice.done()
    }

    #[test]
    fn an_object_that_asks_for_series_comes_before_busy_ones() {
        let shown = Shown::default();
        let address = |it: &str| it.parse::<Address>().unwrap();
        let mut choice = shown.choose(1, Instant::now());
        choice.offer(&address("queue/a/busy"), Activity::Busy, "busy");
        choice.offer_first(&address("queue/a/wanted"), "wanted");
        assert_eq!(choice.done(), (vec!["wanted"], 1));
    }

    #[test]
    fn busy_objects_come_before_idle_ones_and_stay_for_an_hour() {
        let (shown, start) = (Shown::default(), Instant::now());
        let (busy, idle) = (Activity::Busy, Activity::Idle);

        let first = choose(&shown, start, &[("a", idle), ("b", idle), ("z", busy)]);
        assert_eq!(first, (vec!["z".to_owned(), "a".to_owned()], 0));

        let objects = [("a", busy), ("b", busy), ("z", idle)];
        let later = start + STAYS / 2;
        let second = choose(&shown, later, &objects);
        assert_eq!(second, (vec!["z".to_owned(), "a".to_owned()], 1));

        let third = choose(&shown, later + STAYS / 2, &objects);
        assert_eq!(third, (vec!["a".to_owned(), "b".to_owned()], 0));
    }
}
