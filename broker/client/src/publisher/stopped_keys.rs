//! The keys of which a publisher sends no more messages, because an earlier one has failed.

use std::collections::HashMap;

use tonic::Code;

use super::batch::Item;
use crate::error::{Applied, Error};

/// Upper bound for the keys that are stopped one by one. With one more, all keys are stopped.
const KEYS_MAX: usize = 100_000;

#[derive(Debug, Default)]
pub(super) struct StoppedKeys {
    /// The number of the first message of each key that has failed.
    failed: HashMap<Vec<u8>, u64>,
    is_overrun: bool,
}

impl StoppedKeys {
    pub(super) fn is_empty(&self) -> bool {
        self.failed.is_empty()
    }

    /// Notes that a message has failed.
    pub(super) fn stop(&mut self, item: &mut Item) {
        let Some(key) = item.order_key.take() else {
            return;
        };
        if self.failed.len() >= KEYS_MAX && !self.failed.contains_key(&key) {
            self.is_overrun = true;
            return;
        }
        let first = self.failed.entry(key).or_insert(item.number);
        *first = item.number.min(*first);
    }

    /// The error for a message that may not be sent; `None` if it may.
    pub(super) fn check(&self, item: &Item) -> Option<Error> {
        let first = self.failed.get(item.order_key.as_ref()?);
        let text = match first {
            Some(first) if *first < item.number => {
                "an earlier message with its key has failed".into()
            }
            _ if self.is_overrun => format!("messages of more than {KEYS_MAX} keys have failed"),
            _ => return None,
        };
        let text = format!("the message was not sent: {text}");
        Some(Error::local(
            "KEY_STOPPED",
            Code::Aborted,
            Applied::No,
            text,
        ))
    }
}
