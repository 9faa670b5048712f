//! Changes the messages of a queue, and pauses it, without a new declaration.

use futures::future::join_all;
use millrace_access::Verb;
use millrace_engine::SENT_MAX;
use millrace_node::{Broker, Change, Paused, PurgeOptions};
use millrace_types::{Address, ErrorCode, Offset, RULES_LEVEL, Refusal};

use crate::admin::AdminLayer;
use crate::auth::authorize::{SENDING, TAKING};
use crate::base::argument::{invalid, over};
use crate::base::caller::Caller;
use crate::forward::leader::AtLeader;
use crate::forward::remote::Remote;

/// Upper bound for the messages that one call cancels or retries.
const CHANGED_MAX: usize = 1000;

/// The result of a purge.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Purged {
    /// Messages that were removed from the queue.
    pub removed: u64,
    /// Messages of bound topics that the queue had not looked at, and will copy if they match.
    pub left_in_topics: u64,
}

impl AdminLayer {
    /// Removes all messages of a queue that no consumer holds, and whatever the options add.
    ///
    /// # Errors
    /// The refusal. If it does not say whether the call was applied, the call can be repeated.
    #[crate::boxed]
    pub async fn purge(
        &self,
        caller: &Caller,
        address: &Address,
        options: PurgeOptions,
    ) -> Result<Purged, Refusal> {
        let caller = &caller.doing("purge");
        let caller = &self.admit(caller, Verb::Manage, address).await?;
        let bindings = self.describe_queue(caller, address).await?.bindings;
        self.check_owner(caller, address)?;
        let lag = bindings.iter().map(|binding| binding.lag).sum();
        let mut topics: Vec<Address> = bindings.into_iter().map(|it| it.topic).collect();
        topics.dedup();
        let order = Order::Purge { options, topics };
        Ok(Purged {
            removed: self.ordered(caller, address, order).await?,
            left_in_topics: if options.copies { 0 } else { lag },
        })
    }

    /// Purges with the default options, for protocols in which a consumer may do that. The right
    /// `consume` is enough: with it, the caller could take and settle the messages.
    ///
    /// # Errors
    /// As [`Self::purge`].
    #[crate::boxed]
    pub async fn purge_as_consumer(
        &self,
        caller: &Caller,
        address: &Address,
    ) -> Result<Purged, Refusal> {
        let caller = &caller.doing("purge");
        let caller = &self.admit_by(caller, &TAKING, address).await?;
        let in_memory = self.purge_in_memory(caller, address);
        let mut purged = match in_memory {
            Some(purged) if purged.is_all => Purged::default(),
            _ => self.purge(caller, address, PurgeOptions::default()).await?,
        };
        purged.removed += in_memory.map_or(0, |purged| purged.result);
        Ok(purged)
    }

    /// Whether the cluster has the feature level for `PurgeOptions`.
    #[must_use]
    pub fn has_purge_options(&self) -> bool {
        self.broker().feature_level() >= RULES_LEVEL
    }

    /// Sets what is paused in a queue, in addition to the pauses in its declaration.
    ///
    /// # Errors
    /// As [`Self::purge`].
    #[crate::boxed]
    pub async fn pause(
        &self,
        caller: &Caller,
        address: &Address,
        paused: Paused,
    ) -> Result<(), Refusal> {
        let caller = &caller.doing("pause");
        let change = Change::Pause(paused);
        self.manage(caller, address, change).await.map(|_| ())
    }

    /// Removes messages that were never delivered, or that are parked. Returns the offsets of
    /// messages that were delivered or removed before, or do not exist.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if there are none or more than 1000; otherwise as [`Self::purge`].
    #[crate::boxed]
    pub async fn cancel(
        &self,
        caller: &Caller,
        address: &Address,
        offsets: Vec<Offset>,
    ) -> Result<Vec<Offset>, Refusal> {
        let caller = &caller.doing("cancel");
        self.change_each(caller, address, offsets, |offset| Change::Cancel { offset })
            .await
    }

    /// Delivers parked messages again, as if they had never failed: all of them if `offsets` is
    /// empty. Returns how many these are, and the offsets of messages that are not parked or do not
    /// exist.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if there are more than 1000; otherwise as [`Self::purge`].
    #[crate::boxed]
    pub async fn retry(
        &self,
        caller: &Caller,
        address: &Address,
        offsets: Vec<Offset>,
    ) -> Result<(u64, Vec<Offset>), Refusal> {
        let caller = &caller.doing("retry");
        if offsets.is_empty() {
            let all = Change::Retry { offset: None };
            return Ok((self.manage(caller, address, all).await?, Vec::new()));
        }
        let count = offsets.len();
        let retry = |offset| Change::Retry {
            offset: Some(offset),
        };
        let missed = self.change_each(caller, address, offsets, retry).await?;
        Ok(((count - missed.len()) as u64, missed))
    }

    /// Applies one change for each message. Returns the messages that are not in the state that the
    /// change needs.
    async fn change_each(
        &self,
        caller: &Caller,
        address: &Address,
        offsets: Vec<Offset>,
        change: impl Fn(Offset) -> Change,
    ) -> Result<Vec<Offset>, Refusal> {
        if !(1..=CHANGED_MAX).contains(&offsets.len()) {
            return Err(over("offsets", CHANGED_MAX, offsets.len()));
        }
        let caller = &self.admit(caller, Verb::Manage, address).await?;
        let one = |offset| {
            let change = change(offset);
            async move {
                match self.manage(caller, address, change).await {
                    Ok(_) => Ok(None),
                    Err(refusal) if refusal.code == ErrorCode::StaleDelivery => Ok(Some(offset)),
                    Err(refusal) => Err(refusal),
                }
            }
        };
        let missed = join_all(offsets.into_iter().map(one)).await;
        missed.into_iter().filter_map(Result::transpose).collect()
    }

    /// Moves messages of a queue to another queue, where they arrive exactly once. Returns how many
    /// messages are being moved; the others are held by consumers or do not exist any more.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if there are none or more than 1000; otherwise as [`Self::purge`].
    #[crate::boxed]
    pub async fn send_on(
        &self,
        caller: &Caller,
        address: &Address,
        to: &Address,
        offsets: Vec<Offset>,
    ) -> Result<u64, Refusal> {
        let caller = &caller.doing("send_on");
        if !(1..=SENT_MAX).contains(&offsets.len()) {
            return Err(over("offsets", SENT_MAX, offsets.len()));
        }
        if to == address {
            return Err(invalid("to", "is the queue that has the messages"));
        }
        self.admit_by(caller, &SENDING, to).await?;
        self.ordered(caller, address, Order::Send { to, offsets })
            .await
    }

    async fn manage(
        &self,
        caller: &Caller,
        address: &Address,
        change: Change,
    ) -> Result<u64, Refusal> {
        self.ordered(caller, address, Order::Change(change)).await
    }

    async fn ordered(
        &self,
        caller: &Caller,
        address: &Address,
        order: Order<'_>,
    ) -> Result<u64, Refusal> {
        let caller = &self.admit(caller, Verb::Manage, address).await?;
        let shard = self.queue_shard(caller, address).await?;
        let broker = self.broker().clone();
        let managing = Managing {
            broker,
            address,
            order,
        };
        self.at_leader(caller, shard, managing).await
    }
}

/// A call that this node forwards to the leader by itself. `AtLeader` only repeats it when the
/// leader changes.
struct Managing<'a> {
    broker: Broker,
    address: &'a Address,
    order: Order<'a>,
}

enum Order<'a> {
    Change(Change),
    Purge {
        options: PurgeOptions,
        topics: Vec<Address>,
    },
    Send {
        to: &'a Address,
        offsets: Vec<Offset>,
    },
}

impl Managing<'_> {
    async fn run(&self) -> Result<u64, Refusal> {
        match &self.order {
            Order::Change(change) => self.broker.manage(self.address, change.clone()).await,
            Order::Purge { options, topics } => {
                self.broker.purge(self.address, *options, topics).await
            }
            Order::Send { to, offsets } => {
                self.broker.send_on(self.address, to, offsets.clone()).await
            }
        }
    }
}

impl AtLeader for Managing<'_> {
    type Answer = u64;

    async fn here(&mut self, _broker: &Broker) -> Result<u64, Refusal> {
        self.run().await
    }

    async fn there(&mut self, _remote: Remote, _caller: &Caller) -> Result<u64, Refusal> {
        self.run().await
    }
}
