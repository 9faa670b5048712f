//! The partitioner of a topic in the catalogue.

use millrace_engine::Partitioner;
use millrace_engine::catalogue::DeclaredSpec;

use crate::catalogue::{Desk, topic};
use crate::formats::{framed, golden};

#[test]
fn a_partitioner_is_kept_and_its_format_stays() {
    let mut desk = Desk::new(1);
    for (name, partitioner) in [("a", Partitioner::Murmur2), ("b", Partitioner::Crc32)] {
        let address = format!("topic/test/{name}");
        let mut declared = topic(&address, 2);
        assert_eq!(declared.needs(), None);
        if let DeclaredSpec::Topic(topic) = &mut declared.spec {
            topic.partitioner = partitioner;
        }
        assert_eq!(declared.needs().unwrap().level, 4);
        desk.change(vec![declared], Vec::new()).unwrap();
        assert_eq!(desk.placed(&address).partitioner, partitioner);
    }
    golden("fields/partitioner", &framed([desk.catalogue.snapshot()]));
}
