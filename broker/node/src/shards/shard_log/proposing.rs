//! Appends the commands of a leader to the log.

use bytes::Bytes;
use millrace_replica::{Role, Status};
use millrace_types::{LogIndex, Refusal, Term};

use super::{NotTaken, Proposed, ShardLog, Standing};

impl ShardLog {
    /// Proposes a command. `entry` is returned with it by `next`.
    ///
    /// # Errors
    /// If this replica does not lead, or its log is full.
    pub(crate) fn propose<E>(
        &mut self,
        (header, body): (Bytes, Bytes),
        entry: E,
        proposed: &mut Proposed<E>,
    ) -> Result<(), NotTaken<E>> {
        let bytes = (header.len() + body.len()) as u64;
        match self.append(header, body) {
            Ok(place) => proposed.push(place, bytes, entry, None),
            Err(refusal) => return Err(NotTaken { refusal, entry }),
        }
        Ok(())
    }

    /// Proposes one entry for several commands. `parts` has each of them with its records.
    ///
    /// # Errors
    /// As `propose`.
    pub(crate) fn propose_joined<E, P: Iterator<Item = (E, Bytes)>>(
        &mut self,
        (header, body): (Bytes, Bytes),
        parts: P,
        proposed: &mut Proposed<E>,
    ) -> Result<(), NotTaken<P>> {
        let mut bytes = (header.len() + body.len()) as u64;
        let place = match self.append(header, body) {
            Ok(place) => place,
            Err(refusal) => {
                return Err(NotTaken {
                    refusal,
                    entry: parts,
                });
            }
        };
        for (entry, records) in parts {
            proposed.push(place, std::mem::take(&mut bytes), entry, Some(records));
        }
        Ok(())
    }

    fn append(&mut self, header: Bytes, body: Bytes) -> Result<(LogIndex, Term), Refusal> {
        let Status { role, term, .. } = self.replica.status();
        // The replica may have lost the leadership since the last `gather`.
        if role != Role::Leader || self.standing != Standing::Leads(term) {
            return Err(self.not_leader());
        }
        let taken = self.replica.propose(header, body);
        let (term, index) = taken.map_err(|error| self.refusal(&error))?;
        self.news = true;
        Ok((index, term))
    }
}
