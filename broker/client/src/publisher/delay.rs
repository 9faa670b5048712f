//! Publishes messages with a relative delay, and cancels them.

use std::time::{Duration, SystemTime};

use millrace_proto::v1::Message;
use tonic::Code;

use super::{Ack, Pending, Publisher};
use crate::error::{Applied, Error};

/// The start of the year 10000, counted from the Unix epoch. Timestamps of the protocol end there.
const TIMESTAMPS_END: Duration = Duration::from_hours(70_389_528);

impl Publisher {
    /// As [`Publisher::send`], with `deliver_at` set to `delay` after this call, by the clock of
    /// this machine. Repeats after a lost connection keep that time.
    ///
    /// # Errors
    /// As `send`; `INVALID_ARGUMENT` if the message has a `deliver_at`, or if the delay does not
    /// end before the year 10000.
    pub async fn send_delayed(&self, message: &Message, delay: Duration) -> Result<Pending, Error> {
        self.send(&delayed(message.clone(), delay)?).await
    }

    /// Sends a message as [`Publisher::send_delayed`] does, and waits for its acknowledgement.
    ///
    /// # Errors
    /// As `send_delayed` and [`Publisher::publish`].
    pub async fn publish_delayed(&self, message: Message, delay: Duration) -> Result<Ack, Error> {
        self.publish(delayed(message, delay)?).await
    }

    /// Removes a message that was never delivered, such as a delayed one, or that is parked. `ack`
    /// must come from a publish to this publisher's queue. Returns false if the message was
    /// delivered or removed before, also by an earlier call. Needs the right `manage`.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` for a publisher to a topic or exchange, and for an acknowledgement
    /// without an offset; otherwise as [`Client::cancel`](crate::Client::cancel). After an error
    /// with [`Applied::Unknown`], false from a repeat can also mean that the first call succeeded.
    pub async fn cancel(&self, ack: &Ack) -> Result<bool, Error> {
        let address = &*self.address;
        if !address.starts_with("queue/") {
            return Err(invalid(format!(
                "{address}: only a message that was published to a queue can be cancelled"
            )));
        }
        let Some(offset) = ack.offset else {
            return Err(invalid(format!(
                "{address}: the acknowledgement has no offset; Durability::MajoritySynced gives one"
            )));
        };
        Ok(self.client.cancel(address, &[offset]).await?.is_empty())
    }
}

fn delayed(mut message: Message, delay: Duration) -> Result<Message, Error> {
    if message.deliver_at.is_some() {
        let text = "delay and deliver_at: a message can have only one of them";
        return Err(invalid(text.to_owned()));
    }
    let due = SystemTime::now()
        .checked_add(delay)
        .filter(|due| *due < SystemTime::UNIX_EPOCH + TIMESTAMPS_END)
        .ok_or_else(|| invalid(format!("delay {delay:?}: must end before the year 10000")))?;
    message.deliver_at = Some(due.into());
    Ok(message)
}

fn invalid(text: String) -> Error {
    Error::local("INVALID_ARGUMENT", Code::InvalidArgument, Applied::No, text)
}
