//! A link that shows the waiting messages of a queue, oldest first, and takes none.

use std::sync::Arc;
use std::time::Duration;

use millrace_cluster::{MESSAGES_MAX, Peek, PeekAnswer, PeekedState, selects};
use millrace_types::{Address, Expression, Offset};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

use super::message::{Attempt, outbound};
use super::sending::{SendingEnd, decode_stored};
use super::session::{Parting, ToSender};
use crate::client::Client;
use crate::fault::Fault;
use crate::outbox::Traffic;

/// Interval at which a browser at the end of its queue looks for new messages.
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// Lower bound for a page, of which a selector may want nothing.
const PAGE_MESSAGES_MIN: u32 = 64;

#[derive(Debug)]
pub(super) struct Browser {
    client: Arc<Client>,
    queue: Address,
    selector: Option<Expression>,
    next: Offset,
}

impl Browser {
    /// Checks the right to browse.
    pub(super) async fn open(
        client: Arc<Client>,
        queue: Address,
        selector: Option<Expression>,
    ) -> Result<Self, Fault> {
        let this = Self {
            client,
            queue,
            selector,
            next: Offset::new(0),
        };
        this.peek(1, 1).await?;
        Ok(this)
    }

    pub(super) async fn run(mut self, link: &mut SendingEnd) -> Result<Parting, Fault> {
        let (client, mut look_at) = (Arc::clone(&self.client), Instant::now());
        loop {
            let (needs_window, wants_more) =
                (link.needs_window(), link.is_flushed() && link.wanted() > 0);
            let (outbox, until) = (&client.outbox, look_at);
            let due = async move {
                sleep_until(until).await;
                outbox.roomy(Traffic::Deliveries).await;
            };
            tokio::select! {
                biased;
                Some(item) = link.inbox.recv() => match item {
                    ToSender::Flow(flow) => {
                        link.hear(&flow);
                        look_at = Instant::now();
                    }
                    ToSender::Part(parting) => return Ok(parting),
                    ToSender::Settle(..) | ToSender::Enlisted(_) => {}
                    ToSender::Committed(_) | ToSender::Reply(..) => {}
                },
                () = link.end.session.window_open(), if needs_window => {}
                () = due, if wants_more => if self.read_page(link).await? && link.is_flushed() {
                    link.end_drain();
                    look_at = Instant::now() + LOOK_EVERY;
                },
            }
            link.flush();
        }
    }

    /// Returns true at the end of the queue.
    async fn read_page(&mut self, link: &mut SendingEnd) -> Result<bool, Fault> {
        let memory = Mutex::new(None);
        let bytes = self.client.outbox.reserve(u64::MAX, &memory);
        if bytes == 0 {
            return Ok(false);
        }
        let page = self
            .peek(link.wanted().clamp(PAGE_MESSAGES_MIN, MESSAGES_MAX), bytes)
            .await?;
        for one in page.messages {
            if link.wanted() == 0 {
                return Ok(false);
            }
            self.next = Offset::new(one.offset.get() + 1);
            let message = decode_stored(one.message)?;
            if matches!(one.state, PeekedState::Ready | PeekedState::Blocked)
                && self
                    .selector
                    .as_ref()
                    .is_none_or(|it| selects(it, &message))
            {
                let attempt = Attempt {
                    failures: one.attempts,
                    is_first: one.acquired == 0,
                };
                link.push(
                    outbound(message, &self.client.terms.namespace, attempt),
                    None,
                    None,
                )?;
            }
        }
        self.next = page.next.unwrap_or(self.next);
        Ok(page.next.is_none())
    }

    async fn peek(&self, messages_max: u32, bytes_max: u64) -> Result<PeekAnswer, Fault> {
        let peek = Peek {
            address: self.queue.clone(),
            from: self.next,
            messages_max,
            bytes_max,
        };
        let page = self.client.cluster.peek(&self.client.caller(), peek).await;
        page.map_err(|refusal| self.client.refused(&self.queue, &refusal))
    }
}
