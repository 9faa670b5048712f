//! Shows the messages of a queue page by page, from either end, with bounded work for each page.

use alloc::vec::Vec;
use core::ops::Range;

use millrace_types::Wall;

use super::Queue;
use crate::outcome::MessageView;
use crate::spans::{BrowseCursor, PageSize, ReadOrder};

/// A page ends after it has looked at this many offsets, which takes less than a millisecond.
const STEPS_MAX: u64 = 8_192;

impl Queue {
    /// Number of unsettled messages in any state.
    #[must_use]
    pub fn messages(&self) -> u64 {
        self.ledger.unsettled()
    }

    /// The next unsettled messages of a walk, in its order. The page can be empty before the walk
    /// is done. It has all messages that were stored within `times`, and may have others.
    pub fn browse(
        &self,
        cursor: &mut BrowseCursor,
        times: &Range<Wall>,
        size: PageSize,
    ) -> Vec<MessageView> {
        let spans = self.ledger.spans();
        let (mut page, mut bytes, mut steps) = (Vec::new(), 0_u64, 0_u64);
        while steps < STEPS_MAX {
            let Some((offsets, span)) = spans.next_for(cursor) else {
                cursor.finish();
                break;
            };
            steps += 1;
            let mut views = Vec::new();
            if span.may_be_within(times) {
                // A simple ledger passes settled offsets without a look at each.
                steps += match self.ledger.is_simple() {
                    true => span.live,
                    false => span.width,
                };
                let all = self.ledger.views(offsets.start);
                views.extend(all.take_while(|view| view.offset < offsets.end));
            }
            if cursor.order == ReadOrder::NewestFirst {
                views.reverse();
            }
            for view in views {
                if !page.is_empty() && (page.len() >= size.messages || bytes >= size.bytes) {
                    return page;
                }
                bytes = bytes.saturating_add(spans.weight(view.offset));
                cursor.pass(view.offset..view.offset.plus(1));
                page.push(view);
            }
            cursor.pass(offsets);
        }
        page
    }
}
