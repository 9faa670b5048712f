//! The leader's scans for sessions whose selectors match the even or the odd offsets.

use millrace_engine::ScanStep;
use millrace_engine::command::Command;
use millrace_engine::outcome::Outcome;
use millrace_types::SessionId;

use super::model::Session;
use super::table::Random;
use super::world::{MAIN, World};
use super::{Checked, require};
use crate::support::at;

/// More steps than a scan needs for the messages of a row.
const STEPS_MAX: usize = 100;

impl World {
    pub(super) fn serve_selectors(&mut self, random: &mut Random) -> Checked {
        for session in self.models[&MAIN].sessions.clone() {
            if session.parity.is_some() && random.one_in(2) {
                self.scan(session)?;
                if random.one_in(4) {
                    self.pick_outdated(session)?;
                }
            }
        }
        Ok(())
    }

    fn scan(&mut self, of: Session) -> Checked {
        let session = SessionId::new(of.consumer.id);
        let mut scan = self.scans.remove(&of.consumer.id).unwrap_or_default();
        for steps in 0.. {
            require!(steps < STEPS_MAX, "a scan comes to rest", "{scan:?}");
            match scan.step(self.shard.queue(MAIN).unwrap(), session) {
                ScanStep::Read(offsets) => {
                    for offset in offsets.into_iter().take(3) {
                        scan.note(offset, Some(of.selects(offset.get())));
                    }
                }
                ScanStep::Pick(offsets) => {
                    let applied = self.propose(Command::Pick { session, offsets });
                    if applied.outcome != Outcome::Numbered(0) {
                        scan.restart();
                    }
                    self.follow(applied)?;
                }
                ScanStep::Continue => {}
                ScanStep::Done => break,
            }
        }
        self.scans.insert(of.consumer.id, scan);
        let model = &self.models[&MAIN];
        let owed = model.owed(of.consumer).filter(|_| model.has_room(&of));
        require!(owed.is_none(), "a scan finds each ready match", "{owed:?}");
        Ok(())
    }

    /// Names matches in every state but those that the session could get.
    fn pick_outdated(&mut self, of: Session) -> Checked {
        let (model, session) = (&self.models[&MAIN], SessionId::new(of.consumer.id));
        let choices = model.choices(of.consumer);
        let is_allowed = |it: &u64| {
            let is_ready = model.find(*it).is_some_and(|it| it.is_deliverable());
            is_ready && !choices.is_empty() && model.has_room(&of)
        };
        let all = (0..model.entered + 2).filter(|it| of.selects(*it) && !is_allowed(it));
        let offsets = all.map(at).collect();
        let applied = self.propose(Command::Pick { session, offsets });
        self.follow(applied)
    }
}
