//! `millrace change` and `trim`.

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
