//! Moves the cursors of a group without members to a position.

use millrace_access::Verb;
use millrace_engine::group::{GroupFault, GroupName};
use millrace_node::{NewCursor, Position};
use millrace_proto::v1;
use millrace_types::{Address, ErrorCode, Offset, Refusal};

use crate::admin::AdminLayer;
use crate::base::argument::{self, invalid};
use crate::base::caller::Caller;

impl AdminLayer {
    /// Sets cursors to `to`, all in one command; `request.to` is ignored.
    ///
    /// # Errors
    /// `IN_USE` if the group has members, also in a dry run; `OFFSET_OUT_OF_RANGE` beyond the end;
    /// `NO_SUCH_TOPIC`, `NO_SUCH_PARTITION`; `NO_SUCH_GROUP` if no topic is named.
    #[crate::boxed]
    pub async fn reset_group(
        &self,
        caller: &Caller,
        request: &v1::ResetGroupRequest,
        to: Position,
    ) -> Result<v1::ResetGroupResponse, Refusal> {
        let caller = &caller.doing("reset group");
        let group = &GroupName::new(&request.namespace, &request.name)?;
        let verbs = [Verb::Consume, Verb::Manage];
        let admitted = &self.admit_at_group(caller, &verbs, group).await?;
        match self.described(admitted, group).await {
            Ok(found) if found.members.is_empty() => {}
            Ok(_) => return Err(GroupFault::HasMembers.refusal(group)),
            Err(refusal) if refusal.code == ErrorCode::NoSuchGroup && !request.topic.is_empty() => {
            }
            Err(refusal) => return Err(refusal),
        }
        let before = self.cursors_of(admitted, group, None).await?;
        let topics: Vec<Address> = match request.topic.as_str() {
            "" if request.partitions.is_empty() => before.keys().cloned().collect(),
            "" => return Err(invalid("partitions", "needs a topic")),
            topic => vec![argument::address(topic)?],
        };
        let (mut cursors, mut new) = (Vec::new(), Vec::new());
        for topic in topics {
            match self.admit_cursors(caller, &topic).await? {
                Err(_) if request.topic.is_empty() => continue,
                right => right?,
            }
            for partition in self.reset_partitions(&topic, &request.partitions).await? {
                let offset = self.offset_of(admitted, (&topic, partition), to).await?;
                let old = before.get(&topic).and_then(|it| it.get(&partition));
                cursors.push(v1::CursorReset {
                    topic: topic.to_string(),
                    partition,
                    before: old.map(|old| old.offset),
                    after: offset.get(),
                });
                new.push(NewCursor {
                    topic: topic.clone(),
                    partition,
                    offset: Some(offset),
                    text: String::new(),
                });
            }
        }
        if !request.dry_run {
            self.store_reset(group, new).await?;
        }
        Ok(v1::ResetGroupResponse { cursors })
    }

    /// Sets cursors to exactly the offsets that a dry run has reported, all in one command.
    ///
    /// # Errors
    /// As [`Self::reset_group`]; `IN_USE` also if a cursor has moved since the dry run.
    #[crate::boxed]
    pub async fn reset_group_as_planned(
        &self,
        caller: &Caller,
        group: &GroupName,
        planned: &[v1::CursorReset],
    ) -> Result<(), Refusal> {
        let caller = &caller.doing("reset group");
        let verbs = [Verb::Consume, Verb::Manage];
        let admitted = &self.admit_at_group(caller, &verbs, group).await?;
        let present = self.cursors_of(admitted, group, None).await?;
        let mut new: Vec<NewCursor> = Vec::new();
        for cursor in planned {
            let (topic, partition) = (argument::address(&cursor.topic)?, cursor.partition);
            match new.last().map(|last| (&last.topic, last.partition)) {
                Some(last) if last >= (&topic, partition) => {
                    return Err(invalid("cursors", "are not in the order of a dry run"));
                }
                Some((last, _)) if *last == topic => {}
                _ => self.admit_cursors(caller, &topic).await??,
            }
            let old = present.get(&topic).and_then(|it| it.get(&partition));
            if old.map(|old| old.offset) != cursor.before {
                let text = format!(
                    "the committed offset in partition {partition} of {topic} has moved since the \
                     dry run; nothing was reset"
                );
                return Err(Refusal::new(ErrorCode::InUse, text));
            }
            let offset = Offset::new(cursor.after);
            // The read refuses an offset beyond the end.
            let from = Position::Offset(offset);
            self.offset_of(admitted, (&topic, partition), from).await?;
            new.push(NewCursor {
                topic,
                partition,
                offset: Some(offset),
                text: String::new(),
            });
        }
        self.store_reset(group, new).await
    }

    async fn store_reset(&self, group: &GroupName, new: Vec<NewCursor>) -> Result<(), Refusal> {
        let stored = self.broker().commit_cursors(group, None, new).await;
        let mut stored = stored.map_err(|it| self.hinted(it))?.into_iter();
        // Only a topic that was removed meanwhile fails here; the others are reset.
        stored.try_for_each(|result| result.map_err(Refusal::unknown))
    }

    /// The partitions that were named, in order and each once; all of them if none was.
    async fn reset_partitions(&self, topic: &Address, named: &[u32]) -> Result<Vec<u32>, Refusal> {
        let last = named.iter().copied().max().unwrap_or_default();
        self.broker().find_partition(topic, last).await?;
        let count = self.broker().shards_of(topic).await?.len();
        let all = (0..).take(count);
        Ok(all
            .filter(|it| named.is_empty() || named.contains(it))
            .collect())
    }
}
