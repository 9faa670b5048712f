//! Tells the other parts of the node what a link has copied into a shard.

use millrace_engine::command::Command;
use millrace_engine::mirror::MirrorChange;

use super::DataShard;
use crate::disk::state::ShardState as _;

impl DataShard {
    #[inline(never)]
    pub(super) fn note_mirrored(&mut self, command: &Command) {
        if let Some(MirrorChange::Append(append)) = command.mirror_change() {
            let bytes = append.runs.iter().map(|it| it.batch.bytes).sum();
            self.plan.copied(bytes, self.state.store().state_bytes());
        }
        match command.mirror_change() {
            Some(MirrorChange::Append(it)) if self.publish_extent(it.log) => {
                self.work.waking.add(it.log);
            }
            Some(MirrorChange::Queue(it)) if self.shard().queue(it.log).is_some() => {
                self.publish_log(it.log);
            }
            _ => {}
        }
    }
}
