//! Tests of the walk over encoded values.

use serde_amqp::Value;

use super::{Encoded, decode};

#[test]
fn a_value_that_breaks_a_bound_is_refused_before_it_is_decoded() {
    let deep = [b"\0\x44".repeat(100_000), vec![0x40]].concat();
    let table: [(&[u8], &str); 7] = [
        (b"\xb0\xff\xff\xff\xff", "cut short"),
        (b"\xc0\x06\x01\xb0\xff\xff\xff\xff", "do not agree"),
        (b"\xc0\x03\x01\x40\x40", "do not agree"),
        (b"\xc1\x02\x01\x40", "do not agree"),
        (b"\xf0\0\0\0\x05\xff\xff\xff\xff\x40", "1024 values"),
        (b"\xa1\x01\xff", "not UTF-8"),
        (&deep, "32 levels"),
    ];
    for (bytes, wanted) in table {
        let fault = decode::<Value>(bytes).unwrap_err();
        assert!(fault.text().contains(wanted), "{fault}; want {wanted}");
    }
}

#[test]
fn the_field_behind_an_empty_array_or_an_array_of_lists_is_read() {
    let bytes = b"\xc0\x0f\x03\xe0\x02\0\xb3\xe0\x06\x02\xc0\x01\0\x01\0\x50\x07payload";
    let lists = Value::List(vec![Value::List(Vec::new()); 2]);
    let wanted = Value::List(vec![Value::Null, lists, Value::Ubyte(7)]);
    assert_eq!(decode(bytes), Ok((wanted, 17)));
}

#[test]
fn integers_keep_their_sign() {
    let table: [(&[u8], Option<i64>); 4] = [
        (b"\x43", Some(0)),
        (b"\x50\xff", Some(255)),
        (b"\x61\xff\xfe", Some(-2)),
        (b"\x80\xff\0\0\0\0\0\0\0", None),
    ];
    for (mut bytes, wanted) in table {
        assert_eq!(Encoded::split(&mut bytes).unwrap().integer(), wanted);
    }
}
