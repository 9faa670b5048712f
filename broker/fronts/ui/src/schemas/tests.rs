//! The data here is written from the specifications of Avro and Protobuf.

use prost::Message as _;
use serde_json::json;

use super::*;

async fn decoded(kind: &str, main: &str, references: &[(&str, &str)], data: &[u8]) -> String {
    let sources = SchemaSources {
        kind: kind.to_owned(),
        main: main.to_owned(),
        references: references
            .iter()
            .map(|it| (it.0.to_owned(), it.1.to_owned()))
            .collect(),
    };
    let data = data.to_vec();
    let result = on_thread(move || Codec::new(&sources)?.decode(&data)).await;
    result.unwrap().unwrap_or_else(|reason| reason)
}

fn record(name: &str, types: &[serde_json::Value]) -> serde_json::Value {
    let fields = ('a'..='z')
        .zip(types)
        .map(|it| json!({ "name": it.0, "type": it.1 }));
    json!({ "type": "record", "name": name, "fields": fields.collect::<Vec<_>>() })
}

#[tokio::test]
async fn avro_becomes_plain_json_and_only_whole_data_does() {
    let types = [
        json!(["null", "shop.Item"]),
        json!({ "type": "array", "items": "long" }),
        json!({ "type": "map", "values": "boolean" }),
        json!({ "type": "bytes", "logicalType": "decimal", "precision": 4, "scale": 1 }),
        json!("bytes"),
        json!("float"),
        json!("float"),
    ];
    let order = record("Order", &types).to_string();
    let item = record("shop.Item", &[json!("Name")]).to_string();
    let name = record("shop.Name", &[json!("string")]).to_string();
    let data = b"\x02\x02\"\x04\x02\x03\0\x02\x02k\x01\0\x02\x07\x02\xff\xcd\xcc\xcc=\0\0\xc0\x7f";
    let json = concat!(
        r#"{"a":{"a":{"a":"\""}},"b":[1,-2],"c":{"k":true},"#,
        r#""d":"0.7","e":"/w==","f":0.1,"g":"NaN"}"#
    );
    let references = [("shop.Item", item.as_str()), ("shop.Name", name.as_str())];
    assert_eq!(decoded("AVRO", &order, &references, data).await, json);
    let longer = [&data[..], b"x"].concat();
    for end in (0..data.len()).chain([longer.len()]) {
        let text = decoded("AVRO", &order, &references, &longer[..end]).await;
        assert!(text.starts_with("the data does not fit"), "{end}: {text}");
    }
    assert!(
        decoded("AVRO", &order, &[], data)
            .await
            .contains("shop.Item")
    );
}

#[tokio::test]
async fn avro_that_stands_for_endless_work_ends_at_a_limit() {
    // Each record has two of the next one, the second by its name.
    let doubling = |levels: usize| {
        let outer = |inner, at| record(&format!("r{}", at + 1), &[inner, json!(format!("r{at}"))]);
        (0..levels).fold(record("r0", &[]), outer).to_string()
    };
    let cut = decoded("AVRO", &doubling(13), &[], b"").await;
    assert_eq!(cut.len(), 64 << 10);
    for (schema, wanted) in [
        (doubling(30), "8388608"),
        (r#"{"type":"array","items":"null"}"#.to_owned(), "8388608"),
        (record("a", &[json!("a")]).to_string(), "recursi"),
    ] {
        let text = decoded("AVRO", &schema, &[], b"\xfe\xff\xff\x7f").await;
        assert!(text.contains(wanted), "{text}");
    }
    let long = record(&"a".repeat(600), &[]).to_string();
    assert!(decoded("AVRO", &long, &[], b"").await.contains("512 bytes"));
}

#[tokio::test]
async fn protobuf_finds_nested_messages_and_imports_but_no_files() {
    let schema = "syntax = 'proto3'; import 'item.proto'; import 'confluent/meta.proto';
        import 'google/type/date.proto'; import 'google/protobuf/timestamp.proto';
        message A { int64 order_id = 1 [(confluent.field_meta) = {}]; map<string, Item> m = 2; }
        message B { message C { google.type.Date d = 1; google.protobuf.Timestamp t = 2; } }";
    let item = [(
        "item.proto",
        "syntax = 'proto3'; message Item { bool b = 1; }",
    )];
    let cases: [(&[u8], &str); 6] = [
        (
            b"\0\x08\x07\x12\x03\x0a\x01k",
            r#"{"order_id":7,"m":{"k":{"b":false}}}"#,
        ),
        (
            b"\x04\x02\0\x12\x02\x08\x01",
            r#"{"t":"1970-01-01T00:00:01Z"}"#,
        ),
        (b"\x02\x04", "names no message"),
        (b"", "names no message"),
        (b"\0\x18\x01", "no field 3"),
        (b"\0\x08", "does not fit"),
    ];
    for (data, wanted) in cases {
        let text = decoded("PROTOBUF", schema, &item, data).await;
        assert!(text.contains(wanted), "{text}");
    }
    let circle = [("a", "import 'a';")];
    for (schema, wanted) in [
        ("import 'Cargo.toml';", "not found"),
        ("import 'a';", "cycle"),
    ] {
        let text = decoded("PROTOBUF", schema, &circle, b"\0").await;
        assert!(text.contains(wanted), "{text}");
    }
}

#[tokio::test]
async fn protobuf_inside_any_has_a_bounded_depth() {
    let schema = "syntax = 'proto3'; import 'google/protobuf/any.proto';
        message A { google.protobuf.Any a = 1; }";
    let mut value = Vec::new();
    for _ in 0..2_000 {
        let type_url = "type.googleapis.com/A".to_owned();
        value = prost_types::Any { type_url, value }.encode_length_delimited_to_vec();
        value.insert(0, 0x0a);
    }
    value.insert(0, 0);
    let text = decoded("PROTOBUF", schema, &[], &value).await;
    assert!(text.contains("over 64 levels"), "{text}");
}

#[test]
fn the_cache_drops_what_is_old_or_was_not_used_for_longest() {
    let (registry, now) = (Registry::new(String::new(), None), Instant::now());
    for id in (0..64).chain([0, 64]) {
        registry.cell(id, now).set(Err(String::new())).ok();
    }
    assert!(registry.cell(0, now).initialized());
    assert!(!registry.cell(1, now).initialized());
    assert!(
        !registry
            .cell(0, now + Duration::from_secs(10))
            .initialized()
    );
}
