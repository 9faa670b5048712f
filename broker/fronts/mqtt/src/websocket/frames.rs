//! Takes the frames of a client apart, in place and in pieces of any size. Frames and messages
//! have no meaning for MQTT, so only their payload is kept, and their size needs no limit.

use std::ops::Range;

pub(super) const FINAL: u8 = 0x80;
const CONTINUATION: u8 = 0x0;
const TEXT: u8 = 0x1;
pub(super) const BINARY: u8 = 0x2;
pub(super) const CLOSE: u8 = 0x8;
const PING: u8 = 0x9;
pub(super) const PONG: u8 = 0xA;
const MASKED: u8 = 0x80;
const CONTROL_BYTES_MAX: u8 = 125;

/// Why no more bytes come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    /// The client has sent Close.
    Closed,
    /// The client has sent a text frame, which MQTT forbids.
    Text,
    /// The client has broken this rule of WebSocket.
    Broken(&'static str),
}

/// The state between two reads.
#[derive(Debug, Default)]
pub(super) struct Unframer {
    /// The header of the next frame, as far as it has arrived.
    header: [u8; 14],
    header_bytes: usize,
    /// The frame whose payload arrives.
    frame: Option<Frame>,
    /// True between the first and the last frame of a message.
    is_in_message: bool,
    /// The payload of a ping that has not arrived completely.
    partial_ping: Vec<u8>,
    /// The payload of the newest ping that has no reply yet.
    pub(super) ping: Option<Vec<u8>>,
    pub(super) end: Option<End>,
}

#[derive(Clone, Copy, Debug)]
struct Frame {
    opcode: u8,
    /// Rotated, so that its first byte belongs to the next byte of the payload.
    mask: [u8; 4],
    left: u64,
}

impl Unframer {
    /// Moves the payload of binary frames to the start of `bytes`, and returns its length. Ignores
    /// all that follows an [`End`].
    pub(super) fn unframe(&mut self, bytes: &mut [u8]) -> usize {
        let (mut read, mut kept) = (0, 0);
        while read < bytes.len() && self.end.is_none() {
            match self.frame {
                None => {
                    self.end = self.add_to_header(bytes[read]).err();
                    read += 1;
                }
                Some(frame) => {
                    let part = self.unmask(frame, bytes, read);
                    read = part.end;
                    if frame.opcode <= BINARY {
                        bytes.copy_within(part.clone(), kept);
                        kept += part.len();
                    } else if frame.opcode == PING {
                        self.partial_ping.extend_from_slice(&bytes[part]);
                    }
                }
            }
            match self.frame.take_if(|it| it.left == 0).map(|it| it.opcode) {
                Some(PING) => self.ping = Some(std::mem::take(&mut self.partial_ping)),
                Some(CLOSE) => self.end = Some(End::Closed),
                _ => {}
            }
        }
        kept
    }

    /// Unmasks the part of the frame's payload that begins at `start`.
    fn unmask(&mut self, mut frame: Frame, bytes: &mut [u8], start: usize) -> Range<usize> {
        let left = usize::try_from(frame.left).unwrap_or(usize::MAX);
        let part = start..start + left.min(bytes.len() - start);
        let (words, rest) = bytes[part.clone()].as_chunks_mut::<4>();
        for word in words {
            *word = (u32::from_ne_bytes(*word) ^ u32::from_ne_bytes(frame.mask)).to_ne_bytes();
        }
        for (byte, mask) in rest.iter_mut().zip(frame.mask) {
            *byte ^= mask;
        }
        frame.mask.rotate_left(part.len() % 4);
        frame.left -= part.len() as u64;
        self.frame = Some(frame);
        part
    }

    fn add_to_header(&mut self, byte: u8) -> Result<(), End> {
        self.header[self.header_bytes] = byte;
        self.header_bytes += 1;
        let header = self.header;
        let [first, second, rest @ ..] = &header[..self.header_bytes] else {
            return Ok(());
        };
        if rest.is_empty() {
            self.check(*first, *second)?;
        }
        let short = second & !MASKED;
        let length_bytes = match short {
            126 => 2,
            127 => 8,
            _ => 0,
        };
        let Some((length, &[a, b, c, d])) = rest.split_at_checked(length_bytes) else {
            return Ok(());
        };
        let long = length.iter().fold(0, |sum, it| (sum << 8) | u64::from(*it));
        if long >> 63 != 0 {
            return Err(End::Broken("the length of a frame has its highest bit set"));
        }
        self.header_bytes = 0;
        self.frame = Some(Frame {
            opcode: first & 0x0f,
            mask: [a, b, c, d],
            left: if length.is_empty() {
                short.into()
            } else {
                long
            },
        });
        Ok(())
    }

    fn check(&mut self, first: u8, second: u8) -> Result<(), End> {
        if second & MASKED == 0 {
            return Err(End::Broken("a frame has no mask"));
        }
        let is_final = first & FINAL != 0;
        match (first & !FINAL, self.is_in_message) {
            (BINARY, false) | (CONTINUATION, true) => self.is_in_message = !is_final,
            (BINARY | CONTINUATION, _) => return Err(End::Broken("fragments are out of order")),
            (TEXT, _) => return Err(End::Text),
            (CLOSE | PING | PONG, _) if is_final && second & !MASKED <= CONTROL_BYTES_MAX => {}
            (CLOSE | PING | PONG, _) => {
                return Err(End::Broken("a control frame is fragmented or too long"));
            }
            _ => return Err(End::Broken("a frame has reserved bits or a reserved type")),
        }
        Ok(())
    }
}

/// The header of a binary frame of the server, in the first bytes of the array, and their number.
pub(super) fn binary_header(length: usize) -> ([u8; 10], usize) {
    let mut header = [FINAL | BINARY, 0, 0, 0, 0, 0, 0, 0, 0, 0];
    let digits = (length as u64).to_be_bytes();
    let (second, digits) = match length {
        0..126 => (digits[7], &digits[8..]),
        126..0x1_0000 => (126, &digits[6..]),
        _ => (127, &digits[..]),
    };
    header[1] = second;
    header[2..2 + digits.len()].copy_from_slice(digits);
    (header, 2 + digits.len())
}
