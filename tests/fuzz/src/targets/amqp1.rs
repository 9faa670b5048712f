//! Frames and messages of AMQP 1.0.

pub(crate) use millrace_server::fuzz::amqp1_frames as check;

const NULL: &[u8] = b"\x40";
const SYMBOLS: &[u8] = b"\xe0\x08\x01\xa3\x05topic";

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let values: [&[u8]; 7] = [
        b"\x83\0\0\0\0\0\0\0\x01",
        b"\x98sixteen bytes id",
        b"\xb0\0\0\0\x01\xff",
        b"\xe0\x02\0\xb3",
        b"\xe0\x06\x02\xc0\x01\0\x01\0",
        b"\x72\0\0\0\0",
        SYMBOLS,
    ];
    let nested = compound(0xc0, &values);
    let map = compound(0xc1, &[b"\xa3\x03x-a", &nested]);
    let filters = compound(0xc1, &[b"\xa3\x01f", &described(4, &nested)]);
    let mut source = [NULL; 11];
    (source[0], source[7], source[10]) = (b"\xa1\x01q", &filters, SYMBOLS);
    let (source, target) = (list(0x28, &source), list(0x29, &[b"\xa1\x01q"]));
    let attach: [&[u8]; 7] = [b"\xa1\x01l", b"\x43", b"\x41", NULL, NULL, &source, &target];
    let state = list(0x34, &[b"\xa0\x01t", &list(0x27, &[b"\x41", NULL, &map])]);
    let reply_to = b"\xa1\x0e/exchanges/x/k";
    let message = [
        list(0x70, &[b"\x41", b"\x50\x09", b"\x52\x09"]),
        described(0x72, &map),
        list(0x73, &[values[1], b"\xa0\x01u", NULL, NULL, reply_to]),
        described(0x74, &map),
        described(0x77, b"\xa1\x02hi"),
    ];
    let transfer = [list(0x14, &[b"\x43", b"\x43"]), message.concat()].concat();
    let size = u32::try_from(transfer.len() + 8).unwrap_or(0).to_be_bytes();
    vec![
        list(0x41, &[b"\xa3\x05PLAIN", b"\xa0\x04\0u\0p"]),
        list(0x10, &[b"\xa1\x01c", NULL, NULL, NULL, NULL, SYMBOLS]),
        list(0x12, &attach),
        list(0x15, &[b"\x41", b"\x43", NULL, b"\x41", &state]),
        described(0x77, &list(0x32, &[b"\xa0\x01t", b"\x41"])),
        message.concat(),
        [&size[..], &[2, 0, 0, 0], &transfer].concat(),
    ]
}

fn described(descriptor: u8, value: &[u8]) -> Vec<u8> {
    [&[0, 0x53, descriptor][..], value].concat()
}

fn list(descriptor: u8, fields: &[&[u8]]) -> Vec<u8> {
    described(descriptor, &compound(0xc0, fields))
}

fn compound(code: u8, items: &[&[u8]]) -> Vec<u8> {
    let bytes = items.concat();
    let [size, count] = [bytes.len() + 1, items.len()].map(|it| u8::try_from(it).unwrap_or(0));
    [&[code, size, count][..], &bytes].concat()
}
