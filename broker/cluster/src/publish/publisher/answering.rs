//! Answers to requests in a stream of publishes. Those to the same address keep their order; those
//! to different addresses do not wait for each other.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;

use super::{Decided, Decision, Publisher};
use crate::base::reply_address::AnswerAddress;
use crate::publish::Entries;

/// Number of addresses from which on those without a publish under way are forgotten.
const FORGOTTEN_FROM: usize = 64;

/// A turn for each address, which one publish at a time holds.
#[derive(Debug, Default)]
pub(super) struct Turns(Mutex<HashMap<AnswerAddress, Arc<tokio::sync::Mutex<()>>>>);

impl Turns {
    fn of(&self, address: AnswerAddress) -> Arc<tokio::sync::Mutex<()>> {
        let mut turns = self.0.lock();
        if turns.len() >= FORGOTTEN_FROM {
            turns.retain(|_, turn| Arc::strong_count(turn) > 1);
        }
        Arc::clone(turns.entry(address).or_default())
    }
}

impl Publisher {
    /// Publishes answers to a client, as soon as earlier ones of the stream to the same address
    /// have results. Never breaks the stream.
    #[crate::boxed]
    pub async fn answer(&self, address: AnswerAddress, entries: Entries) -> Decision {
        let turn = self.0.turns.of(address).lock_owned().await;
        let publisher = self.clone();
        Box::pin(async move {
            let state = &publisher.0;
            let answered = state.cluster.answer(&state.caller, address, &entries);
            let results = answered.await;
            drop(turn);
            Decided {
                results,
                broken: None,
            }
        }) as Decision
    }
}
