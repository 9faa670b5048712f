//! The bytes of a response, in pieces, so that stored batches reach the socket without a copy.

use std::collections::VecDeque;
use std::io::IoSlice;

use bytes::{Buf, Bytes, BytesMut};

/// A smaller piece is copied, which costs less than another slice in a write.
const SHARED_BYTES_MIN: usize = 2 << 10;

/// Pieces in their order. None is empty.
#[derive(Debug, Default)]
pub(crate) struct Slices {
    shared: VecDeque<Bytes>,
    shared_bytes: usize,
    /// The bytes behind `shared`.
    tail: BytesMut,
}

impl Slices {
    /// The buffer for bytes that are written at the end.
    pub(crate) const fn tail(&mut self) -> &mut BytesMut {
        &mut self.tail
    }

    pub(crate) fn push(&mut self, piece: Bytes) {
        if piece.len() < SHARED_BYTES_MIN {
            return self.tail.extend_from_slice(&piece);
        }
        self.shared_bytes += self.tail.len() + piece.len();
        if !self.tail.is_empty() {
            self.shared.push_back(self.tail.split().freeze());
        }
        self.shared.push_back(piece);
    }

    pub(crate) fn append(&mut self, other: Self) {
        let pieces = other.shared.into_iter().chain([other.tail.freeze()]);
        pieces.for_each(|piece| self.push(piece));
    }
}

impl From<Bytes> for Slices {
    fn from(bytes: Bytes) -> Self {
        Self {
            shared_bytes: bytes.len(),
            shared: Some(bytes)
                .into_iter()
                .filter(|it| !it.is_empty())
                .collect(),
            tail: BytesMut::new(),
        }
    }
}

impl Buf for Slices {
    fn remaining(&self) -> usize {
        self.shared_bytes + self.tail.len()
    }

    fn chunk(&self) -> &[u8] {
        self.shared
            .front()
            .map_or(&self.tail[..], |piece| &piece[..])
    }

    fn chunks_vectored<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        let tail = Some(&self.tail[..]).filter(|tail| !tail.is_empty());
        let pieces = self.shared.iter().map(|piece| &piece[..]).chain(tail);
        let mut filled = 0;
        for (slice, piece) in slices.iter_mut().zip(pieces) {
            *slice = IoSlice::new(piece);
            filled += 1;
        }
        filled
    }

    fn advance(&mut self, mut count: usize) {
        while count > 0
            && let Some(piece) = self.shared.front_mut()
        {
            let taken = count.min(piece.len());
            piece.advance(taken);
            (count, self.shared_bytes) = (count - taken, self.shared_bytes - taken);
            if piece.is_empty() {
                self.shared.pop_front();
            }
        }
        self.tail.advance(count);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_pieces_are_shared_and_all_keep_their_order() {
        let large = Bytes::from(vec![1; SHARED_BYTES_MIN]);
        let (mut outer, mut inner) = (Slices::from(Bytes::from("a")), Slices::default());
        for piece in ["b".into(), large.clone(), "c".into()] {
            inner.push(piece);
        }
        outer.append(inner);
        let mut slices = [IoSlice::new(&[]); 8];
        assert_eq!(outer.chunks_vectored(&mut slices), 4);
        assert_eq!(slices[2].as_ptr(), large.as_ptr());
        outer.advance(3);
        let rest = outer.copy_to_bytes(outer.remaining());
        assert_eq!(rest, [&large[1..], b"c"].concat());
    }
}
