//! The ledger for lines of text that went through the command line, which tells neither offsets nor
//! deliveries. A line may arrive several times, because a publisher that misses an acknowledgement
//! sends it again.

use std::collections::BTreeMap;

use super::{Copies, Id, Ledger, Outcome, Place, Plan, Seen, Verdict};

/// Acknowledged lines with their queues, and all arrivals. A line is identified by its content.
#[derive(Clone, Debug, Default)]
pub struct Lines {
    acknowledged: BTreeMap<String, Place>,
    arrived: Vec<(String, Place)>,
}

impl Lines {
    /// Records that a line was acknowledged, and that it belongs to the queue `place`.
    pub fn acknowledge(&mut self, line: impl Into<String>, place: impl Into<Place>) {
        self.acknowledged.insert(line.into(), place.into());
    }

    /// Records that a line arrived in the queue `place`.
    pub fn arrive(&mut self, line: impl Into<String>, place: impl Into<Place>) {
        self.arrived.push((line.into(), place.into()));
    }

    /// Number of acknowledged lines that belong to a queue.
    #[must_use]
    pub fn expected_at(&self, place: &str) -> usize {
        let places = self.acknowledged.values();
        places.filter(|expected| *expected == place).count()
    }

    /// The last line of a run. If no line has arrived, the run had no consumer.
    #[must_use]
    pub fn summary(&self) -> String {
        let acknowledged = self.acknowledged.len();
        if self.arrived.is_empty() && acknowledged > 0 {
            return format!("ledger: acknowledged {acknowledged}, nobody read them");
        }
        let verdict = self.verdict();
        format!("{}, repeated {}", verdict.line(), verdict.repeated)
    }

    /// Judges the lines. Each arrival counts as a copy of its own. Problems name a line by its
    /// index among the sorted lines.
    #[must_use]
    pub fn verdict(&self) -> Verdict {
        let mut ledger = Ledger::default();
        let mut ids: BTreeMap<&str, Id> = BTreeMap::new();
        for (id, (line, place)) in (0..).zip(&self.acknowledged) {
            let plan = Plan {
                copies: Copies::OneOrMore,
                ..Plan::once(place)
            };
            ledger.sending(id, plan);
            ledger.published_as(id, Outcome::Acknowledged);
            ids.insert(line, id);
        }
        for (offset, (line, place)) in (0..).zip(&self.arrived) {
            let seen = Seen {
                at: (0, offset),
                id: ids.get(line.as_str()).copied(),
                attempts: 0,
                acquired: 1,
                death: None,
            };
            ledger.seen(place, seen);
        }
        ledger.verdict()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_of_mistake_is_counted() {
        let mut lines = Lines::default();
        for line in ["good", "lost", "twice", "astray"] {
            lines.acknowledge(line, "queue/a/b");
        }
        for line in ["good", "twice", "twice", "invented"] {
            lines.arrive(line, "queue/a/b");
        }
        lines.arrive("astray", "queue/a/c");
        let told = "ledger: acknowledged 4, delivered 2, lost 2, duplicated 0, misrouted 2, \
                    repeated 1";
        assert_eq!(lines.summary(), told);
    }

    #[test]
    fn what_nobody_read_is_not_called_lost() {
        let mut lines = Lines::default();
        lines.acknowledge("waits", "queue/a/b");
        assert_eq!(lines.summary(), "ledger: acknowledged 1, nobody read them");
    }
}
