//! Tests both ends of a shared stream, without a transport between them.

use std::cell::RefCell;

use futures::{FutureExt as _, stream};
use tonic::Code;
use tonic::codegen::http::HeaderMap;

use super::substream::WINDOW_BYTES;
use super::*;

const MESSAGE_BYTES: usize = 100 << 10;

/// Both ends. The callee replies with the sources in `replies`, the last one first.
struct Ends {
    shared: [Arc<SharedStream>; 2],
    parcels: [Parcels; 2],
    replies: RefCell<Vec<SubstreamSource>>,
    requests: RefCell<Vec<SubstreamReader>>,
}

impl Ends {
    fn new() -> Self {
        let shared: [Arc<SharedStream>; 2] = Default::default();
        Self {
            parcels: [shared[0].parcels(), shared[1].parcels()],
            shared,
            replies: RefCell::default(),
            requests: RefCell::default(),
        }
    }

    fn open(&mut self, requests: SubstreamSource, replies: SubstreamSource) -> SubstreamReader {
        self.replies.get_mut().push(replies);
        let open = SubstreamOpen::new("method", &HeaderMap::new());
        let reader = self.shared[0].open(open, requests).ok().unwrap();
        self.carry();
        reader
    }

    /// Carries parcels until neither end has any.
    fn carry(&mut self) {
        let accept = |_, requests| {
            self.requests.borrow_mut().push(requests);
            Ok(self.replies.borrow_mut().pop().unwrap())
        };
        // A poll can yield before all writers have had their turn.
        let mut idle = 0;
        for from in (0..2).cycle() {
            idle += 1;
            if let Some(Some(parcel)) = self.parcels[from].next().now_or_never() {
                self.shared[1 - from].receive(parcel, &accept);
                idle = 0;
            } else if idle > 8 {
                return;
            }
        }
    }
}

/// Messages without an end, each of which holds a clone of `memory`.
fn endless(memory: &Arc<()>) -> SubstreamSource {
    let memory = Arc::downgrade(memory);
    let next = move || {
        let memory: Box<dyn Send> = Box::new(memory.upgrade());
        Ok(SubstreamMessage::new(
            &vec![0_u8; MESSAGE_BYTES],
            Some(memory),
        ))
    };
    stream::repeat_with(next).boxed()
}

fn take(reader: &mut SubstreamReader) -> usize {
    let ready = || reader.next().now_or_never().flatten();
    std::iter::from_fn(ready).map(Result::unwrap).count()
}

#[test]
fn a_substream_that_is_not_read_gets_one_window_and_stops_no_other() {
    let (mut ends, of_slow, of_quick) = (Ends::new(), Arc::new(()), Arc::new(()));
    let mut slow = ends.open(stream::pending().boxed(), endless(&of_slow));
    let mut quick = ends.open(stream::pending().boxed(), endless(&of_quick));
    let window = usize::try_from(WINDOW_BYTES)
        .unwrap()
        .div_ceil(MESSAGE_BYTES);
    for _ in 0..3 {
        assert_eq!(take(&mut quick), window);
        ends.carry();
    }
    assert_eq!(Arc::strong_count(&of_slow), 1 + window);
    assert_eq!(take(&mut slow), window);

    drop(slow);
    ends.carry();
    assert_eq!(Arc::strong_count(&of_slow), 1);
    assert_eq!(ends.shared[1].table.lock().open.len(), 1);
}

#[test]
fn memory_is_released_when_the_reader_has_taken_its_message() {
    let (mut ends, memory) = (Ends::new(), Arc::new(()));
    let replies = endless(&memory).take(1).chain(stream::pending());
    let mut reader = ends.open(stream::pending().boxed(), replies.boxed());
    assert_eq!(Arc::strong_count(&memory), 2);
    assert_eq!(take(&mut reader), 1);
    ends.carry();
    assert_eq!(Arc::strong_count(&memory), 1);
}

#[test]
fn the_status_follows_the_messages_and_the_last_substream_ends_the_stream() {
    let mut ends = Ends::new();
    let requests = endless(&Arc::new(())).take(2).boxed();
    let replies = endless(&Arc::new(())).take(1);
    let replies = replies.chain(stream::iter([Err(Status::aborted("over"))]));
    let mut reader = ends.open(requests, replies.boxed());
    let mut next = || reader.next().now_or_never().unwrap();
    next().unwrap().unwrap();
    assert_eq!(next().unwrap().unwrap_err().code(), Code::Aborted);
    assert!(next().is_none());
    assert_eq!(take(&mut ends.requests.get_mut()[0]), 2);

    ends.shared[0].end_when_idle();
    assert!(matches!(ends.parcels[0].next().now_or_never(), Some(None)));
    let open = SubstreamOpen::new("method", &HeaderMap::new());
    assert!(ends.shared[0].open(open, stream::empty().boxed()).is_err());
}

#[test]
fn a_broken_stream_fails_its_substreams() {
    let mut ends = Ends::new();
    let mut reader = ends.open(stream::pending().boxed(), stream::pending().boxed());
    ends.shared[0].fail(&Status::unavailable("lost"));
    let failed = reader.next().now_or_never().unwrap().unwrap();
    assert_eq!(failed.unwrap_err().message(), "lost");
}
