//! Reads values of AMQP 1.0 in place, so that no announced length allocates memory. Pure.
//!
//! `serde_amqp` trusts lengths and has no limit on nesting, so it gets only checked values.

#[cfg(test)]
mod tests;
mod usual;
mod writer;

use fe2o3_amqp_types::performatives::Performative;
use serde_amqp::serde::de::DeserializeOwned;

use crate::fault::{Code, Fault};

pub(super) use writer::Writer;

/// Upper bound for values inside each other, which bounds every recursion over them.
const DEPTH_MAX: usize = 32;
/// Values in a performative. One byte on the wire can take a hundred once it is decoded.
const DECODED_VALUES_MAX: usize = 1024;

// The format codes. A type of variable size has a second code, with `WIDE` set, for a size of four
// bytes.
const DESCRIBED: u8 = 0x00;
pub(super) const NULL: u8 = 0x40;
const TRUE: u8 = 0x41;
const FALSE: u8 = 0x42;
const EMPTY_LIST: u8 = 0x45;
pub(super) const UBYTE: u8 = 0x50;
pub(super) const BYTE: u8 = 0x51;
const SMALL_ULONG: u8 = 0x53;
const BOOLEAN: u8 = 0x56;
pub(super) const UINT: u8 = 0x70;
const FLOAT: u8 = 0x72;
pub(super) const ULONG: u8 = 0x80;
pub(super) const LONG: u8 = 0x81;
pub(super) const DOUBLE: u8 = 0x82;
pub(super) const TIMESTAMP: u8 = 0x83;
pub(super) const UUID: u8 = 0x98;
pub(super) const BINARY: u8 = 0xa0;
pub(super) const STRING: u8 = 0xa1;
pub(super) const SYMBOL: u8 = 0xa3;
pub(super) const LIST: u8 = 0xc0;
pub(super) const MAP: u8 = 0xc1;
pub(super) const ARRAY: u8 = 0xe0;
const WIDE: u8 = 0x10;

// The descriptors of the lists that are read or written for each message.
const FLOW: u8 = 0x13;
const TRANSFER: u8 = 0x14;
const DISPOSITION: u8 = 0x15;
const ACCEPTED: u8 = 0x24;
const TRANSACTIONAL_STATE: u8 = 0x34;

/// One value. Its own length is checked; the values inside it only by [`Encoded::check`].
#[derive(Clone, Copy, Debug)]
pub(super) struct Encoded<'a> {
    pub(super) code: u8,
    /// What follows the format code and the size.
    pub(super) data: &'a [u8],
}

/// The values in a list, map or array, or a descriptor and its value. Ends at a malformed one.
#[derive(Debug, Default)]
pub(super) struct Items<'a> {
    rest: &'a [u8],
    left: usize,
    /// The format code that the elements of an array share.
    shared_code: Option<u8>,
}

/// Decodes the first value, and returns it with its length.
pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<(T, usize), Fault> {
    let mut rest = bytes;
    let value = Encoded::split(&mut rest)?.decode()?;
    Ok((value, bytes.len() - rest.len()))
}

/// The same for the body of a frame, and quicker for the performatives of each message.
pub(super) fn decode_performative(bytes: &[u8]) -> Result<(Performative, usize), Fault> {
    let mut rest = bytes;
    let value = Encoded::split(&mut rest)?;
    let performative = usual::performative(value).map_or_else(|| value.decode(), Ok)?;
    Ok((performative, bytes.len() - rest.len()))
}

pub(super) fn malformed(text: impl Into<String>) -> Fault {
    Fault::new(Code::SyntaxError, text)
}

impl<'a> Encoded<'a> {
    pub(super) const NULL: Self = Self {
        code: NULL,
        data: &[],
    };

    /// Takes the first value off the input.
    pub(super) fn split(input: &mut &'a [u8]) -> Result<Self, Fault> {
        let text = "a value is cut short, or has an unknown format code";
        Self::read(input).ok_or_else(|| malformed(text))
    }

    // A message has over a hundred values, and a call costs as much as reading one.
    #[inline(always)]
    fn read(input: &mut &'a [u8]) -> Option<Self> {
        match *input.split_off_first()? {
            DESCRIBED => Self::read_described(input),
            code => Self::read_data(code, input),
        }
    }

    fn read_described(input: &mut &'a [u8]) -> Option<Self> {
        let (start, mut missing) = (*input, 2_usize);
        while missing > 0 {
            match *input.split_off_first()? {
                DESCRIBED => missing += 1,
                code => {
                    Self::read_data(code, input)?;
                    missing -= 1;
                }
            }
        }
        let data = &start[..start.len() - input.len()];
        Some(Self {
            code: DESCRIBED,
            data,
        })
    }

    #[inline(always)]
    fn read_data(code: u8, input: &mut &'a [u8]) -> Option<Self> {
        let length = match code {
            0x40..=0x45 => 0,
            0x50..=0x56 => 1,
            0x60 | 0x61 => 2,
            0x70..=0x74 => 4,
            0x80..=0x84 => 8,
            0x94 | UUID => 16,
            _ => match code & !WIDE {
                BINARY | STRING | SYMBOL | LIST | MAP | ARRAY => read_size(code, input)?,
                _ => return None,
            },
        };
        let (data, rest) = input.split_at_checked(length)?;
        *input = rest;
        Some(Self { code, data })
    }

    /// Checks all values inside this one, of which there may be `values_max`.
    pub(super) fn check(self, values_max: usize) -> Result<(), Fault> {
        self.walk(0, &mut 0, values_max)
    }

    #[inline(always)]
    fn walk(self, depth: usize, values: &mut usize, values_max: usize) -> Result<(), Fault> {
        match self.kind() {
            DESCRIBED | LIST | MAP | ARRAY => self.walk_items(depth, values, values_max),
            STRING | SYMBOL if !self.data.is_ascii() && self.text().is_none() => {
                Err(malformed("a string or symbol is not UTF-8"))
            }
            _ => Ok(()),
        }
    }

    fn walk_items(self, depth: usize, values: &mut usize, values_max: usize) -> Result<(), Fault> {
        if depth == DEPTH_MAX {
            let text = format!("values are nested more than {DEPTH_MAX} levels deep");
            return Err(malformed(text));
        }
        let uneven = || malformed("the size and count of a list, map or array do not agree");
        let mut items = self.open().ok_or_else(uneven)?;
        *values = values.saturating_add(items.left);
        if *values > values_max {
            let text = format!("a performative or section has more than {values_max} values");
            return Err(malformed(text));
        }
        let lacks_value = self.kind() == MAP && items.left % 2 == 1;
        for item in &mut items {
            item.walk(depth + 1, values, values_max)?;
        }
        if lacks_value || items.left > 0 || !items.rest.is_empty() {
            return Err(uneven());
        }
        Ok(())
    }

    pub(super) fn decode<T: DeserializeOwned>(self) -> Result<T, Fault> {
        self.check(DECODED_VALUES_MAX)?;
        let mut plain = Writer::with_capacity(self.data.len() + 32);
        self.simplify(&mut plain);
        let decoded = serde_amqp::from_slice(&plain.finish());
        decoded.map_err(|error| malformed(format!("a field is missing or wrong: {error}")))
    }

    /// `serde_amqp` loses its place in empty arrays and arrays of compound values, and would then
    /// take any bytes for a length. These become null and lists.
    fn simplify(self, out: &mut Writer) {
        let items = |out: &mut Writer| self.items().for_each(|item| item.simplify(out));
        match self.kind() {
            DESCRIBED => out.described(items),
            LIST | MAP => out.compound(self.kind(), items),
            ARRAY => match self.items().next().map(Self::kind) {
                None => out.null(),
                Some(kind @ UBYTE..=SYMBOL) => out.array(kind, items),
                Some(_) => out.compound(LIST, items),
            },
            _ => out.copy(self),
        }
    }

    /// The format code, in its narrow form for types of variable size.
    pub(super) fn kind(self) -> u8 {
        match self.code {
            EMPTY_LIST => LIST,
            code @ BINARY.. => code & !WIDE,
            code => code,
        }
    }

    fn open(self) -> Option<Items<'a>> {
        let (mut rest, mut shared_code) = (self.data, None);
        let left = match self.code {
            DESCRIBED => 2,
            LIST.. => read_size(self.code, &mut rest)?,
            _ => 0,
        };
        // Some encoders leave out the format code of an empty array.
        if self.kind() == ARRAY && (left > 0 || !rest.is_empty()) {
            while shared_code.is_none() {
                match *rest.split_off_first()? {
                    DESCRIBED => _ = Self::read(&mut rest)?,
                    code => shared_code = Some(code),
                }
            }
        }
        Some(Items {
            rest,
            left,
            shared_code,
        })
    }

    pub(super) fn items(self) -> Items<'a> {
        self.open().unwrap_or_default()
    }

    /// The first fields of a list; null for those that it lacks.
    pub(super) fn fields<const N: usize>(self) -> [Self; N] {
        let mut items = self.items();
        std::array::from_fn(|_| items.next().unwrap_or(Self::NULL))
    }

    /// The descriptor and the value, if this is a described value.
    pub(super) fn described(self) -> Option<[Self; 2]> {
        (self.code == DESCRIBED).then(|| self.fields())
    }

    /// The keys and values of a map.
    pub(super) fn entries(self) -> impl Iterator<Item = (Self, Self)> {
        let mut items = self.items();
        std::iter::from_fn(move || Some((items.next()?, items.next()?)))
    }

    /// The value in a map whose key is this string or symbol; null if there is none.
    pub(super) fn get(self, name: &str) -> Self {
        let mut entries = self.entries();
        let found = entries.find(|(key, _)| key.bytes() == Some(name.as_bytes()));
        found.map_or(Self::NULL, |(_, value)| value)
    }

    /// The content of a binary, string or symbol.
    pub(super) fn bytes(self) -> Option<&'a [u8]> {
        matches!(self.kind(), BINARY | STRING | SYMBOL).then_some(self.data)
    }

    /// The same, if it is UTF-8.
    pub(super) fn text(self) -> Option<&'a str> {
        std::str::from_utf8(self.bytes()?).ok()
    }

    pub(super) fn boolean(self) -> Option<bool> {
        match self.code {
            TRUE | FALSE => Some(self.code == TRUE),
            BOOLEAN => Some(self.data != [0]),
            _ => None,
        }
    }

    /// An integer of any width or a timestamp, if `T` can hold it.
    pub(super) fn integer<T: TryFrom<i128>>(self) -> Option<T> {
        let sign = match self.code {
            0x43 | 0x44 | UBYTE | 0x52 | SMALL_ULONG | 0x60 | UINT | ULONG => 0,
            BYTE | 0x54 | 0x55 | 0x61 | 0x71 | LONG | TIMESTAMP => *self.data.first()? >> 7,
            _ => return None,
        };
        let append = |number: i128, byte: &u8| (number << 8) | i128::from(*byte);
        T::try_from(self.data.iter().fold(-i128::from(sign), append)).ok()
    }

    pub(super) fn float(self) -> Option<f64> {
        match self.code {
            FLOAT => Some(f32::from_be_bytes(self.data.try_into().ok()?).into()),
            DOUBLE => Some(f64::from_be_bytes(self.data.try_into().ok()?)),
            _ => None,
        }
    }

    /// The number of bytes before the data of a value of variable size.
    pub(super) fn prefix_length(self) -> usize {
        if self.code & WIDE == 0 { 2 } else { 5 }
    }
}

impl<'a> Iterator for Items<'a> {
    type Item = Encoded<'a>;

    #[inline]
    fn next(&mut self) -> Option<Encoded<'a>> {
        let left = self.left.checked_sub(1)?;
        let item = match self.shared_code {
            Some(code) => Encoded::read_data(code, &mut self.rest)?,
            None => Encoded::read(&mut self.rest)?,
        };
        self.left = left;
        Some(item)
    }
}

/// Reads a size or a count.
#[inline(always)]
fn read_size(code: u8, input: &mut &[u8]) -> Option<usize> {
    if code & WIDE == 0 {
        return input.split_off_first().map(|size| usize::from(*size));
    }
    let (size, rest) = input.split_first_chunk::<4>()?;
    *input = rest;
    usize::try_from(u32::from_be_bytes(*size)).ok()
}
