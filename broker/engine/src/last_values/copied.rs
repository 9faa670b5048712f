//! Last values on their way to another cluster. A copy has no publisher or connection there, so it
//! keeps its version and origin in their places.

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use millrace_types::{Offset, Refusal, SUBJECT_BYTES_MAX, ShardId, Wall};
use serde::{Deserialize, Serialize};

use super::exchange_values::Value;
use super::{ExchangeLife, LastValueTable, SHARD_VALUES_MAX, ValueContext};
use crate::mirror::{VERSION_OWN, Versioned, version_of};
use crate::refusal;

/// No epoch of a connection has this bit.
const COPY: u64 = 1 << 63;

/// A last value without its record.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopiedValue {
    /// The subject whose value is replaced.
    pub subject: String,
    /// Size of the record; `None` removes the value, and has no record.
    pub size: Option<u32>,
    /// As the source lists it.
    pub version: u64,
    /// The last time of day at which the value is found.
    pub expires: Option<Wall>,
    /// When the source stored it.
    pub published_at: Wall,
}

impl LastValueTable {
    /// Number of the values of an exchange.
    #[must_use]
    pub fn count_of(&self, life: &Arc<ExchangeLife>) -> u64 {
        let exchange = self.exchanges.get(life);
        exchange.map_or(0, |it| it.values.len() as u64 - it.deletions)
    }

    /// The subjects after one, in order. With an `origin`, the versions are those that were copied
    /// from there; otherwise those of this shard as a source.
    pub fn versions(
        &self,
        (shard, life): (ShardId, &Arc<ExchangeLife>),
        after: Option<&str>,
        origin: Option<u64>,
        max: usize,
    ) -> Vec<Versioned> {
        let exchange = self.exchanges.get(life).into_iter();
        let values = exchange.flat_map(|it| it.values.after(after.map(Arc::from)));
        let versioned = |(subject, value): (&Arc<str>, &Value)| {
            let body = value.body?;
            let version = match origin {
                None => version_of(&(shard, body)),
                Some(origin) if value.epoch == Some(origin | COPY) => value.publisher,
                Some(_) => VERSION_OWN,
            };
            Some((String::from(&**subject), version))
        };
        values.filter_map(versioned).take(max).collect()
    }

    /// The value of a subject without its size, and its body.
    #[must_use]
    pub fn export(
        &self,
        (shard, life): (ShardId, &Arc<ExchangeLife>),
        subject: &str,
    ) -> Option<(CopiedValue, Offset)> {
        let value = self.exchanges.get(life)?.values.get(&Arc::from(subject))?;
        let body = value.body?;
        let copied = CopiedValue {
            subject: subject.into(),
            size: None,
            version: version_of(&(shard, body)),
            expires: value.expires,
            published_at: value.published_at,
        };
        Some((copied, body))
    }

    /// Applies `CopyStep::Values`.
    pub(crate) fn import(
        &mut self,
        life: &Arc<ExchangeLife>,
        origin: u64,
        values: &[CopiedValue],
        at: &mut ValueContext<'_>,
    ) -> Result<(), Refusal> {
        let sizes = values.iter().filter_map(|it| it.size);
        if self.total.count + sizes.clone().count() as u64 > SHARD_VALUES_MAX {
            let what = "last values of its shard";
            return Err(refusal::limit_reached(
                &life.address,
                what,
                SHARD_VALUES_MAX,
            ));
        }
        if values.iter().any(|it| it.subject.len() > SUBJECT_BYTES_MAX) {
            return Err(refusal::invalid("the source has sent too long a subject"));
        }
        let first = at.held.append(sizes, at.changes);
        let mut body = first;
        for new in values {
            let subject: Arc<str> = new.subject.as_str().into();
            self.remove(life, &subject, at);
            if new.size.is_some() {
                at.held.hold(body);
                let value = Value {
                    body: Some(body),
                    expires: new.expires,
                    publisher: new.version,
                    epoch: Some(origin | COPY),
                    published_at: new.published_at.min(at.stamp.wall),
                };
                self.index(life, &subject, &value, at.held);
                self.exchange_mut(life).insert(subject, value);
                body = body.plus(1);
            }
        }
        at.held.drop_unheld(first..body, at.changes);
        Ok(())
    }
}
