//! Chooses the messages of a redrive and their targets. This runs at the leader of the queue, so
//! that no body travels to the node that has the task.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use millrace_engine::spec::Ordering;
use millrace_node::{MESSAGES_MAX, ObjectKind, Peek, Peeked, PeekedState};
use millrace_proto::v1;
use millrace_types::{Offset, Refusal};
use prost::Message;

use crate::admin::AdminLayer;
use crate::base::argument;
use crate::base::caller::Caller;
use crate::forward::operation::Operation;

/// Upper bound for the bodies that one call reads, unless the first is larger.
const PAGE_BYTES: u64 = 1 << 20;

/// Examines one page of a queue.
pub(crate) struct ChooseLetters;

#[derive(Clone, PartialEq, Message)]
pub(crate) struct PageRequest {
    #[prost(message, required, tag = "1")]
    pub(super) redrive: v1::StartRedriveRequest,
    /// The first offset to examine.
    #[prost(uint64, tag = "2")]
    pub(super) from: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Page {
    /// All messages that were examined, in order.
    #[prost(message, repeated, tag = "1")]
    pub(super) letters: Vec<Letter>,
    /// `from` of the next page; unset at the end of the queue.
    #[prost(uint64, optional, tag = "2")]
    pub(super) next: Option<u64>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Letter {
    #[prost(uint64, tag = "1")]
    pub(super) offset: u64,
    /// The queue that gets the message; unset if it stays.
    #[prost(string, optional, tag = "2")]
    pub(super) to: Option<String>,
    /// A hash of the key, if the queue or the target is ordered and the message passes the filters.
    #[prost(fixed64, optional, tag = "3")]
    pub(super) key: Option<u64>,
    /// True if a consumer holds the message.
    #[prost(bool, tag = "4")]
    pub(super) is_held: bool,
}

impl Operation for ChooseLetters {
    const NAME: &'static str = "ChooseLetters";
    const IS_READ_ONLY: bool = true;
    type Layer = AdminLayer;
    type Request = PageRequest;
    type Reply = Page;

    async fn run(
        cluster: &AdminLayer,
        caller: &Caller,
        request: PageRequest,
    ) -> Result<Page, Refusal> {
        let peek = Peek {
            address: argument::address(&request.redrive.address)?,
            from: Offset::new(request.from),
            messages_max: MESSAGES_MAX,
            bytes_max: PAGE_BYTES,
        };
        let page = cluster.peek(caller, peek).await?;
        let view = cluster.broker().catalogue().borrow().clone();
        let is_ordered = |queue: &str| {
            let object = queue.parse().ok().and_then(|it| view.lookup(&it));
            object.is_some_and(|it| match it.kind {
                ObjectKind::Queue { ordering, .. } => ordering == Ordering::Key,
                ObjectKind::Topic { .. } => false,
            })
        };
        let is_covered =
            |offset: &Offset| request.redrive.before.is_none_or(|it| offset.get() < it);
        let covered = page
            .messages
            .into_iter()
            .filter(|it| is_covered(&it.offset));
        Ok(Page {
            letters: covered
                .map(|it| letter(&request.redrive, is_ordered, it))
                .collect(),
            next: page.next.filter(is_covered).map(Offset::get),
        })
    }
}

/// True if a redrive can take a message in this state.
pub(crate) const fn is_movable(state: PeekedState) -> bool {
    use PeekedState::{Blocked, Delayed, Ready};
    matches!(state, Ready | Delayed | Blocked)
}

fn letter(
    wanted: &v1::StartRedriveRequest,
    is_ordered: impl Fn(&str) -> bool,
    peeked: Peeked,
) -> Letter {
    let (message, state) = (v1::Message::decode(peeked.message).ok(), peeked.state);
    let key = message.as_ref().and_then(v1::Message::key_bytes);
    let key = key.map(|it| BuildHasherDefault::<DefaultHasher>::new().hash_one(it));
    let to = message.and_then(|it| target(wanted, it));
    let keeps_order = |to: &str| is_ordered(&wanted.address) || is_ordered(to);
    Letter {
        offset: peeked.offset.get(),
        key: key.filter(|_| to.as_deref().is_some_and(keeps_order)),
        to: to.filter(|_| is_movable(state)),
        is_held: state == PeekedState::InFlight,
    }
}

/// The queue that gets a message; `None` if the filters leave it out.
fn target(wanted: &v1::StartRedriveRequest, message: v1::Message) -> Option<String> {
    let death = message.death.unwrap_or_default();
    let is_any_or =
        |filter: &Option<String>, text: &str| filter.as_ref().is_none_or(|it| it == text);
    let has_note = match wanted.whole_note {
        true => death.note == wanted.note(),
        false => death.note.contains(wanted.note()),
    };
    let is_chosen = is_any_or(&wanted.died_in, &death.queue)
        && is_any_or(&wanted.subject, &message.subject)
        && wanted.reason.is_none_or(|reason| reason == death.reason)
        && has_note;
    let to = match wanted.to.is_empty() {
        true => death.queue,
        false => wanted.to.clone(),
    };
    // A letter that died in this queue is back already.
    (is_chosen && !to.is_empty() && to != wanted.address).then_some(to)
}

#[cfg(test)]
mod tests {
    use millrace_proto::v1::death::Reason;
    use millrace_types::Wall;

    use super::*;

    fn peeked(state: PeekedState, died_in: Option<&str>) -> Peeked {
        let death = died_in.map(|queue| v1::Death {
            queue: queue.to_owned(),
            note: "no such customer".into(),
            reason: Reason::Rejected.into(),
            ..v1::Death::default()
        });
        let message = v1::Message {
            subject: "a.b".into(),
            death,
            ..v1::Message::default()
        };
        Peeked {
            message: message.encode_to_vec().into(),
            offset: Offset::new(3),
            state,
            attempts: 0,
            acquired: 0,
            stored_at: Wall::default(),
            note: String::new(),
        }
    }

    #[test]
    fn a_free_letter_that_passes_all_filters_goes_to_where_it_died() {
        type Change = fn(&mut v1::StartRedriveRequest);
        let (back, ready) = (Some("queue/a/orders"), PeekedState::Ready);
        let route = |change: Change, peeked| {
            let mut wanted = v1::StartRedriveRequest {
                address: "queue/a/failed".into(),
                ..Default::default()
            };
            change(&mut wanted);
            letter(&wanted, |_| false, peeked).to
        };
        let cases: [(Change, Option<&str>); 10] = [
            (|_| {}, back),
            (|it| it.to = "queue/b/x".into(), Some("queue/b/x")),
            (|it| it.died_in = Some("queue/a/orders".into()), back),
            (|it| it.died_in = Some("queue/a/bills".into()), None),
            (|it| it.set_reason(Reason::Rejected), back),
            (|it| it.set_reason(Reason::Expired), None),
            (|it| it.subject = Some("a.b".into()), back),
            (|it| it.subject = Some("a".into()), None),
            (|it| it.note = Some("customer".into()), back),
            (|it| it.note = Some("timeout".into()), None),
        ];
        for (case, (change, to)) in cases.into_iter().enumerate() {
            assert_eq!(route(change, peeked(ready, back)).as_deref(), to, "{case}");
        }
        assert_eq!(route(|_| {}, peeked(PeekedState::InFlight, back)), None);
        assert_eq!(route(|_| {}, peeked(ready, None)), None);
        assert_eq!(route(|_| {}, peeked(ready, Some("queue/a/failed"))), None);
    }
}
