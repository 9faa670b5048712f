//! The versions that only Kafka 3 serves. The library lacks them, so these tests have their bytes.

use super::admin::open;
use super::wire::{Wire, batch};

/// An array with the topic `t`, and one with partition 0.
const TOPIC: &[u8] = b"\0\0\0\x01\0\x01t";
const PARTITION: &[u8] = b"\0\0\0\x01\0\0\0\0";
const ONE: &[u8] = b"\0\0\0\x01";
const GROUP: &[u8] = b"\0\x01g";
const OK: &[u8] = b"\0\0";

async fn ask(wire: &mut Wire, key: u8, version: u8, body: &[&[u8]]) -> Vec<u8> {
    let header = vec![0, key, 0, version, 0, 0, 0, 7, 0, 0];
    wire.send_frame(&[header, body.concat()].concat()).await;
    wire.frame().await.expect("the connection was closed")[4..].to_vec()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_is_created_listed_committed_and_deleted_in_the_oldest_versions() {
    let (_node, mut wire) = open().await;
    let wire = &mut wire;
    let create = [TOPIC, ONE, b"\0\x01", &[0; 8], ONE].concat();
    let trial = ask(wire, 19, 1, &[&create, &[1]]).await;
    assert_eq!(trial, [TOPIC, OK, b"\xff\xff"].concat());
    assert_eq!(ask(wire, 19, 0, &[&create]).await, [TOPIC, OK].concat());
    assert_eq!(wire.produce("t", 0, batch(&["a", "b"])).await, (0, 0));

    for (time, offset) in [(-2, 0_i64), (-1, 2), (i64::MAX, 2)] {
        let (time, offset) = (time.to_be_bytes(), offset.to_be_bytes());
        let listed = ask(wire, 2, 0, &[&[0xff; 4], TOPIC, PARTITION, &time, ONE]).await;
        assert_eq!(listed, [TOPIC, PARTITION, OK, ONE, &offset].concat());
    }

    let forms: [(u8, &[u8], &[u8]); 2] = [(0, b"", b""), (1, b"\xff\xff\xff\xff\0\0", &[0xff; 8])];
    for (version, member, time) in forms {
        let offset = (i64::from(version) + 1).to_be_bytes();
        let commit = [GROUP, member, TOPIC, PARTITION, &offset, time, b"\0\x01m"];
        assert_eq!(
            ask(wire, 8, version, &commit).await,
            [TOPIC, PARTITION, OK].concat()
        );
        let fetched = ask(wire, 9, 0, &[GROUP, TOPIC, PARTITION]).await;
        assert_eq!(
            fetched,
            [TOPIC, PARTITION, &offset, b"\0\x01m", OK].concat()
        );
    }

    let rule = b"\x02\0\x01t\0\x01p\0\x01*\x03\x03";
    assert_eq!(ask(wire, 29, 0, &[rule]).await[4..6], [0, 54]);
    for key in [30, 31] {
        assert_eq!(ask(wire, key, 0, &[ONE, rule]).await[8..10], [0, 54]);
    }
    let sizes = ask(wire, 35, 1, &[TOPIC, PARTITION]).await;
    assert_eq!(ask(wire, 35, 0, &[TOPIC, PARTITION]).await, sizes);
    assert_eq!(ask(wire, 20, 0, &[TOPIC, ONE]).await, [TOPIC, OK].concat());
}
