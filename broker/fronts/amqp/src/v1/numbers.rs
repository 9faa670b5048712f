//! The broker's own channel numbers and link handles. A client may use its number again before the
//! broker has finished the session or link that had it, so the two can differ.

use std::collections::HashSet;
use std::sync::Arc;

use millrace_front::Reservation;
use parking_lot::Mutex;

use crate::client::Client;
use crate::fault::{Code, Fault};

#[derive(Debug)]
pub(super) struct NumberPool {
    /// Names the users of the numbers in errors, such as "a link".
    what: &'static str,
    max: u16,
    used: Arc<Mutex<HashSet<u16>>>,
}

/// A number and the memory of its session or link. Both are free again when this is dropped.
#[derive(Debug)]
pub(super) struct TakenNumber {
    pub(super) value: u16,
    used: Arc<Mutex<HashSet<u16>>>,
    _memory: Option<Reservation>,
}

impl NumberPool {
    pub(super) fn new(what: &'static str, max: u16) -> Self {
        let used = Arc::default();
        Self { what, max, used }
    }

    /// Takes the client's own number if that is free.
    pub(super) fn take(
        &self,
        client: &Client,
        wanted: u32,
        bytes: u64,
    ) -> Result<TakenNumber, Fault> {
        let (what, max) = (self.what, self.max);
        let memory = client.keep(what, bytes)?;
        let mut used = self.used.lock();
        let mut numbers = (u16::try_from(wanted).unwrap_or(0)..=max).chain(0..=max);
        let value = numbers.find(|it| used.insert(*it)).ok_or_else(|| {
            let text = format!("all numbers for {what} from 0 to {max} are in use");
            Fault::new(Code::ResourceError, text)
        })?;
        Ok(TakenNumber {
            value,
            used: Arc::clone(&self.used),
            _memory: memory,
        })
    }
}

impl Drop for TakenNumber {
    fn drop(&mut self) {
        self.used.lock().remove(&self.value);
    }
}
