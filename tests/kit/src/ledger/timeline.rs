//! The ledger for backups: it records when each message came and went, and checks that a restored
//! cluster is the original at one single moment.
//!
//! A publish or an accept takes effect between its begin and its confirmation. So a message that
//! was restored puts the moment between the begin of its publish and the confirmation of its
//! accept. One that was not puts it before the confirmation of its publish, or after the begin of
//! its accept. If no time fits all messages, something is lost, or the shards' moments differ.

use std::collections::BTreeMap;
use std::time::SystemTime;

use anyhow::{Result, bail, ensure};

use super::{Id, Place};

/// What a client does with a message. Each is recorded when it first happens.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Step {
    /// It is about to publish.
    Publishing,
    /// The publish was acknowledged.
    Published,
    /// It is about to accept.
    Accepting,
    /// The accept was confirmed.
    Accepted,
}

/// The times of all messages. A queue and its dead letters count as one place.
#[derive(Clone, Debug, Default)]
pub struct Timeline {
    messages: BTreeMap<(Place, Id), BTreeMap<Step, SystemTime>>,
}

/// Numbers of messages at the moment of a backup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Census {
    /// Were restored.
    pub restored: usize,
    /// Of these, were accepted in the original afterwards.
    pub accepted_later: usize,
    /// Were accepted before the moment.
    pub done: usize,
    /// Were published after the moment.
    pub published_later: usize,
}

impl Timeline {
    /// Records a step, unless the message has made it before.
    pub fn record(&mut self, place: &str, id: Id, step: Step, at: SystemTime) {
        let steps = self.messages.entry((place.to_owned(), id)).or_default();
        steps.entry(step).or_insert(at);
    }

    /// Whether a message has made a step.
    #[must_use]
    pub fn has(&self, place: &str, id: Id, step: Step) -> bool {
        let steps = self.messages.get(&(place.to_owned(), id));
        steps.is_some_and(|steps| steps.contains_key(&step))
    }

    /// Number of messages of a place that have made a step.
    #[must_use]
    pub fn count(&self, place: &str, step: Step) -> usize {
        let all = self
            .messages
            .range((place.to_owned(), 0)..=(place.to_owned(), Id::MAX));
        all.filter(|(_, steps)| steps.contains_key(&step)).count()
    }

    /// Checks all messages of a restored cluster against the moment that its backup names. The true
    /// moment may be later than that one.
    ///
    /// # Errors
    /// When a message is unknown or there twice, or no moment explains the messages.
    pub fn judge(&self, restored: &[(Place, Id)], named: SystemTime) -> Result<Census> {
        let mut present = BTreeMap::new();
        for message in restored {
            let Some(steps) = self.messages.get(message) else {
                bail!("misrouted: {message:?} was restored and never published");
            };
            ensure!(
                present.insert(message, steps).is_none(),
                "duplicated: {message:?}"
            );
        }
        let mut moment = (named, "the backup's moment".to_owned());
        for (message, steps) in &present {
            if let Some(at) = steps.get(&Step::Publishing).filter(|at| **at > moment.0) {
                moment = (
                    *at,
                    format!("the publish of {message:?}, which was restored"),
                );
            }
        }
        let absent = self
            .messages
            .iter()
            .filter(|(it, _)| !present.contains_key(it));
        let absent =
            absent.filter_map(|(it, steps)| Some((steps.get(&Step::Published)?, it, steps)));
        let mut absent: Vec<_> = absent.collect();
        absent.sort_by_key(|(published, ..)| **published);
        let mut census = Census::default();
        for (published, message, steps) in absent {
            if *published >= moment.0 {
                census.published_later += 1;
                continue;
            }
            let Some(accepting) = steps.get(&Step::Accepting) else {
                bail!("lost: {message:?} was acknowledged before {}", moment.1);
            };
            census.done += 1;
            if *accepting > moment.0 {
                moment = (
                    *accepting,
                    format!("the accept of {message:?}, which was not restored"),
                );
            }
        }
        for (message, steps) in present {
            let accepted = steps.get(&Step::Accepted);
            let is_back = accepted.is_some_and(|at| *at < moment.0);
            ensure!(
                !is_back,
                "{message:?} was restored, but accepted before {}",
                moment.1
            );
            census.restored += 1;
            census.accepted_later += usize::from(accepted.is_some());
        }
        Ok(census)
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;

    fn at(second: u64) -> SystemTime {
        UNIX_EPOCH + Duration::from_secs(second)
    }

    /// A worker passes message 1 from `a` to `b`. Message 2 comes to `c` afterwards.
    fn judge(restored: &[(&str, Id)], named: u64) -> Result<Census> {
        let mut timeline = Timeline::default();
        let steps = [
            ("a", 1, Step::Publishing),
            ("a", 1, Step::Published),
            ("b", 1, Step::Publishing),
            ("b", 1, Step::Published),
            ("a", 1, Step::Accepting),
            ("a", 1, Step::Accepted),
            ("c", 2, Step::Publishing),
            ("c", 2, Step::Published),
        ];
        for ((place, id, step), tens) in steps.into_iter().zip(1..) {
            timeline.record(place, id, step, at(10 * tens));
        }
        let restored = restored
            .iter()
            .map(|(place, id)| ((*place).to_owned(), *id));
        timeline.judge(&restored.collect::<Vec<_>>(), at(named))
    }

    #[test]
    fn every_state_that_the_original_had_is_accepted() {
        assert_eq!(judge(&[], 15).unwrap().published_later, 3);
        assert_eq!(judge(&[("a", 1)], 15).unwrap().accepted_later, 1);
        assert_eq!(judge(&[("a", 1), ("b", 1)], 25).unwrap().restored, 2);
        assert_eq!(judge(&[("b", 1)], 25).unwrap().done, 1);
        assert_eq!(judge(&[("b", 1), ("c", 2)], 90).unwrap().restored, 2);
    }

    #[test]
    fn a_state_that_it_never_had_or_one_from_before_the_named_moment_is_not() {
        let why = |restored, named| judge(restored, named).unwrap_err().to_string();
        assert!(why(&[], 25).starts_with(r#"lost: ("b", 1)"#));
        assert!(why(&[("b", 1)], 90).starts_with(r#"lost: ("c", 2)"#));
        assert!(why(&[("a", 1), ("b", 1), ("c", 2)], 25).contains("but accepted before"));
        assert!(why(&[("b", 1), ("b", 1)], 25).starts_with("duplicated"));
        assert!(why(&[("b", 2)], 25).starts_with("misrouted"));
    }
}
