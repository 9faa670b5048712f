//! Judges a scenario. The reports of the drivers are checked by the ledger. In addition, this
//! module checks which publishes had to be refused, and that every counted failure really happened.

use std::collections::{BTreeMap, BTreeSet};

use millrace_test_kit::ledger::{
    Copies, DeadLetters, Ending, Ledger, Outcome, Place, Plan, Seen, Verdict,
};

use super::action::{Action, key};
use super::books::{Applied, Hand, PublishOutcome, Published, Record};

/// `maxDeliveries` of each queue in `proto/clients/conformance/topology.yaml`.
const DELIVERIES_MAX: u32 = 2;

/// The messages that the brokers have at the end of a scenario.
#[derive(Debug, Default)]
pub(super) struct Left {
    /// Messages of topics, by address, partition and offset.
    pub(super) events: BTreeMap<(Place, u32, u64), Option<u64>>,
    /// Dead letters that no driver has taken, each with its address.
    pub(super) dead: Vec<(Place, Seen)>,
}

/// Judges a scenario after every queue is empty. `done_again` messages may have been handled twice.
pub(super) fn judge(record: &Record, left: &Left, done_again: usize) -> Verdict {
    let queues = record.published.values().map(|one| &one.address);
    let queues = queues.chain(record.relays.values());
    let rules = queues.filter(|address| address.starts_with("queue/"));
    let rules = rules.map(|queue| {
        let to = format!("{queue}/dead");
        let deliveries_max = DELIVERIES_MAX;
        (queue.clone(), DeadLetters { to, deliveries_max })
    });
    let mut ledger = Ledger::new(rules.collect());
    let mut problems = record.problems.clone();
    let events = record.read.values().chain(left.events.values());
    let events: BTreeSet<u64> = events.filter_map(|number| *number).collect();
    for (&number, one) in &record.published {
        problems.extend(wrong_outcome(number, one));
        if one.address.starts_with("topic/") && !events.contains(&number) {
            // Retention removed the message before a driver could read it.
            continue;
        }
        let relayed = record.relays.get(&one.address);
        let plan = Plan {
            places: vec![relayed.unwrap_or(&one.address).clone()],
            copies: Copies::One,
            lane: key(number),
        };
        ledger.sending(number, plan);
        ledger.published_as(number, outcome(&one.outcome));
        // Drivers do not report the partition of a topic.
        if let PublishOutcome::Stored(Some(offset)) = one.outcome
            && one.address.starts_with("queue/")
            && relayed.is_none()
        {
            ledger.expect_at(number, (0, offset));
        }
    }
    let mut again = 0;
    for ((queue, offset), hands) in &record.hands {
        problems.extend(wrong_attempts(queue, *offset, hands));
        again += hands
            .iter()
            .filter(|hand| is_final(hand))
            .count()
            .saturating_sub(1);
        tell(&mut ledger, queue, *offset, hands);
    }
    for ((topic, partition, offset), number) in &record.read {
        ledger.seen(topic, seen((*partition, *offset), *number));
    }
    for (place, letter) in &left.dead {
        ledger.seen(place, letter.clone());
    }
    let mut verdict = ledger.verdict();
    if again > done_again {
        verdict.duplicated += u64::try_from(again).unwrap_or(u64::MAX);
        problems.push(format!(
            "{again} messages were done and handed out again; at most {done_again} may be"
        ));
    }
    problems.append(&mut verdict.problems);
    Verdict {
        problems,
        ..verdict
    }
}

fn wrong_outcome(number: u64, one: &Published) -> Option<String> {
    match (&one.outcome, &one.refused) {
        (PublishOutcome::Stored(_), None) => None,
        (PublishOutcome::Refused(reason, Applied::No), Some(due)) if reason == due => None,
        (outcome, None) => Some(format!("message {number} had to be stored: {outcome:?}")),
        (outcome, Some(due)) => Some(format!(
            "message {number} had to be refused with {due}, not applied: {outcome:?}"
        )),
    }
}

/// Checks that each counted failure happened: a handler failed, lost its lease, or died.
fn wrong_attempts(queue: &str, offset: u64, hands: &[Hand]) -> Option<String> {
    let failed = hands
        .iter()
        .filter(|hand| hand.is_lost || hand.ending == Some(Ending::Retry));
    let failures = failed.count();
    let attempts = hands.iter().map(|hand| hand.attempts).max().unwrap_or(0);
    (attempts as usize > failures).then(|| {
        format!("{queue} {offset}: {attempts} failures were counted, handlers had {failures}")
    })
}

fn is_final(hand: &Hand) -> bool {
    match hand.ending {
        Some(Ending::Accept | Ending::Reject) => true,
        Some(Ending::Retry) => hand.attempts + 1 >= DELIVERIES_MAX,
        Some(Ending::Release) | None => false,
    }
}

/// Passes all deliveries of one message to the ledger. The broker does not tell clients how often a
/// message was delivered, so the deliveries are numbered here. The queue is empty, so the broker
/// knows the result of the last one.
fn tell(ledger: &mut Ledger, queue: &str, offset: u64, hands: &[Hand]) {
    let mut hands: Vec<&Hand> = hands.iter().collect();
    hands.sort_by_key(|hand| (is_final(hand), hand.attempts));
    let count = hands.len();
    for (acquired, hand) in (1..).zip(hands) {
        let death = hand.death.as_ref();
        let seen = Seen {
            attempts: hand.attempts,
            acquired,
            death: death.map(|death| (death.queue.clone(), death.offset)),
            ..seen((0, offset), hand.number)
        };
        ledger.seen(queue, seen.clone());
        let has_killed = hand.number.map(Action::of) == Some(Action::Kill);
        let ending = hand.ending.or(has_killed.then_some(Ending::Retry));
        let is_last = acquired as usize == count && hand.ending.is_some();
        if let Some(ending) = ending {
            let outcome = if is_last {
                Outcome::Acknowledged
            } else {
                Outcome::Unknown
            };
            ledger.settled_as(queue, &seen, ending, outcome);
        }
    }
}

const fn seen(at: (u32, u64), id: Option<u64>) -> Seen {
    Seen {
        at,
        id,
        attempts: 0,
        acquired: 0,
        death: None,
    }
}

const fn outcome(publish: &PublishOutcome) -> Outcome {
    match publish {
        PublishOutcome::Stored(_) | PublishOutcome::Refused(_, Applied::Yes) => {
            Outcome::Acknowledged
        }
        PublishOutcome::Refused(_, Applied::No) => Outcome::Refused,
        PublishOutcome::Undecided | PublishOutcome::Refused(_, Applied::Unknown) => {
            Outcome::Unknown
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const QUEUE: &str = "queue/a/b";

    /// Judges the output of a driver. Unless the lines say otherwise, they are about message 8 in a
    /// queue.
    fn judged(lines: &[&str]) -> Verdict {
        judged_with(lines, 0)
    }

    fn judged_with(lines: &[&str], done_again: usize) -> Verdict {
        let mut record = Record::default();
        for (number, refused) in [(8, None), (9, Some("QUEUE_FULL".to_owned()))] {
            let one = Published {
                driver: "one".into(),
                address: QUEUE.into(),
                refused,
                outcome: PublishOutcome::Undecided,
            };
            record.published.insert(number, one);
        }
        for line in lines {
            match *line {
                KILLED => record.was_killed("one"),
                line => record.hear("one", line),
            }
        }
        judge(&record, &Left::default(), done_again)
    }

    /// Stands for the death of the driver's process.
    const KILLED: &str = "killed";
    const STORED: &str = r#"{"event":"stored","number":8,"offset":3}"#;
    const REFUSED: &str = r#"{"event":"refused","number":9,"reason":"QUEUE_FULL","applied":"no"}"#;
    const HANDED: &str =
        r#"{"event":"handed","address":"queue/a/b","number":8,"offset":3,"attempts":0}"#;
    const AGAIN: &str =
        r#"{"event":"handed","address":"queue/a/b","number":8,"offset":3,"attempts":1}"#;
    const ACCEPTED: &str =
        r#"{"event":"settled","address":"queue/a/b","offset":3,"ending":"accept"}"#;
    const RETRIED: &str =
        r#"{"event":"settled","address":"queue/a/b","offset":3,"ending":"retry"}"#;
    const LOST: &str = r#"{"event":"lost","address":"queue/a/b","offset":3}"#;

    #[test]
    fn a_message_that_is_stored_and_accepted_is_fine() {
        let verdict = judged(&[STORED, REFUSED, HANDED, ACCEPTED]);
        assert!(verdict.is_good(), "{verdict:?}");
        assert_eq!((verdict.acknowledged, verdict.delivered), (1, 1));
    }

    #[test]
    fn a_message_that_nobody_was_given_is_lost() {
        assert_eq!(judged(&[STORED, REFUSED]).lost, 1);
    }

    #[test]
    fn another_refusal_than_the_one_that_was_due_is_a_problem() {
        let other = REFUSED.replace("QUEUE_FULL", "INTERNAL");
        assert_eq!(
            judged(&[STORED, &other, HANDED, ACCEPTED]).problems.len(),
            1
        );
        let unknown = REFUSED.replace("\"no\"", "\"unknown\"");
        assert_eq!(
            judged(&[STORED, &unknown, HANDED, ACCEPTED]).problems.len(),
            1
        );
        assert_eq!(judged(&[REFUSED, HANDED, ACCEPTED]).problems.len(), 1);
    }

    #[test]
    fn a_message_that_is_done_twice_is_a_duplicate_unless_that_is_allowed() {
        let twice = [STORED, REFUSED, HANDED, ACCEPTED, HANDED, ACCEPTED];
        assert!(!judged(&twice).is_good());
        let verdict = judged_with(&twice, 1);
        assert!(verdict.is_good(), "{verdict:?}");
    }

    #[test]
    fn a_failure_that_no_handler_had_is_a_problem() {
        assert!(!judged(&[STORED, REFUSED, AGAIN, ACCEPTED]).is_good());
        assert!(judged(&[STORED, REFUSED, HANDED, RETRIED, AGAIN, ACCEPTED]).is_good());
        assert!(judged(&[STORED, REFUSED, HANDED, LOST, AGAIN, ACCEPTED]).is_good());
    }

    #[test]
    fn only_an_acceptance_before_a_kill_may_not_have_reached_the_broker() {
        let before = [STORED, REFUSED, HANDED, ACCEPTED, KILLED, AGAIN, ACCEPTED];
        assert!(judged(&before).is_good());
        assert!(judged(&before[..5]).is_good());
        let after = [STORED, REFUSED, KILLED, HANDED, ACCEPTED, HANDED, ACCEPTED];
        assert!(!judged(&after).is_good());
        assert!(!judged(&[STORED, REFUSED, KILLED, AGAIN, ACCEPTED]).is_good());
    }

    #[test]
    fn a_receipt_that_names_another_place_is_a_problem() {
        let stored = STORED.replace(":3", ":4");
        assert_eq!(
            judged(&[&stored, REFUSED, HANDED, ACCEPTED]).problems.len(),
            1
        );
    }

    #[test]
    fn a_message_that_died_has_to_be_a_dead_letter() {
        let rejected = ACCEPTED.replace("accept", "reject");
        assert_eq!(judged(&[STORED, REFUSED, HANDED, &rejected]).lost, 1);
        let letter = HANDED.replace("a/b", "a/b/dead").replace(
            "\"attempts\":0",
            "\"attempts\":0,\"death\":{\"queue\":\"queue/a/b\",\"offset\":3}",
        );
        let accepted = ACCEPTED.replace("a/b", "a/b/dead");
        let verdict = judged(&[STORED, REFUSED, HANDED, &rejected, &letter, &accepted]);
        assert!(verdict.is_good(), "{verdict:?}");
    }
}
