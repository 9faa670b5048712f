//! The commands that are newer than version 2. They always have numbered fields, and their golden
//! files are those of these fields.

use millrace_engine::command::Command;
use millrace_types::Wall;

use crate::support::{PARTITION, QUEUE};

const AT: Wall = Wall::from_millis(0);

/// One command of each kind, in the order of the kinds.
pub(super) fn commands() -> Vec<Command> {
    vec![
        Command::Manage {
            queue: QUEUE,
            change: None,
        },
        Command::BeginAnew { at: AT },
        Command::Upgrade {
            semantics: Default::default(),
        },
        Command::Purge {
            queue: QUEUE,
            also: None,
        },
        Command::FinishPeriod {
            queue: QUEUE,
            partition: PARTITION,
            period: None,
        },
        Command::ConfirmRouted {
            queue: QUEUE,
            number: 0,
            dropped: Vec::new(),
        },
        Command::Group {
            group: Default::default(),
            group_change: None,
        },
        Command::NoteUse {
            queue: QUEUE,
            usage: None,
        },
        Command::Advance {
            partition: PARTITION,
            scan: None,
        },
        Command::PublishMany { parts: Vec::new() },
        Command::Compact {
            partition: PARTITION,
            step: None,
        },
        Command::Outbox {
            outbox_change: None,
        },
        Command::Clients {
            client_command: None,
        },
        Command::LastValues { values: None },
        Command::Cut { cut: None },
        Command::Hold {
            stage: Default::default(),
        },
        Command::Renumber {
            at: AT,
            expired: Default::default(),
        },
        Command::ExpireRestored,
        Command::Transaction { transaction: None },
        Command::Pick {
            session: Default::default(),
            offsets: Vec::new(),
        },
        Command::Mirror { mirror: None },
        Command::Balance { balance: None },
        Command::Widen {
            session: Default::default(),
            messages: 0,
        },
    ]
}
