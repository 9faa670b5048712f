//! The calls that wait for a decision of the operator, by their question.
//!
//! Promises: memory is proportional to the most calls that have waited at once, and a new call
//! costs constant time on average, however many wait.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::Arc;

use tokio::sync::Notify;

/// Below this many questions, those whose callers have given up are not looked for.
const SWEEP_FROM: usize = 4_096;

pub(crate) struct Waiters<Q> {
    questions: HashMap<Q, Arc<Notify>>,
    /// The next sweep is at this many questions: twice as many as the last one has left.
    sweep_at: usize,
}

impl<Q> Default for Waiters<Q> {
    fn default() -> Self {
        Self {
            questions: HashMap::new(),
            sweep_at: SWEEP_FROM,
        }
    }
}

impl<Q: Eq + Hash> Waiters<Q> {
    /// The caller counts as waiting while it holds the result.
    pub(crate) fn join(&mut self, question: Q) -> Arc<Notify> {
        if self.questions.len() >= self.sweep_at {
            self.questions.retain(|_, it| Arc::strong_count(it) > 1);
            self.sweep_at = SWEEP_FROM.max(2 * self.questions.len());
        }
        Arc::clone(self.questions.entry(question).or_default())
    }

    pub(crate) fn remove(&mut self, question: &Q) -> Option<Arc<Notify>> {
        self.questions.remove(question)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn abandoned_questions_are_swept_only_when_the_table_has_doubled() {
        let mut waiters = Waiters::default();
        let held: Vec<_> = (0..SWEEP_FROM).map(|n| waiters.join(n)).collect();
        for n in SWEEP_FROM..2 * SWEEP_FROM {
            waiters.join(n);
        }
        assert_eq!(waiters.questions.len(), 2 * SWEEP_FROM);

        waiters.join(2 * SWEEP_FROM);

        assert_eq!(waiters.questions.len(), SWEEP_FROM + 1);
        assert!(Arc::ptr_eq(&waiters.remove(&0).unwrap(), &held[0]));
    }
}
