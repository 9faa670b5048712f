//! A full copy of Kafka, which the topic of the other cluster plays.

use millrace_records::source::{
    KafkaEnds, KafkaFetch, KafkaGroups, KafkaMetadata, KafkaPosition, KafkaTopic,
};
use millrace_records::{BatchWriter, FetchedPartition};

use super::*;
use crate::services::mirrors::{KafkaSettings, KafkaSource};

#[derive(Clone)]
struct AsKafka(Site);

impl AsKafka {
    async fn read(&self, from: Position) -> Result<FetchedPartition, String> {
        let site = &self.0;
        site.0.host.sleep(ROUND_TRIP).await;
        site.carry(&[0]).map_err(|it| it.message)?;
        let read = Read {
            address: address(TOPIC),
            partition: 0,
            from,
            messages_max: 100,
            bytes_max: 1 << 20,
        };
        let broker = site.0.broker(site.leader(TOPIC).await);
        let page = broker.read(read).await.map_err(|it| it.message)?;
        let mut batch = BatchWriter::default();
        for it in page.records {
            batch
                .push(it.offset, it.stored_at, it.message, usize::MAX)
                .unwrap();
        }
        Ok(FetchedPartition {
            stable: page.available.end,
            end: page.available.end,
            records: batch.finish().into(),
            ..FetchedPartition::default()
        })
    }
}

impl LinkTransport for AsKafka {
    fn call(&self, _: LinkEndpoint, _: Bytes) -> BoxFuture<'_, Result<Bytes, Refusal>> {
        panic!("Kafka is called");
    }

    fn pull(&self, _: LinkEndpoint, _: Bytes) -> BoxFuture<'_, Result<LinkFrames, Refusal>> {
        panic!("Kafka is pulled");
    }

    fn kafka(&self, _: LinkEndpoint) -> BoxFuture<'_, Result<Arc<dyn KafkaSource>, String>> {
        Box::pin(async move { Ok(Arc::new(self.clone()) as Arc<dyn KafkaSource>) })
    }

    fn declared(&self, _: &v1::TopologyObject) -> Result<Declared, Refusal> {
        Ok(topic_with(TOPIC, 1, |it| {
            it.compaction = Some(Compaction::default())
        }))
    }
}

impl KafkaSource for AsKafka {
    fn metadata(&self) -> BoxFuture<'_, Result<Arc<KafkaMetadata>, String>> {
        let metadata = KafkaMetadata {
            cluster: "kafka".into(),
            brokers: vec![1],
            topics: vec![KafkaTopic {
                name: "orders".into(),
                leaders: vec![Some(1)],
                ..KafkaTopic::default()
            }],
        };
        Box::pin(async move { Ok(Arc::new(metadata)) })
    }

    fn settings(&self, topics: Vec<String>) -> BoxFuture<'_, Result<KafkaSettings, String>> {
        let all = KafkaSettings::from_iter(topics.into_iter().map(|it| (it, Some(Vec::new()))));
        Box::pin(async move { Ok(all) })
    }

    fn ends(&self, asked: Vec<KafkaPosition>) -> BoxFuture<'_, Vec<Result<KafkaEnds, String>>> {
        Box::pin(async move {
            let ends = self.read(Position::Latest).await.map(|it| KafkaEnds {
                stable: it.stable,
                end: it.end,
                ..KafkaEnds::default()
            });
            vec![ends; asked.len()]
        })
    }

    fn fetch(
        &self,
        asked: Vec<KafkaPosition>,
        _: Duration,
    ) -> BoxFuture<'_, Result<KafkaFetch, String>> {
        Box::pin(async move {
            let found = self.read(Position::Offset(asked[0].offset)).await;
            Ok(KafkaFetch {
                partitions: vec![found],
                ..KafkaFetch::default()
            })
        })
    }

    fn groups(&self) -> BoxFuture<'_, KafkaGroups> {
        Box::pin(async { KafkaGroups::default() })
    }
}

#[test]
fn a_full_disk_gives_up_old_values_that_kafka_has_compacted_away() {
    sites_with(4, [small_disk, small_disk], |east, west| async move {
        for node in 0..3 {
            // A broker takes its transport only once.
            west.0.kill(node);
            west.0.start(node);
            west.0
                .broker(node)
                .run_links(Arc::new(AsKafka(east.clone())));
        }
        west.pass_seconds(15).await;
        let link = v1::LinkSpec {
            source: "kafka://other:9092".into(),
            queues: Vec::new(),
            ..spec("dr", "shop/*")
        };
        replaces_all_keys(east, west, link).await;
    });
}
