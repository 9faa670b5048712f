//! Tests the memory of decisions with a clock that the tests set, and compares it with a model.

use std::collections::HashSet;
use std::slice;

use proptest::prelude::*;

use super::*;

const FAIL_STATIC_FOR: Duration = Duration::from_secs(24 * 3_600);

fn question(user: &str, namespace: &str) -> Question {
    let subject = Subject {
        user: user.to_owned(),
        groups: Vec::new(),
    };
    let address = format!("queue/{namespace}/q")
        .parse::<millrace_types::Address>()
        .unwrap();
    Question::about(&Arc::new(subject), Verb::Consume, &address)
}

/// A memory of decisions, and the clock that the test sets.
struct Clocked {
    memory: DecisionMemory,
    now: Instant,
}

impl Clocked {
    fn new() -> Self {
        let now = Instant::now();
        let memory = DecisionMemory::new(now);
        Self { memory, now }
    }

    fn pass(&mut self, seconds: u64) {
        self.now += Duration::from_secs(seconds);
    }

    fn opinion(&mut self, question: &Question) -> Opinion {
        self.memory.opinion(question, FAIL_STATIC_FOR, self.now)
    }

    fn take(&mut self) -> Vec<Question> {
        self.memory.take(self.now)
    }

    fn decide(&mut self, question: &Question, allowed: bool) -> Change {
        self.memory.decide(question.clone(), allowed, self.now)
    }
}

#[test]
fn an_allowed_right_is_used_at_once_and_asked_for_again_while_in_use() {
    let mut it = Clocked::new();
    let right = question("ann", "a");
    assert_eq!(it.opinion(&right), Opinion::Unknown);
    assert_eq!(it.opinion(&right), Opinion::Unknown);
    assert_eq!(
        it.take(),
        slice::from_ref(&right),
        "equal questions are one"
    );
    it.decide(&right, true);
    it.pass(59);
    assert_eq!(it.opinion(&right), Opinion::Allowed);
    assert_eq!(it.take(), []);
    it.pass(1);
    assert_eq!(it.opinion(&right), Opinion::Allowed);
    assert_eq!(it.take(), slice::from_ref(&right));
    assert_eq!(it.decide(&right, false), Change::Withdrawn);
    assert_eq!(it.opinion(&right), Opinion::Refused);
    it.pass(10);
    assert_eq!(
        it.opinion(&right),
        Opinion::Unknown,
        "a refusal counts for ten seconds"
    );
}

#[test]
fn a_right_outlives_the_api_server_until_its_time_is_over() {
    let mut it = Clocked::new();
    let (old, unknown) = (question("ann", "a"), question("bob", "a"));
    it.decide(&old, true);
    it.pass(3_600);
    assert_eq!(it.opinion(&old), Opinion::Unconfirmed);
    assert_eq!(it.opinion(&unknown), Opinion::Unknown);
    it.pass(23 * 3_600 - 1);
    assert_eq!(it.opinion(&old), Opinion::Unconfirmed);
    it.pass(1);
    assert_eq!(it.opinion(&old), Opinion::Unknown);
}

#[test]
fn sixteen_questions_are_asked_at_a_time_and_again_without_an_answer() {
    let mut it = Clocked::new();
    let all: Vec<_> = (0..40).map(|n| question("ann", &format!("n{n}"))).collect();
    for question in &all {
        it.opinion(question);
    }
    let first = it.take();
    assert_eq!(first, all[..16]);
    assert_eq!(it.take(), []);
    it.decide(&first[0], true);
    assert_eq!(it.take(), all[16..17]);
    it.pass(10);
    let again: HashSet<_> = it.take().into_iter().collect();
    assert_eq!(again.len(), 16);
    assert!(!again.contains(&first[0]));
}

#[test]
fn invented_namespaces_of_one_principal_do_not_push_others_out() {
    let mut it = Clocked::new();
    let right = question("ann", "a");
    it.decide(&right, true);
    for n in 0..2 * OPEN_OF_SUBJECT_MAX {
        it.opinion(&question("mallory", &format!("n{n}")));
    }
    let bob = question("bob", "a");
    it.opinion(&bob);
    assert_eq!(it.memory.open.len(), OPEN_OF_SUBJECT_MAX + 1);
    assert_eq!(it.opinion(&right), Opinion::Allowed);
}

#[test]
fn of_too_many_principals_the_least_recently_used_are_forgotten() {
    let mut it = Clocked::new();
    it.memory.capacity.subjects = 100;
    let busy = question("busy", "a");
    it.decide(&busy, true);
    for n in 0..100 {
        it.pass(1);
        it.opinion(&busy);
        it.decide(&question(&format!("u{n}"), "a"), true);
    }
    assert!(it.memory.subjects.len() <= 100);
    assert_eq!(it.opinion(&question("u0", "a")), Opinion::Unknown);
    assert!(it.memory.was_allowed(&busy));
}

#[test]
fn of_too_many_decisions_those_of_the_least_recently_used_principal_are_forgotten() {
    let mut it = Clocked::new();
    it.memory.capacity.decisions = DECISIONS_OF_SUBJECT_MAX + 10;
    for (user, count) in [("ann", DECISIONS_OF_SUBJECT_MAX + 5), ("bob", 10)] {
        it.pass(1);
        for n in 0..count {
            it.decide(&question(user, &format!("n{n}")), true);
        }
    }
    assert_eq!(it.memory.granted().count(), DECISIONS_OF_SUBJECT_MAX + 10);

    it.decide(&question("bob", "more"), true);

    assert_eq!(it.memory.granted().count(), 11);
    assert_eq!(it.memory.decision_count, 11);
    assert!(it.memory.was_allowed(&question("bob", "n0")));
}

#[test]
fn the_api_server_is_away_only_if_nothing_was_heard_of_it() {
    let mut it = Clocked::new();
    let right = question("ann", "a");
    it.pass(119);
    assert!(!it.memory.is_cut_off(it.now));
    it.pass(1);
    assert!(it.memory.is_cut_off(it.now));
    it.memory.listen(it.now);
    assert!(!it.memory.is_cut_off(it.now) && it.memory.is_attended(it.now));
    it.opinion(&right);
    it.take();
    it.pass(120);
    it.memory.leave(it.now);
    assert!(
        it.memory.is_cut_off(it.now),
        "an operator without answers is no sign"
    );
    it.decide(&right, false);
    assert!(!it.memory.is_cut_off(it.now));
    it.pass(5);
    assert!(!it.memory.is_attended(it.now));
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Look(usize),
    Take,
    Decide(usize, bool),
    Pass(u64),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => (0..6_usize).prop_map(Step::Look),
        2 => Just(Step::Take),
        3 => (0..6_usize, any::<bool>()).prop_map(|(n, allowed)| Step::Decide(n, allowed)),
        1 => (0..15_u64).prop_map(Step::Pass),
        1 => prop_oneof![Just(61), Just(121), Just(3_600), Just(86_400)].prop_map(Step::Pass),
    ]
}

proptest! {
    /// The model is the last decision about each question, with its age.
    #[test]
    fn silence_never_widens_a_right(steps in proptest::collection::vec(step(), 1..200)) {
        let questions: Vec<_> = (0..6).map(|n| question("ann", &format!("n{n}"))).collect();
        let mut it = Clocked::new();
        let mut model: [Option<(bool, Instant)>; 6] = [None; 6];
        let mut wanted = HashSet::new();
        for step in steps {
            match step {
                Step::Look(n) => {
                    let age = model[n].map(|(_, at)| (it.now - at).as_secs());
                    let allowed = model[n].map(|(allowed, _)| allowed);
                    let expected = match (allowed, age) {
                        (Some(true), Some(0..120)) => Opinion::Allowed,
                        (Some(true), Some(120..86_400)) => Opinion::Unconfirmed,
                        (Some(false), Some(0..10)) => Opinion::Refused,
                        _ => Opinion::Unknown,
                    };
                    prop_assert_eq!(it.opinion(&questions[n]), expected);
                    let is_fresh = match allowed {
                        Some(true) => age < Some(60),
                        Some(false) => age < Some(10),
                        None => false,
                    };
                    if !is_fresh {
                        wanted.insert(n);
                    }
                }
                Step::Take => {
                    for question in it.take() {
                        let n = questions.iter().position(|it| *it == question).unwrap();
                        prop_assert!(wanted.contains(&n), "nobody wants to know this");
                    }
                }
                Step::Decide(n, allowed) => {
                    let was_allowed = model[n].is_some_and(|(allowed, _)| allowed);
                    let change = it.decide(&questions[n], allowed);
                    prop_assert_eq!(change == Change::Withdrawn, was_allowed && !allowed);
                    model[n] = Some((allowed, it.now));
                    wanted.remove(&n);
                }
                Step::Pass(seconds) => it.pass(seconds),
            }
            prop_assert_eq!(it.memory.open.len(), wanted.len());
            prop_assert_eq!(it.memory.waiting.len() + it.memory.asked.len(), wanted.len());
        }
    }
}
