//! Reads the `x-` arguments of queues and consumers. As in RabbitMQ, unknown ones are ignored. One
//! that RabbitMQ knows and that would have no effect here is refused. Pure.

mod queue;
pub(crate) mod stream;

use std::fmt::Display;
use std::time::Duration;

use millrace_types::ErrorCode;

use crate::fault::{Code, Fault};
use crate::wire::{Table, Value};

pub(crate) use queue::{QUEUE_TYPE, QueueSettings, ack_timeout, kept_arguments};

const ACK_TIMEOUT: &str = "x-consumer-timeout";

#[derive(Debug)]
pub(crate) struct ConsumerArguments {
    pub(crate) priority: i32,
    pub(crate) ack_timeout: Option<Duration>,
}

/// Arguments, and the queue or exchange that errors name.
#[derive(Clone, Copy, Debug)]
struct Arguments<'a> {
    table: &'a Table,
    object: &'a str,
}

impl ConsumerArguments {
    pub(crate) fn parse(table: &Table, object: &str) -> Result<Self, Fault> {
        let arguments = Arguments { table, object };
        arguments.refuse(&["x-stream-offset", "x-stream-filter"])?;
        let priority = arguments.integer("x-priority")?.unwrap_or(0);
        let extreme = if priority < 0 { i32::MIN } else { i32::MAX };
        Ok(Self {
            priority: priority.try_into().unwrap_or(extreme),
            ack_timeout: arguments.count(ACK_TIMEOUT)?.map(Duration::from_millis),
        })
    }
}

impl<'a> Arguments<'a> {
    /// Refuses the arguments with these names.
    fn refuse(self, names: &[&str]) -> Result<(), Fault> {
        match names.iter().find(|name| self.table.get(name).is_some()) {
            Some(name) => Err(not_served(name, self.object)),
            None => Ok(()),
        }
    }

    fn invalid(self, name: &str, why: impl Display) -> Fault {
        Fault::precondition(format!("invalid arg '{name}' for {}: {why}", self.object))
    }

    fn typed<T>(
        self,
        name: &str,
        read: impl FnOnce(&'a Value) -> Option<T>,
    ) -> Result<Option<T>, Fault> {
        let Some(value) = self.table.get(name) else {
            return Ok(None);
        };
        let wrong = || self.invalid(name, format!("{{unacceptable_type,{}}}", value.type_name()));
        read(value).map(Some).ok_or_else(wrong)
    }

    fn integer(self, name: &str) -> Result<Option<i64>, Fault> {
        let Some(value) = self.table.get(name) else {
            return Ok(None);
        };
        let wrong = || {
            self.invalid(
                name,
                format!("\"expected integer, got {}\"", value.type_name()),
            )
        };
        value.integer().map(Some).ok_or_else(wrong)
    }

    /// An integer that is not negative.
    fn count(self, name: &str) -> Result<Option<u64>, Fault> {
        let check = |number: i64| {
            let negative = |_| self.invalid(name, format!("{{value_negative,{number}}}"));
            u64::try_from(number).map_err(negative)
        };
        self.integer(name)?.map(check).transpose()
    }

    fn text(self, name: &str) -> Result<Option<&'a str>, Fault> {
        self.typed(name, Value::text)
    }
}

pub(crate) fn text_argument<'a>(
    table: &'a Table,
    name: &str,
    object: &'a str,
) -> Result<Option<&'a str>, Fault> {
    Arguments { table, object }.text(name)
}

pub(crate) fn not_served(argument: &str, object: &str) -> Fault {
    let text = format!("arg '{argument}' for {object} is not supported by Millrace");
    Fault::new(Code::NotImplemented, text)
}

pub(crate) fn inequivalent(name: &str, object: &str, [received, current]: [&str; 2]) -> Fault {
    Fault::precondition(format!(
        "inequivalent arg '{name}' for {object}: received {received} but current is {current}"
    ))
    .because(ErrorCode::DeclaredDifferently)
}

pub(crate) fn quoted(value: impl Display) -> String {
    format!("'{value}'")
}
