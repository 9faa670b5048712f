//! Takes messages by single calls, shows them without taking them, and settles them.

use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{BoxFuture, Either, select};
use millrace_engine::command::Settle;
use millrace_node::{Delivered, Peek, Receive, SettleTag};
use millrace_types::{Address, LogId, Offset, Refusal};

use super::{Client, answer};
use crate::event::{self, Body, Event, Tag};
use crate::plan::{End, LEASE_MS_MIN};
use crate::random::mix;

/// Upper bound for the bytes of a call: sometimes less than its messages have.
const RECEIVE_BYTES_MAX: u64 = 8 << 10;
/// Delay with which some messages are released.
const RELEASE_DELAY_MS: u64 = 400;

/// Options of a call that takes messages.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TakeOptions {
    /// Upper bound for the number of messages.
    pub messages_max: u32,
    /// How long the node waits for the first message.
    pub wait_ms: u64,
    /// Length of the leases; `None` for that of the queue.
    pub lease_ms: Option<u64>,
    /// Time after which the client gives up.
    pub give_up_ms: Option<u64>,
}

/// A request to settle messages.
struct SettleRequest {
    leases: Vec<usize>,
    /// One tag for each lease.
    tags: Vec<SettleTag>,
    end: End,
    /// Time of the request, and the number of events before it.
    asked: (u64, u64),
    /// Number of nodes that were asked before.
    tries: u32,
}

impl SettleRequest {
    /// A request with only one of the leases, for another node.
    fn again(&self, place: usize) -> Self {
        Self {
            leases: vec![self.leases[place]],
            tags: vec![self.tags[place].clone()],
            end: self.end,
            asked: self.asked,
            tries: self.tries + 1,
        }
    }
}

impl Client {
    /// Address of a queue, or of its dead-letter queue.
    pub(crate) fn queue(&self, object: usize, dead: bool) -> Address {
        let address = self.address(object);
        match address.dead_letter() {
            Some(dead_letters) if dead => dead_letters,
            _ => address,
        }
    }

    /// Takes messages in one call.
    pub(crate) fn receive(&self, from: usize, dead: bool, options: TakeOptions) {
        self.receive_here(from, dead, options, 0);
    }

    fn receive_here(&self, from: usize, dead: bool, options: TakeOptions, tries: u32) {
        let client = self.clone();
        let address = self.queue(from, dead);
        let Some(log) = self.log(&address, 0) else {
            return;
        };
        self.note_logs();
        self.run(async move {
            if let Err(refusal) = client.take(address, log, options).await {
                client.elsewhere(&refusal, tries, move |client| {
                    client.receive_here(from, dead, options, tries + 1);
                });
            }
        });
    }

    /// Takes messages and returns their leases.
    ///
    /// # Errors
    /// The refusal of the node.
    pub(crate) async fn take(
        &self,
        address: Address,
        log: LogId,
        options: TakeOptions,
    ) -> Result<Vec<usize>, Refusal> {
        let since_ms = self.now_ms();
        let counts = options.messages_max % 2 == 1;
        let receive = Receive {
            address,
            messages_max: options.messages_max,
            bytes_max: RECEIVE_BYTES_MAX,
            wait: Duration::from_millis(options.wait_ms),
            lease: options.lease_ms.map(Duration::from_millis),
            id: None,
            policy: match counts {
                false => millrace_node::FailurePolicy::Suspect,
                true => millrace_node::FailurePolicy::Count,
            },
        };
        self.state.watch.with(|state| {
            *state.facts.unanswered.entry(log).or_default() += 1;
        });
        let taking = Box::pin(self.broker.receive(receive));
        let taken = match options.give_up_ms {
            None => taking.await,
            Some(millis) => match select(taking, Box::pin(self.sleep(millis))).await {
                Either::Left((taken, _)) => taken,
                Either::Right(_) => return Ok(Vec::new()),
            },
        };
        let call = self.state.call();
        // Messages that did not fit into the answer are released. On a full disk, this may happen
        // after their leases have run out, and never if the node fails; both count as failed
        // deliveries that no client has seen.
        let over = self.now_ms() - since_ms >= options.lease_ms.unwrap_or(LEASE_MS_MIN);
        let failed = self.broker.failed().now_or_never().is_some();
        // A node that loses the leadership in the meantime cannot release anything.
        let certain = self.place.alone && !failed && !over;
        if taken.is_ok() && certain {
            self.state.watch.with(|state| {
                *state.facts.unanswered.entry(log).or_default() -= 1;
            });
        }
        let taken = taken?;
        for one in &taken {
            self.tell(&Event::Delivered(event::Delivered {
                counts,
                ..delivery(log, None, (call, since_ms), one)
            }));
        }
        let tags = taken.iter().map(|one| Tag(one.tag.clone()));
        Ok(self.state.watch.with(|state| {
            tags.filter_map(|tag| state.facts.tags.get(&tag).copied())
                .collect()
        }))
    }

    pub(crate) fn delivered(
        &self,
        log: LogId,
        session: Option<u64>,
        (call, since_ms): (u64, u64),
        one: &Delivered,
    ) {
        self.tell(&Event::Delivered(delivery(
            log,
            session,
            (call, since_ms),
            one,
        )));
    }

    /// Shows the messages of a queue without taking them.
    pub(crate) fn peek(&self, queue: usize, messages_max: u32) {
        self.peek_here(queue, messages_max, 0);
    }

    fn peek_here(&self, queue: usize, messages_max: u32, tries: u32) {
        let address = self.queue(queue, false);
        let Some(log) = self.log(&address, 0) else {
            return;
        };
        self.note_logs();
        let (client, asked_ms) = (self.clone(), self.now_ms());
        let peek = Peek {
            address,
            from: Offset::new(0),
            messages_max,
            bytes_max: 1 << 20,
        };
        self.run(async move {
            let seen = match client.broker.peek(peek).await {
                Ok(seen) => seen,
                Err(refusal) => {
                    client.elsewhere(&refusal, tries, move |client| {
                        client.peek_here(queue, messages_max, tries + 1);
                    });
                    return;
                }
            };
            let messages = seen.messages.into_iter();
            client.tell(&Event::Peeked {
                log,
                asked_ms,
                messages: messages
                    .map(|m| (m.offset.get(), Body(m.message)))
                    .collect(),
            });
        });
    }

    /// Settles messages that no client has tried to settle yet. `at` selects the first of them.
    pub(crate) fn settle(&self, count: usize, end: End, at: u64) {
        let open: Vec<usize> = self.state.watch.with(|state| {
            let leases = state.facts.leases.iter().enumerate();
            leases
                .filter(|(_, lease)| {
                    let ended = lease.asked.iter().any(|end| *end != End::Extend);
                    !lease.lost && !ended
                })
                .map(|(place, _)| place)
                .collect()
        });
        if open.is_empty() {
            return;
        }
        let first = usize::try_from(at % open.len() as u64).unwrap_or(0);
        let chosen = open.iter().cycle().skip(first).take(count.min(open.len()));
        self.end(chosen.copied().collect(), end);
    }

    /// Settles messages whose leases have ended, like a client that missed the answer.
    pub(crate) fn settle_stale(&self, count: usize) {
        let over: Vec<usize> = self.state.watch.with(|state| {
            let leases = state.facts.leases.iter().enumerate().rev();
            leases
                .filter(|(_, lease)| lease.done.is_some())
                .map(|(place, _)| place)
                .take(count)
                .collect()
        });
        self.end(over, End::Accept);
    }

    /// Settles messages and lets their outcome be reported later.
    pub(crate) fn end(&self, leases: Vec<usize>, end: End) {
        let client = self.clone();
        self.run(async move {
            client.end_now(&leases, end).await;
        });
    }

    pub(crate) async fn end_now(&self, leases: &[usize], end: End) {
        let asked = (self.now_ms(), self.events());
        let tags = self.tags(leases, end);
        let asked = SettleRequest {
            leases: leases.to_vec(),
            tags,
            end,
            asked,
            tries: 0,
        };
        self.end_here(asked).await;
    }

    fn end_here(&self, all: SettleRequest) -> BoxFuture<'static, ()> {
        let client = self.clone();
        async move {
            let results = client.broker.settle(None, all.tags.clone()).await;
            for ((place, lease), result) in all.leases.iter().enumerate().zip(results) {
                let again = |refusal| {
                    let again = all.again(place);
                    client.elsewhere(refusal, all.tries, move |client| {
                        client.run(client.end_here(again));
                    })
                };
                if result.as_ref().err().is_some_and(again) {
                    continue;
                }
                client.tell(&Event::Settled {
                    lease: *lease,
                    end: all.end,
                    answer: answer(result),
                    asked_ms: all.asked.0,
                    asked: all.asked.1,
                });
            }
        }
        .boxed()
    }

    /// Reports what is about to be settled, and returns the tags.
    pub(crate) fn tags(&self, leases: &[usize], end: End) -> Vec<SettleTag> {
        for lease in leases {
            self.tell(&Event::Settling { lease: *lease, end });
        }
        self.state.watch.with(|state| {
            let tag = |lease: &usize| SettleTag {
                tag: state.facts.leases[*lease].tag.0.clone(),
                settle: settle(end, *lease),
                lease: None,
            };
            leases.iter().map(tag).collect()
        })
    }
}

fn delivery(
    log: LogId,
    session: Option<u64>,
    (call, since_ms): (u64, u64),
    one: &Delivered,
) -> event::Delivered {
    let lease_ms = u64::try_from(one.lease.as_millis()).unwrap_or(u64::MAX);
    event::Delivered {
        counts: false,
        log,
        offset: one.offset.get(),
        tag: Tag(one.tag.clone()),
        session,
        call,
        acquired: one.acquired,
        attempts: one.attempts,
        lease_ms,
        since_ms,
        message: Body(one.message.clone()),
    }
}

/// The settlement for an outcome. Its details depend on the number of the lease.
fn settle(end: End, lease: usize) -> Settle {
    let odd = mix(lease as u64).is_multiple_of(2);
    match end {
        End::Accept => Settle::Accept,
        End::Release => Settle::Release {
            delay_ms: if odd { RELEASE_DELAY_MS } else { 0 },
        },
        End::Retry => Settle::Retry {
            delay_ms: odd.then_some(0),
            note: "not now".into(),
        },
        End::Reject => Settle::Reject {
            note: format!("rejected {lease}"),
        },
        End::Extend => Settle::Extend,
    }
}
