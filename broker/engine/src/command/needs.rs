//! The feature level that a command needs.

use millrace_types::{JMS_LEVEL, SELECTOR_BYTES_MAX};

use super::{Command, PublishPart, consumers};
use crate::codec::fields::{Needs, Parts};
use crate::group::GroupChange;
use crate::mirror::MirrorChange;
use crate::restored::RENUMBER_LEVEL;

impl Command {
    /// The field that needs the highest feature level; `None` if every broker knows all fields.
    #[must_use]
    pub fn needs(&self) -> Option<Needs> {
        let needs = Parts::of(self).needs();
        match self {
            Self::Publish {
                dedup: Some(dedup), ..
            } if dedup.id.is_ordered() => needs.max(dedup.id.needs()),
            Self::PublishMany { parts } => {
                let of_ids = parts.iter().filter_map(|it| it.dedup?.id.needs()).max();
                needs.max(Some(PublishPart::NEEDS)).max(of_ids)
            }
            Self::Outbox {
                outbox_change: Some(change),
            } => needs.max(change.needs()),
            Self::OpenSession {
                selector: Some(it), ..
            } if it.as_str().len() > SELECTOR_BYTES_MAX => Some(Needs {
                level: JMS_LEVEL,
                field: "a selector above 4096 bytes",
            }),
            Self::Clients {
                client_command: Some(it),
            } => needs.max(it.needs()),
            Self::Pick { .. } => Some(Needs::SELECTOR),
            Self::Widen { .. } => Some(consumers::WIDEN_NEEDS),
            Self::Mirror { mirror: Some(it) } if matches!(**it, MirrorChange::Copy(_)) => {
                Some(crate::mirror::COPIES_NEEDS)
            }
            Self::Group {
                group_change: Some(change),
                ..
            } if matches!(**change, GroupChange::Advance(..)) => Some(crate::commit::NEEDS),
            Self::ExpireRestored => Some(Needs {
                level: RENUMBER_LEVEL,
                field: "expiring restored messages",
            }),
            _ => needs.max(self.transaction_needs()),
        }
    }
}
