//! Several commands in one entry of the log. Each keeps its own header, time and records, and is
//! applied as if it were an entry of its own. They only share the index.
//!
//! The header is a version byte, then for each command its header and the size of its records. The
//! body is the records of all commands, in their order.

use alloc::vec::Vec;

use bytes::Bytes;
use postcard::take_from_bytes;

use super::DecodeError;
use crate::command::Entry;

/// Feature level from which on commands can share an entry.
pub const JOINED_LEVEL: u32 = 5;
/// The first byte of the header. It is far from the versions of single commands.
const JOINED_VERSION: u8 = 0x83;
/// Enough for the two sizes of a usual command.
const SIZES_BYTES: usize = 4;

impl Entry {
    /// Joins commands, each an encoded `Entry` with its records, into the header and the body of
    /// one entry of the log.
    #[must_use]
    pub fn join(commands: &[(&[u8], &[u8])]) -> (Bytes, Bytes) {
        let header_bytes: usize = commands.iter().map(|it| it.0.len() + SIZES_BYTES).sum();
        let mut header = Vec::with_capacity(1 + header_bytes);
        let mut body = Vec::with_capacity(commands.iter().map(|it| it.1.len()).sum());
        header.push(JOINED_VERSION);
        for (own, records) in commands {
            header = push_size(header, own.len());
            header.extend_from_slice(own);
            header = push_size(header, records.len());
            body.extend_from_slice(records);
        }
        (header.into(), body.into())
    }

    /// Decodes the one or more commands of an entry of the log, each with its records. Those of
    /// joined commands are copies, because a slice would keep the others in memory uncounted.
    ///
    /// # Errors
    /// If any of them is not a command of a known version, or their records are not the body.
    pub fn decode_all(
        header: &[u8],
        body: Bytes,
    ) -> Result<impl Iterator<Item = (Self, Bytes)> + use<>, DecodeError> {
        let (single, joined) = match header.split_first() {
            Some((&JOINED_VERSION, rest)) => (None, split(rest, &body)?),
            _ => (Some((Self::decode(header)?, body)), Vec::new()),
        };
        Ok(single.into_iter().chain(joined))
    }
}

fn push_size(bytes: Vec<u8>, size: usize) -> Vec<u8> {
    postcard::serialize_with_flavor(&size, bytes).expect("a vector grows")
}

fn split(mut header: &[u8], mut body: &[u8]) -> Result<Vec<(Entry, Bytes)>, DecodeError> {
    let mut commands = Vec::new();
    while !header.is_empty() {
        let next = take_from_bytes::<(&[u8], usize)>(header);
        let ((own, size), later) = next.map_err(DecodeError::Malformed)?;
        let lacking = DecodeError::Inconsistent("the records of a joined command are missing");
        let (records, rest) = body.split_at_checked(size).ok_or(lacking)?;
        commands.push((Entry::decode(own)?, Bytes::copy_from_slice(records)));
        (header, body) = (later, rest);
    }
    match (commands.len(), body.len()) {
        (0, _) => Err(DecodeError::Empty),
        (_, 0) => Ok(commands),
        (_, left) => Err(DecodeError::Trailing(left)),
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use millrace_types::{Elapsed, Stamp, Wall};
    use proptest::prelude::*;

    use super::*;
    use crate::command::Command;

    fn entry(revision: u64) -> Entry {
        let stamp = Stamp {
            wall: Wall::from_millis(revision),
            elapsed: Elapsed::from_millis(revision),
        };
        Entry::new(stamp, Command::Configured { revision })
    }

    fn decoded(header: &[u8], body: &[u8]) -> Result<Vec<(Entry, Bytes)>, DecodeError> {
        Entry::decode_all(header, Bytes::copy_from_slice(body)).map(Iterator::collect)
    }

    #[test]
    fn the_format_stays() {
        let (first, second) = (entry(1).encode(), entry(2).encode());
        let (header, body) = Entry::join(&[(&first[..], &b"abc"[..]), (&second[..], &b""[..])]);
        let size = u8::try_from(first.len()).unwrap();
        let expected: [&[u8]; 5] = [&[0x83, size], &first, &[3, size], &second, &[0]];
        assert_eq!(header, expected.concat());
        assert_eq!(body, "abc");
        assert_eq!(decoded(&first, b"abc"), Ok(vec![(entry(1), body)]));
    }

    #[test]
    fn an_entry_that_does_not_add_up_gives_no_command() {
        let own = entry(1).encode();
        let (header, _) = Entry::join(&[(&own[..], &b"a"[..]), (&own[..], &b"bc"[..])]);
        assert_eq!(decoded(&header, b"abcd"), Err(DecodeError::Trailing(1)));
        assert!(decoded(&header, b"ab").is_err());
        for end in 0..header.len() {
            assert!(decoded(&header[..end], b"abc").is_err(), "{end}");
        }
        let (nested, _) = Entry::join(&[(&header[..], &b"abc"[..])]);
        assert!(decoded(&nested, b"abc").is_err());
    }

    proptest! {
        #[test]
        fn commands_come_back_with_their_records(
            all in prop::collection::vec((any::<u64>(), "[a-z]{0,200}"), 1..20),
        ) {
            let all: Vec<_> = all.into_iter().map(|it| (entry(it.0), Bytes::from(it.1))).collect();
            let headers: Vec<Bytes> = all.iter().map(|it| it.0.encode()).collect();
            let pairs = headers.iter().zip(&all).map(|(own, it)| (&own[..], &it.1[..]));
            let (header, body) = Entry::join(&pairs.collect::<Vec<_>>());
            prop_assert_eq!(decoded(&header, &body), Ok(all));
        }
    }
}
