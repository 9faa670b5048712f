//! Writes values of AMQP 1.0, and copies encoded ones without decoding them.

use bytes::Bytes;

use super::{
    ARRAY, BINARY, DESCRIBED, Encoded, FALSE, NULL, SMALL_ULONG, STRING, SYMBOL, TRUE, WIDE,
};

#[derive(Debug, Default)]
pub(crate) struct Writer {
    out: Vec<u8>,
    /// Values so far in the innermost compound value.
    count: u32,
    /// The elements of an array have no format codes of their own, and wide sizes.
    is_in_array: bool,
}

impl Writer {
    pub(crate) fn with_capacity(bytes: usize) -> Self {
        Self {
            out: Vec::with_capacity(bytes),
            ..Self::default()
        }
    }

    pub(crate) fn finish(self) -> Bytes {
        self.out.into()
    }

    /// Appends bytes that do not count as a value.
    pub(crate) fn raw(&mut self, bytes: &[u8]) {
        self.out.extend_from_slice(bytes);
    }

    /// Writes the descriptor of a message's section. Its value has to follow.
    pub(crate) fn section(&mut self, descriptor: u8) -> &mut Self {
        self.raw(&[DESCRIBED, SMALL_ULONG, descriptor]);
        self
    }

    /// A value of a type without a size.
    pub(crate) fn fixed(&mut self, code: u8, data: &[u8]) {
        self.count += 1;
        if !self.is_in_array {
            self.out.push(code);
        }
        self.raw(data);
    }

    /// Begins a value of variable size. A narrow code is widened if necessary.
    pub(crate) fn prefix(&mut self, code: u8, length: usize) {
        match u8::try_from(length) {
            Ok(length) if code & WIDE == 0 && !self.is_in_array => self.fixed(code, &[length]),
            _ => self.fixed(code | WIDE, &wide_size(length)),
        }
    }

    pub(crate) fn variable(&mut self, code: u8, data: &[u8]) {
        self.prefix(code, data.len());
        self.raw(data);
    }

    pub(in crate::v1) fn copy(&mut self, value: Encoded<'_>) {
        match value.code {
            BINARY.. => self.variable(value.code, value.data),
            _ => self.fixed(value.code, value.data),
        }
    }

    pub(crate) fn null(&mut self) {
        self.fixed(NULL, &[]);
    }

    pub(crate) fn boolean(&mut self, truth: bool) {
        self.fixed(if truth { TRUE } else { FALSE }, &[]);
    }

    pub(crate) fn string(&mut self, text: &str) -> &mut Self {
        self.variable(STRING, text.as_bytes());
        self
    }

    pub(crate) fn symbol(&mut self, text: &str) -> &mut Self {
        self.variable(SYMBOL, text.as_bytes());
        self
    }

    /// A value of a type without a size, or null.
    pub(crate) fn optional<const N: usize>(&mut self, code: u8, data: Option<[u8; N]>) {
        match data {
            Some(data) => self.fixed(code, &data),
            None => self.null(),
        }
    }

    /// `items` writes the descriptor and the value.
    pub(super) fn described(&mut self, items: impl FnOnce(&mut Self)) {
        self.fixed(DESCRIBED, &[]);
        let count = self.count;
        items(self);
        self.count = count;
    }

    /// A list or a map.
    pub(crate) fn compound(&mut self, code: u8, items: impl FnOnce(&mut Self)) {
        self.fixed(code | WIDE, &[0; 8]);
        let (start, outer) = (self.out.len(), (self.count, self.is_in_array));
        (self.count, self.is_in_array) = (0, code == ARRAY);
        items(self);
        let size = wide_size(self.out.len() - start + 4);
        self.out[start - 8..start - 4].copy_from_slice(&size);
        self.out[start - 4..start].copy_from_slice(&self.count.to_be_bytes());
        (self.count, self.is_in_array) = outer;
    }

    /// All items have to be of the type `code`.
    pub(crate) fn array(&mut self, code: u8, items: impl FnOnce(&mut Self)) {
        self.compound(ARRAY, |out| {
            out.raw(&[if code < BINARY { code } else { code | WIDE }]);
            items(out);
        });
    }
}

/// Messages and frames are far smaller than 4 GiB.
fn wide_size(length: usize) -> [u8; 4] {
    u32::try_from(length).unwrap_or(u32::MAX).to_be_bytes()
}
