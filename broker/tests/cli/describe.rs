//! Shards and leaders in `millrace describe`.

use serde_json::Value;

use crate::node::Node;

#[test]
fn a_queue_and_each_partition_are_described_with_shard_and_leader() {
    let node = Node::without_yaml();
    let text = |line: &str| node.text(&line.split(' ').collect::<Vec<_>>(), b"");
    let json = |line: &str| serde_json::from_str::<Value>(&text(line)).unwrap();
    text("declare queue/q");
    text("declare topic/t --partitions 2");
    let control = node.broker().addresses().control;
    let nodes = text(&format!("nodes --control http://{control} -o json"));

    let queue = json("describe queue/q -o json");
    let shard = queue["shard"].as_u64().unwrap();
    let leader = queue["leader"].as_str().unwrap();
    assert!(shard > 0, "{queue}");
    assert!(leader.len() == 16 && nodes.contains(leader), "{nodes}");
    let described = text("describe queue/q");
    for line in [
        format!("{:<24}{shard}", "Shard:"),
        format!("{:<24}{leader}", "Leader:"),
    ] {
        assert!(described.lines().any(|it| it == line), "{described}");
    }

    let topic = json("describe topic/t -o json");
    for partition in 0..2_usize {
        assert_eq!(topic["partitions"][partition]["leader"], leader, "{topic}");
    }
    let described = text("describe topic/t");
    let rows = described.lines().filter(|it| it.ends_with(leader));
    assert_eq!(rows.count(), 2, "{described}");
    assert!(described.contains("OLDEST   LEADER\n"), "{described}");
}
