//! Gives routed dead letters to the watchers and inboxes of exchanges.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use millrace_proto::v1::Message;
use millrace_types::{Address, LogId, ShardId};
use prost::Message as _;

use super::routed::Letter;
use crate::services::pumps::numbered::PumpHalt;
use crate::services::pumps::{PumpEnd, Pumps, SUBSCRIBERS_WAIT};
use crate::shards::hooks::Job;
use crate::view::catalogue_view::CatalogueView;

pub(super) const LISTENERS_AWAY: &str = "dead letters wait for a shard or broker with subscribers";

/// The letters of one step of a queue's pump.
pub(super) struct Listening<'a> {
    pub(super) pumps: &'a Arc<Pumps>,
    pub(super) view: &'a CatalogueView,
    pub(super) place: (ShardId, LogId),
    pub(super) letters: &'a [Letter],
    /// The numbers of those that a subscriber has taken.
    pub(super) heard: BTreeSet<u64>,
}

impl Listening<'_> {
    /// Passes on the letters below `end`. If that takes long, the pump frees its permit, and starts
    /// anew after this step.
    pub(super) async fn pass(&mut self, end: u64, is_numbered: bool) -> Result<(), PumpHalt> {
        let (pumps, (shard, queue)) = (self.pumps, self.place);
        let mut passing = Box::pin(self.send(end, is_numbered));
        if let Some(passed) = pumps.host.within(SUBSCRIBERS_WAIT, &mut passing).await {
            return passed;
        }
        let job = Job::Dead { shard, queue };
        pumps.note_waiting(job, LISTENERS_AWAY.into());
        passing.await?;
        pumps.again(job);
        Err((end, PumpEnd::Away(LISTENERS_AWAY.into())))
    }

    async fn send(&mut self, end: u64, is_numbered: bool) -> Result<(), PumpHalt> {
        let (live, view, queue) = (&self.pumps.live, self.view, self.place.1);
        let (mut confirms, mut by_exchange) = (Vec::new(), BTreeMap::<_, Vec<_>>::new());
        for letter in self.letters {
            if letter.number < end
                && !letter.listened.is_empty()
                && let Ok(decoded) = Message::decode(letter.record.clone())
            {
                if is_numbered {
                    for exchange in BTreeSet::from_iter(&letter.listened) {
                        let own = by_exchange.entry(exchange).or_default();
                        own.push((letter.number, decoded.clone()));
                    }
                } else {
                    let exchanges: Vec<&Address> = letter.listened.iter().collect();
                    let confirm = live.pass_to_listeners(view, &exchanges, &decoded).await;
                    confirms.push((letter.number, confirm));
                }
            }
        }
        for (exchange, own) in by_exchange {
            let sent = live.pass_dead_letters(view, (queue, exchange), &own).await;
            confirms.extend(sent.map_err(|it| (self.letters[0].number, PumpEnd::refused(&it)))?);
        }
        confirms.sort_by_key(|(number, _)| *number);
        for (number, confirm) in confirms {
            let is_heard = confirm
                .await
                .map_err(|it| (number, PumpEnd::refused(&it)))?;
            self.heard.extend(is_heard.then_some(number));
        }
        Ok(())
    }
}
