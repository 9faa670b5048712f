//! `millrace change` and `trim`.

use std::time::{Duration, Instant};

use crate::node::Node;

#[test]
fn a_topic_is_changed_and_trimmed() {
    let node = Node::without_yaml();
    let text = |line: &str| node.text(&line.split(' ').collect::<Vec<_>>(), b"");
    let code = |line: &str| node.run(&line.split(' ').collect::<Vec<_>>(), b"").0;
    text("declare topic/t --partitioner crc32");
    text("change topic/t --partitions 2 --retention-bytes 5Mi --label team=shop");
    let described = text("describe topic/t");
    for part in ["5Mi", "Crc32", "team=shop"] {
        assert!(described.contains(part), "{described}");
    }
    assert!(text("export").contains("partitioner: Crc32"));
    node.text(
        &["publish", "topic/t", "--partition", "1", "--lines"],
        b"a\nb\nc\n",
    );

    assert_eq!(text("trim topic/t --partition 1 --before 2"), "1\t2\n");
    assert_eq!(text("read topic/t --format raw").trim(), "c");
    assert_eq!(text("trim topic/t --all"), "0\t0\n1\t3\n");

    for (line, expected) in [
        ("change topic/t", 2),
        ("change topic/none --partitions 3", 4),
        ("trim topic/t", 2),
        ("trim topic/t --before 1", 2),
        ("trim queue/t --all", 2),
        ("trim topic/t --partition 2 --all", 4),
    ] {
        assert_eq!(code(line), Some(expected), "{line}");
    }
}

#[test]
fn a_compacted_topic_keeps_the_newest_message_of_each_key() {
    let node = Node::without_yaml();
    let text = |line: &str| node.text(&line.split(' ').collect::<Vec<_>>(), b"");
    let code = |line: &str| node.run(&line.split(' ').collect::<Vec<_>>(), b"x").0;
    text("declare topic/t");
    assert_ne!(code("declare topic/t --compact"), Some(0));
    for (key, lines) in [("a", &b"1\n2\n"[..]), ("b", b"3\n"), ("a", b"4\n")] {
        node.text(&["publish", "topic/t", "--lines", "--key", key], lines);
    }
    text("change topic/t --max-compaction-lag 1s --tombstones 2h");
    text("declare topic/t --compact");
    assert_ne!(code("publish topic/t"), Some(0));

    let until = Instant::now() + Duration::from_secs(60);
    while text("read topic/t --format raw")
        .split_whitespace()
        .ne(["3", "4"])
    {
        assert!(Instant::now() < until, "{}", text("describe topic/t"));
    }

    let described = text("describe topic/t");
    for part in ["or after 1s", "2h", "2 messages"] {
        assert!(described.contains(part), "{described}");
    }
    assert!(text("export").contains("maxLag: 1s"));
    assert_ne!(code("change topic/t --min-compaction-lag 2s"), Some(0));
    assert_eq!(code("change topic/t --no-compact --compact"), Some(2));
    text("change topic/t --no-compact");
    assert_eq!(code("publish topic/t"), Some(0));
}
