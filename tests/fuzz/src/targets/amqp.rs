//! Frames of AMQP 0-9-1.

pub(crate) use millrace_server::fuzz::amqp_frames as check;

/// A table with a value of each kind, and arguments that queues know.
const ENTRIES: &[u8] = b"\x0dx-message-ttlI\0\0\0\x09\x16x-dead-letter-exchangeS\0\0\0\x01x\
    \x05x-keyx\0\0\0\x01\xff\x01aA\0\0\0\x0dVt\x01b\xffs\0\x01F\0\0\0\0\
    \x01dD\x02\0\0\0\x07\x01tT\0\0\0\0\0\0\0\x01\x01ff\0\0\0\0";

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let table = [&length(ENTRIES)[..], ENTRIES].concat();
    let declare = [b"\0\x32\0\x0a\0\0\x01q\x02", &table[..]].concat();
    let consume = [b"\0\x3c\0\x14\0\0\x01q\x01c\0", &table[..]].concat();
    let publish = b"\0\x3c\0\x28\0\0\x01x\x01k\x01".to_vec();
    let flags = b"\0\x3c\0\0\0\0\0\0\0\0\0\x01\x3b\0";
    let header = [flags, &table[..], b"\x02\x05\x01r\x0210"].concat();
    let frame =
        |kind: u8, payload: &[u8]| [&[kind, 0, 1][..], &length(payload), payload, &[0xce]].concat();
    let stream = [frame(1, &publish), frame(2, &header), frame(3, b"b")].concat();
    vec![declare, consume, publish, header, stream]
}

fn length(bytes: &[u8]) -> [u8; 4] {
    u32::try_from(bytes.len()).unwrap_or(0).to_be_bytes()
}
