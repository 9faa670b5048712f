//! Shows readers the messages of a finished transaction, on followers too.

use millrace_engine::outcome::Effect;

use super::DataShard;

impl DataShard {
    /// Publishes the last stable offsets that a command has moved. This comes before the reply, so
    /// that a producer can read what it has committed.
    pub(super) fn note_finished(&mut self, effects: &[Effect]) {
        for effect in effects {
            if let Effect::Appended { log, .. } = effect
                && self.publish_extent(*log)
                && !self.log.leads()
            {
                self.work.waking.add(*log);
            }
        }
    }
}
