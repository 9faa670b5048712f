//! Lists and discards the outboxes of deleted queues. The rights to one are those to the address
//! that its queue had.

use millrace_access::Verb;
use millrace_node::{DeletedOutbox, LetterWait, List};
use millrace_proto::v1;
use millrace_proto::v1::deleted_outbox::State;
use millrace_types::{Address, Refusal};

use crate::admin::AdminLayer;
use crate::base::argument::invalid;
use crate::base::caller::Caller;
use crate::base::wire;

const LISTED_MAX: usize = 1000;

impl AdminLayer {
    /// The outboxes of the deleted queues that the caller may browse, the oldest first.
    ///
    /// # Errors
    /// `NOT_LEADER` or `SHARD_UNAVAILABLE` if a shard does not answer.
    #[crate::boxed]
    pub async fn deleted_outboxes<'a>(
        &self,
        caller: &Caller,
        namespace: Option<&'a str>,
    ) -> Result<v1::ListOutboxesResponse, Refusal> {
        let known = &self.admit_known(caller).await?;
        let mut found = self.broker().all_deleted_outboxes().await?;
        found.retain(|it| namespace.is_none_or(|wanted| it.address.namespace() == wanted));
        found.sort_by_key(|it| (it.deleted_at, it.log));
        let (mut outboxes, mut truncated) = (Vec::new(), false);
        for one in &found {
            if !self.may_see(known, &one.address).await {
                continue;
            }
            truncated = outboxes.len() == LISTED_MAX;
            if truncated {
                break;
            }
            let mut shown = shown(one);
            if !self.may_see(known, &one.target).await {
                shown.target.clear();
            }
            outboxes.push(shown);
        }
        let queues = List {
            queues: true,
            topics: false,
            namespace: namespace.map(str::to_owned),
            after: None,
            objects_max: LISTED_MAX,
        };
        Ok(v1::ListOutboxesResponse {
            outboxes,
            filtered: self.filters_list(caller, &queues).await,
            truncated,
        })
    }

    /// Drops the outboxes of all deleted queues that had an address. Returns the number of letters.
    ///
    /// # Errors
    /// As `deleted_outboxes`; `FORBIDDEN`, `INVALID_ARGUMENT`. The call can be repeated.
    #[crate::boxed]
    pub async fn discard_outbox(&self, caller: &Caller, address: &Address) -> Result<u64, Refusal> {
        if !address.is_queue() {
            return Err(invalid("address", "is not that of a queue"));
        }
        let caller = &caller.doing("discard_outbox");
        self.admit(caller, Verb::Manage, address).await?;
        let (found, mut letters) = (self.broker().all_deleted_outboxes().await?, 0);
        for one in &found {
            if one.address == *address {
                letters += self.broker().discard_outbox(one).await?;
            }
        }
        Ok(letters)
    }
}

pub(super) const fn state(wait: LetterWait) -> State {
    match wait {
        LetterWait::Moving => State::Moving,
        LetterWait::TargetMissing => State::TargetMissing,
        LetterWait::TargetFull => State::TargetFull,
        LetterWait::DiskFull => State::DiskFull,
        LetterWait::NoLeader => State::NoLeader,
        LetterWait::Stalled => State::Stalled,
    }
}

pub(super) fn shown(one: &DeletedOutbox) -> v1::DeletedOutbox {
    v1::DeletedOutbox {
        address: one.address.to_string(),
        target: one.target.to_string(),
        messages: one.messages,
        bytes: one.bytes,
        deleted_at: Some(wire::timestamp(one.deleted_at)),
        state: state(one.wait).into(),
    }
}
