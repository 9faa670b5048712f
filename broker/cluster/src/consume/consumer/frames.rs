//! Queue of the frames that a session sends to the leader on another node. Credit is added up, so
//! only settlements take memory, and their sender limits how many are undecided.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use futures::{Stream, stream};
use millrace_node::{Credit, SettleTag};
use millrace_proto::v1;
use millrace_proto::v1::consume_frame::Frame;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::base::wire;
use crate::consume::receive::SETTLE_TAGS_MAX;

/// Credit for messages is sent only while the leader has no more than this. A frame carries as
/// much, so a client's credit could otherwise take billions of frames.
const LEADER_CREDIT_MAX: u64 = u32::MAX as u64;

/// Frames that have not been sent yet.
#[derive(Debug)]
pub(super) struct Frames {
    said: Mutex<Said>,
    more: Notify,
}

#[derive(Debug, Default)]
struct Said {
    open: Option<v1::ConsumeOpen>,
    credit: Credit,
    /// Credit for messages that was sent, and is not used up.
    at_leader: u64,
    settles: VecDeque<v1::SettleBatch>,
    /// Tags of messages that the client has begun to handle. They are sent with the next frame.
    begun: Vec<Bytes>,
    /// A new upper bound of messages in flight. It is sent with the next frame.
    window: Option<u32>,
    life: Life,
    /// True if a sign of life is sent without a ping, because the session has a short time to live.
    /// A ping can wait behind messages that the client has no memory for.
    tells_life: bool,
    /// True if a drain has to follow the credit and the settlements.
    drain: bool,
    close: bool,
    /// True if the client has disconnected without closing the session.
    gone: bool,
    /// True if no further frame follows.
    ended: bool,
}

/// Whether the leader has asked if the client is alive, and whether the client has sent anything.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Life {
    /// The client has sent nothing since the last answer to the leader.
    #[default]
    Quiet,
    /// The client has sent something.
    Heard,
    /// The leader has sent a ping, and the client has sent nothing since the last answer.
    Asked,
    /// The leader has sent a ping, and the next frame answers it.
    Told,
}

impl Frames {
    /// Starts with the frame that opens the session.
    pub(super) fn new(open: v1::ConsumeOpen) -> Arc<Self> {
        let said = Said {
            tells_life: open.session_ttl.is_some(),
            at_leader: open.credit.map_or(0, |credit| credit.messages.into()),
            open: Some(open),
            ..Said::default()
        };
        Arc::new(Self {
            said: Mutex::new(said),
            more: Notify::new(),
        })
    }

    /// The frames in the order in which they are sent. Must be called once only.
    pub(super) fn stream(self: Arc<Self>) -> impl Stream<Item = v1::ConsumeFrame> + Send + 'static {
        stream::unfold(self, |frames| async move {
            loop {
                let (frame, ended) = {
                    let mut said = frames.said.lock();
                    (said.next_frame(), said.ended)
                };
                match frame {
                    Some(frame) => return Some((frame, frames)),
                    None if ended => return None,
                    None => frames.more.notified().await,
                }
            }
        })
    }

    pub(super) fn credit(&self, more: Credit) {
        self.say(|said| {
            said.credit.messages = said.credit.messages.saturating_add(more.messages);
            said.credit.bytes = said.credit.bytes.saturating_add(more.bytes);
        });
    }

    /// Notes that the leader has used credit for this many messages.
    pub(super) fn delivered(&self, messages: usize) {
        let mut said = self.said.lock();
        said.at_leader = said.at_leader.saturating_sub(messages as u64);
        if said.due_credit().messages > 0 {
            self.more.notify_one();
        }
    }

    pub(super) fn drain(&self) {
        self.say(|said| said.drain = true);
    }

    /// Notes that a drain has voided the credit for messages.
    pub(super) fn caught_up(&self) {
        self.say(|said| (said.at_leader, said.credit.messages) = (0, 0));
    }

    pub(super) fn settle(&self, sequence: u64, tags: Vec<SettleTag>) {
        let settlements = wire::settlements(tags);
        self.say(|said| {
            said.settles.push_back(v1::SettleBatch {
                sequence,
                settlements,
            });
        });
    }

    /// Must not be called before the leader has confirmed the first frame.
    pub(super) fn set_window(&self, messages: u32) {
        self.say(|said| said.window = Some(messages));
    }

    /// Reports that the client has begun to handle these messages.
    pub(super) fn begin(&self, tags: &[Bytes]) {
        self.say(|said| said.begun.extend_from_slice(tags));
    }

    /// Reports that the client has disconnected without closing the session, and may come back.
    /// Without this report, the leader would assume that this node is lost.
    pub(super) fn client_gone(&self) {
        self.say(|said| (said.gone, said.ended) = (true, true));
    }

    /// Notes that the client has sent something, which answers a ping of the leader.
    pub(super) fn touch(&self) {
        self.say(|said| {
            said.life = match said.life {
                _ if said.tells_life => Life::Told,
                Life::Quiet | Life::Heard => Life::Heard,
                Life::Asked | Life::Told => Life::Told,
            };
        });
    }

    /// Notes a ping of the leader. It is answered once the client has sent something.
    pub(super) fn asked(&self) {
        self.say(|said| {
            said.life = match said.life {
                Life::Quiet | Life::Asked => Life::Asked,
                Life::Heard | Life::Told => Life::Told,
            };
        });
    }

    /// Closes the session; no frame follows.
    pub(super) fn close(&self) {
        self.say(|said| (said.close, said.ended) = (true, true));
    }

    /// Ends the stream without closing the session.
    pub(super) fn end(&self) {
        self.say(|said| said.ended = true);
    }

    fn say(&self, change: impl FnOnce(&mut Said)) {
        change(&mut self.said.lock());
        self.more.notify_one();
    }
}

impl Said {
    fn next_frame(&mut self) -> Option<v1::ConsumeFrame> {
        let frame = self.next();
        // This report comes last, so that everything that the client sent before is still applied.
        let client_gone = frame.is_none() && self.begun.len() <= SETTLE_TAGS_MAX && self.gone;
        self.gone &= !client_gone;
        if frame.is_none() && self.begun.is_empty() && self.window.is_none() && !client_gone {
            return None;
        }
        let begun = self.begun.len().min(SETTLE_TAGS_MAX);
        Some(v1::ConsumeFrame {
            // Leaders of version 0.1.0 refuse an empty frame, so it contains at least a `Pong`.
            frame: frame.or(Some(Frame::Pong(v1::Pong {}))),
            begun: self.begun.drain(..begun).collect(),
            client_gone,
            in_flight_max: self.window.take(),
            cancel: false,
        })
    }

    /// The credit that the next frame may carry.
    const fn due_credit(&self) -> Credit {
        let is_due = self.at_leader <= LEADER_CREDIT_MAX;
        Credit {
            messages: if is_due { self.credit.messages } else { 0 },
            bytes: self.credit.bytes,
        }
    }

    fn next(&mut self) -> Option<Frame> {
        if let Some(open) = self.open.take() {
            return Some(Frame::Open(open));
        }
        let credit = wire::credit(self.due_credit());
        if credit.messages > 0 || credit.bytes > 0 {
            self.at_leader += u64::from(credit.messages);
            self.credit.messages -= u64::from(credit.messages);
            self.credit.bytes = 0;
            return Some(Frame::Credit(credit));
        }
        if let Some(settle) = self.settles.pop_front() {
            return Some(Frame::Settle(settle));
        }
        if std::mem::take(&mut self.drain) {
            return Some(Frame::Drain(v1::ConsumeDrain {}));
        }
        if self.life == Life::Told {
            self.life = Life::Quiet;
            return Some(Frame::Pong(v1::Pong {}));
        }
        std::mem::take(&mut self.close).then_some(Frame::Close(v1::ConsumeClose {}))
    }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt as _, StreamExt as _};

    use super::*;

    #[test]
    fn credit_adds_up_and_a_sign_of_life_is_passed_on_when_it_is_asked_for() {
        let frames = Frames::new(v1::ConsumeOpen::default());
        let mut stream = Box::pin(Arc::clone(&frames).stream());
        let mut next = || {
            let frame = stream.next().now_or_never()?;
            frame.expect("it goes on").frame
        };
        assert!(matches!(next(), Some(Frame::Open(_))));
        assert_eq!(next(), None);
        let more = |messages, bytes| Credit { messages, bytes };
        frames.credit(more(u64::from(u32::MAX), 5));
        frames.credit(more(7, 6));
        let credit = |messages, bytes| Frame::Credit(v1::ConsumeCredit { messages, bytes });
        assert_eq!(next(), Some(credit(u32::MAX, 11)));
        assert_eq!(next(), Some(credit(7, 0)));
        frames.touch();
        assert_eq!(next(), None, "the leader has not asked");
        frames.asked();
        assert_eq!(next(), Some(Frame::Pong(v1::Pong {})));
        frames.asked();
        assert_eq!(next(), None, "the client was not heard again");
        frames.touch();
        assert_eq!(next(), Some(Frame::Pong(v1::Pong {})));
        frames.close();
        assert_eq!(next(), Some(Frame::Close(v1::ConsumeClose {})));
        assert!(stream.next().now_or_never().unwrap().is_none());
    }

    #[test]
    fn endless_credit_is_sent_as_it_is_used_and_holds_up_no_settlement() {
        let frames = Frames::new(v1::ConsumeOpen::default());
        let mut stream = Box::pin(Arc::clone(&frames).stream());
        let mut next = || stream.next().now_or_never()??.frame;
        frames.credit(Credit {
            messages: u64::MAX,
            bytes: 0,
        });
        frames.settle(1, Vec::new());
        let sent: Vec<Frame> = std::iter::from_fn(&mut next).take(10).collect();
        assert!(matches!(sent[..], [_, _, _, Frame::Settle(_)]), "{sent:?}");
        frames.delivered(u32::MAX as usize);
        assert!(matches!(next(), Some(Frame::Credit(_))));
        assert_eq!(next(), None);
    }

    #[test]
    fn what_the_client_has_begun_goes_along_with_what_else_it_says() {
        let frames = Frames::new(v1::ConsumeOpen::default());
        let mut stream = Box::pin(Arc::clone(&frames).stream());
        let mut next = || stream.next().now_or_never()?;
        let tags = [Bytes::from_static(b"a"), Bytes::from_static(b"b")];
        frames.begin(&tags[..1]);
        let first = next().unwrap();
        assert!(matches!(first.frame, Some(Frame::Open(_))));
        assert_eq!(first.begun, tags[..1]);
        frames.begin(&tags[1..]);
        let alone = next().unwrap();
        assert_eq!((&*alone.begun, alone.client_gone), (&tags[1..], false));
        frames.credit(Credit {
            messages: 1,
            bytes: 0,
        });
        frames.client_gone();
        assert!(!next().unwrap().client_gone, "the last frame says so");
        assert!(next().unwrap().client_gone);
        assert_eq!(next(), None, "nothing follows");
    }
}
