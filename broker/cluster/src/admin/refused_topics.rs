//! Remembers the topics whose creation was refused, so that their first use does not create them
//! with defaults: a topic that was meant to be compacted would lose its records after a week.
//!
//! All nodes are told, since a client's next request can go to any. They keep the names in memory.

use std::collections::VecDeque;

use millrace_types::{Address, Refusal};
use parking_lot::Mutex;
use prost::Message;

use crate::admin::AdminLayer;
use crate::admin::overview::Reporters;
use crate::base::caller::Caller;
use crate::forward::operation::Operation;

/// Upper bound for the names. The oldest one makes room.
const NAMES_MAX: usize = 10_000;

#[derive(Debug, Default)]
pub(crate) struct RefusedTopics(Mutex<VecDeque<String>>);

/// Tells a node how a creation has ended.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct NoteCreation {
    #[prost(string, tag = "1")]
    address: String,
    #[prost(bool, tag = "2")]
    is_refused: bool,
}

impl Operation for NoteCreation {
    const NAME: &'static str = "NoteCreation";
    const IS_READ_ONLY: bool = false;
    type Layer = AdminLayer;
    type Request = Self;
    type Reply = ();

    async fn run(cluster: &AdminLayer, _: &Caller, note: Self) -> Result<(), Refusal> {
        let mut names = cluster.refused_topics().0.lock();
        names.retain(|name| *name != note.address);
        if note.is_refused {
            names.truncate(NAMES_MAX - 1);
            names.push_front(note.address);
        }
        Ok(())
    }
}

impl AdminLayer {
    /// To be called after a client has tried to create a topic. It counts as refused if it does not
    /// exist. A caller without the right to create it changes nothing.
    #[crate::boxed]
    pub async fn note_creation(&self, caller: &Caller, address: &Address) {
        let is_refused = self.origin(address).is_none();
        if (is_refused || self.was_creation_refused(address))
            && self.quota(address.namespace()).is_ok()
            && self.admit_owner(caller, address).await.is_ok()
        {
            let address = address.to_string();
            let note = NoteCreation {
                address,
                is_refused,
            };
            Reporters::new(self).ask_all::<NoteCreation>(note).await;
        }
    }

    /// True if the last attempt to create the topic with settings was refused.
    #[must_use]
    pub fn was_creation_refused(&self, address: &Address) -> bool {
        self.refused_topics()
            .0
            .lock()
            .contains(&address.to_string())
    }
}
