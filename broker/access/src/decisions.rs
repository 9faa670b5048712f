//! Remembers what the API server has decided, and which questions are open.
//!
//! Promises: a missing answer never grants a right. A granted right counts at once and is confirmed
//! in the background after a minute; without an answer, it counts for the time `fail_static_for`. A
//! refused right is asked for again after ten seconds. Equal questions are asked only once, few
//! questions are asked at a time, and a principal with many questions cannot displace the decisions
//! about others.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use millrace_crds::access::Verb;

use crate::principal::{PRINCIPALS_MAX, Subject};
use crate::protected::{Protected, Resource};

/// A granted right that is in use is confirmed after this time, so that a right which was taken
/// away ends within about a minute.
const ASK_AGAIN_AFTER: Duration = Duration::from_secs(60);
/// If a granted right was not confirmed for this long, because nobody used it, its next use waits
/// until the operator confirms it, if the operator answers.
const CONFIRM_AFTER: Duration = Duration::from_secs(120);
/// How long a refusal counts. It is short, because people try again as soon as they have the right.
const REFUSED_FOR: Duration = Duration::from_secs(10);
/// Time limit for an answer of the operator, the same as for the API server's own authorisers.
const ANSWER_WITHIN: Duration = Duration::from_secs(10);
/// Upper bound for questions that the operator has got and not answered yet.
const ASKED_MAX: usize = 16;
/// Upper bound for open questions of one principal. A page of a list can have objects in this many
/// namespaces.
const OPEN_OF_SUBJECT_MAX: usize = 1_000;
/// Upper bound for all open questions. A further one is asked at a later use of its right.
const OPEN_MAX: usize = 16_000;
/// Upper bound for the decisions about all principals, which take a few hundred bytes each. Only
/// principals with open questions can exceed it.
const DECISIONS_MAX: usize = 1_000_000;
/// Upper bound for the decisions about one principal.
const DECISIONS_OF_SUBJECT_MAX: usize = 1_024;

/// The API server counts as unreachable if nothing has shown for this long that it works.
const CUT_OFF_AFTER: Duration = Duration::from_secs(120);
/// The operator counts as gone if it has not called for this long.
const ATTENDED_FOR: Duration = Duration::from_secs(5);

/// A question that Kubernetes decides: may this user do this?
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Question {
    /// The user and its groups.
    pub subject: Arc<Subject>,
    /// What the user wants to do.
    pub verb: Verb,
    /// Kind of the object.
    pub resource: Resource,
    /// Namespace of the object.
    pub namespace: String,
    /// Name of the object; `None` for all of the namespace.
    pub name: Option<String>,
}

impl Question {
    /// The question about everything in the namespace of an object.
    pub(crate) fn about(subject: &Arc<Subject>, verb: Verb, object: &impl Protected) -> Self {
        Self {
            subject: Arc::clone(subject),
            verb,
            resource: object.resource(),
            namespace: object.namespace().to_owned(),
            name: None,
        }
    }

    /// False if operators before 0.3.0 leave the question unanswered.
    #[must_use]
    pub fn suits_every_operator(&self) -> bool {
        self.verb != Verb::Declare && self.resource != Resource::Groups
    }

    /// The same question about a single object.
    pub(crate) fn of_name(&self, name: &str) -> Self {
        Self {
            name: Some(name.to_owned()),
            ..self.clone()
        }
    }
}

/// The remembered decision of the API server on whether a user has a right.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Opinion {
    Allowed,
    /// The right was granted long ago. Its next use waits for a confirmation, if the operator
    /// answers soon.
    Unconfirmed,
    Refused,
    Unknown,
}

/// Whether a decision takes away a right that an open stream may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    Withdrawn,
    Other,
}

#[derive(Clone, Copy, Debug)]
struct Decided {
    allowed: bool,
    at: Instant,
}

#[derive(Debug)]
struct SubjectDecisions {
    used: Instant,
    /// Number of open questions about this principal.
    open: usize,
    decisions: HashMap<Question, Decided>,
}

/// At either limit, the least recently used principals are forgotten.
#[derive(Clone, Copy, Debug)]
struct Capacity {
    subjects: usize,
    decisions: usize,
}

/// All decisions and open questions.
#[derive(Debug)]
pub(crate) struct DecisionMemory {
    subjects: HashMap<Arc<Subject>, SubjectDecisions>,
    /// Number of decisions in `subjects`.
    decision_count: usize,
    capacity: Capacity,
    /// Open questions, each with its last key in `waiting`. Each is in `waiting` or in `asked`.
    open: HashMap<Question, u64>,
    /// Open questions that the operator has not got yet, in their order.
    waiting: BTreeMap<u64, Question>,
    /// The next key in `waiting`.
    next_turn: u64,
    /// Open questions that the operator has got, with the time of that.
    asked: HashMap<Question, Instant>,
    /// When something last showed that the API server can be reached.
    reached: Instant,
    /// Number of calls in which the operator waits for questions.
    listening: usize,
    /// When the last call ended in which the operator waited for questions.
    heard: Option<Instant>,
}

impl DecisionMemory {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            subjects: HashMap::new(),
            decision_count: 0,
            capacity: Capacity {
                subjects: PRINCIPALS_MAX,
                decisions: DECISIONS_MAX,
            },
            open: HashMap::new(),
            waiting: BTreeMap::new(),
            next_turn: 0,
            asked: HashMap::new(),
            reached: now,
            listening: 0,
            heard: None,
        }
    }

    /// Notes that a call of the operator begins to wait for questions. An operator can only lead
    /// while it reaches the API server, so this shows that the API server works, unless the
    /// operator has left a question unanswered.
    pub(crate) fn listen(&mut self, now: Instant) {
        self.listening += 1;
        self.note_listener(now);
    }

    /// Notes that a call has ended in which the operator waited for questions.
    pub(crate) fn leave(&mut self, now: Instant) {
        self.listening = self.listening.saturating_sub(1);
        self.heard = Some(now);
        self.note_listener(now);
    }

    fn note_listener(&mut self, now: Instant) {
        let asked = self.asked.values().min();
        let is_late = |asked: &Instant| now.saturating_duration_since(*asked) >= ANSWER_WITHIN;
        if !asked.is_some_and(is_late) {
            self.reached = self.reached.max(now);
        }
    }

    /// Notes that the API server worked at this time.
    pub(crate) fn reached(&mut self, at: Instant) {
        self.reached = self.reached.max(at);
    }

    /// Whether the API server has been unreachable for a while.
    pub(crate) fn is_cut_off(&self, now: Instant) -> bool {
        now.saturating_duration_since(self.reached) >= CUT_OFF_AFTER
    }

    /// Whether the operator waits for questions, or did so a moment ago.
    pub(crate) fn is_attended(&self, now: Instant) -> bool {
        let lately = |at: Instant| now.saturating_duration_since(at) < ATTENDED_FOR;
        self.listening > 0 || self.heard.is_some_and(lately)
    }

    /// The remembered decision on a question. Opens the question if that is missing or old.
    /// `fail_static_for` limits the age of allowed rights.
    pub(crate) fn opinion(
        &mut self,
        question: &Question,
        fail_static_for: Duration,
        now: Instant,
    ) -> Opinion {
        let known = self.known(question, now);
        let age = known.map(|known| now.saturating_duration_since(known.at));
        let (opinion, is_fresh) = match (known, age) {
            (Some(Decided { allowed: true, .. }), Some(age)) if age < fail_static_for => {
                let opinion = match age < CONFIRM_AFTER {
                    true => Opinion::Allowed,
                    false => Opinion::Unconfirmed,
                };
                (opinion, age < ASK_AGAIN_AFTER)
            }
            (Some(Decided { allowed: false, .. }), Some(age)) if age < REFUSED_FOR => {
                (Opinion::Refused, true)
            }
            _ => (Opinion::Unknown, false),
        };
        if !is_fresh {
            self.ask(question, now);
        }
        opinion
    }

    /// Whether the last decision on a question granted the right, however old it is. Does not ask
    /// the question.
    pub(crate) fn was_allowed(&self, question: &Question) -> bool {
        let known = self.subjects.get(&question.subject);
        let decided = known.and_then(|known| known.decisions.get(question));
        decided.is_some_and(|decided| decided.allowed)
    }

    /// The single objects within a question about a whole namespace, for which the last decision
    /// granted the right.
    pub(crate) fn granted_names(&self, all: &Question) -> Vec<String> {
        let known = self.subjects.get(&all.subject).into_iter();
        let granted = known.flat_map(|known| &known.decisions);
        let granted = granted.filter(|(one, decided)| {
            decided.allowed
                && (one.verb, one.resource) == (all.verb, all.resource)
                && one.namespace == all.namespace
        });
        granted.filter_map(|(one, _)| one.name.clone()).collect()
    }

    /// Notes the use of a principal's decisions.
    fn known(&mut self, question: &Question, now: Instant) -> Option<Decided> {
        let known = self.subjects.get_mut(&question.subject)?;
        known.used = now;
        known.decisions.get(question).copied()
    }

    fn ask(&mut self, question: &Question, now: Instant) {
        if self.open.len() >= OPEN_MAX || self.open.contains_key(question) {
            return;
        }
        let subject = self.subject(&question.subject, now);
        if subject.open >= OPEN_OF_SUBJECT_MAX {
            return;
        }
        subject.open += 1;
        self.enqueue(question.clone());
    }

    fn enqueue(&mut self, question: Question) {
        self.open.insert(question.clone(), self.next_turn);
        self.waiting.insert(self.next_turn, question);
        self.next_turn += 1;
    }

    fn subject(&mut self, subject: &Arc<Subject>, now: Instant) -> &mut SubjectDecisions {
        if self.subjects.len() >= self.capacity.subjects && !self.subjects.contains_key(subject) {
            self.forget_some();
        }
        let new = || SubjectDecisions {
            used: now,
            open: 0,
            decisions: HashMap::new(),
        };
        self.subjects.entry(Arc::clone(subject)).or_insert_with(new)
    }

    /// Forgets a sixteenth of the principals: those that were used least recently. Forgetting one
    /// at a time would need a search for each new principal.
    fn forget_some(&mut self) {
        let idle = self.subjects.iter().filter(|(_, known)| known.open == 0);
        let mut idle: Vec<_> = idle.map(|(it, known)| (known.used, it)).collect();
        let count = self.subjects.len().div_ceil(16);
        if count < idle.len() {
            idle.select_nth_unstable_by_key(count, |(used, _)| *used);
        }
        let oldest = idle.into_iter().take(count);
        let oldest: Vec<_> = oldest.map(|(_, it)| Arc::clone(it)).collect();
        for subject in oldest {
            let known = self.subjects.remove(&subject);
            self.decision_count -= known.map_or(0, |known| known.decisions.len());
        }
    }

    fn count_decision(&mut self) {
        self.decision_count += 1;
        if self.decision_count > self.capacity.decisions {
            self.forget_some();
        }
    }

    /// The questions that the operator has to answer next. A question that was not answered in time
    /// is returned once more.
    pub(crate) fn take(&mut self, now: Instant) -> Vec<Question> {
        let is_late = |at: Instant| now.saturating_duration_since(at) >= ANSWER_WITHIN;
        let late: Vec<_> = self.asked.extract_if(|_, at| is_late(*at)).collect();
        for (question, _) in late {
            self.enqueue(question);
        }
        let mut next = Vec::new();
        while self.asked.len() < ASKED_MAX
            && let Some((_, question)) = self.waiting.pop_first()
        {
            self.asked.insert(question.clone(), now);
            next.push(question);
        }
        next
    }

    /// When the next question without an answer can be returned once more.
    pub(crate) fn again_at(&self) -> Option<Instant> {
        let asked = self.asked.values().min();
        asked.map(|at| *at + ANSWER_WITHIN)
    }

    /// Whether [`DecisionMemory::take`] may have something now.
    pub(crate) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// All granted rights, each with the time of its last confirmation.
    pub(crate) fn granted(&self) -> impl Iterator<Item = (&Question, Instant)> {
        let all = self.subjects.values().flat_map(|known| &known.decisions);
        all.filter_map(|(question, it)| it.allowed.then_some((question, it.at)))
    }

    /// Notes a right that was confirmed `age` ago, before a restart. A newer decision stays, and
    /// the first use asks the operator again. Returns true if the right was taken over.
    pub(crate) fn restore(&mut self, question: Question, age: Duration, now: Instant) -> bool {
        let Some(at) = now.checked_sub(age.max(CONFIRM_AFTER)) else {
            return false;
        };
        let known = &mut self.subject(&question.subject, now).decisions;
        let is_taken = known.len() < DECISIONS_OF_SUBJECT_MAX && !known.contains_key(&question);
        if is_taken {
            known.insert(question, Decided { allowed: true, at });
            self.count_decision();
        }
        is_taken
    }

    /// Notes a decision, which may also answer a question of another broker.
    pub(crate) fn decide(&mut self, question: Question, allowed: bool, now: Instant) -> Change {
        self.reached = now;
        if let Some(turn) = self.open.remove(&question) {
            self.waiting.remove(&turn);
            self.asked.remove(&question);
            if let Some(known) = self.subjects.get_mut(&question.subject) {
                known.open = known.open.saturating_sub(1);
            }
        }
        let known = self.subject(&question.subject, now);
        let is_full = known.decisions.len() >= DECISIONS_OF_SUBJECT_MAX;
        if is_full && !known.decisions.contains_key(&question) {
            let oldest = known.decisions.iter().min_by_key(|(_, decided)| decided.at);
            if let Some(oldest) = oldest.map(|(question, _)| question.clone()) {
                known.decisions.remove(&oldest);
            }
        }
        let decided = Decided { allowed, at: now };
        match known.decisions.entry(question) {
            Entry::Occupied(mut before) => {
                let before = before.insert(decided);
                match before.allowed && !allowed {
                    true => Change::Withdrawn,
                    false => Change::Other,
                }
            }
            Entry::Vacant(new) => {
                new.insert(decided);
                if !is_full {
                    self.count_decision();
                }
                Change::Other
            }
        }
    }
}

#[cfg(test)]
mod tests;
