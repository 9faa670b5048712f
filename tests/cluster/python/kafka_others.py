"""Services with aiokafka and kafka-python: python3 kafka_others.py BROKERS TOPIC

Each client produces one batch for each of its compressions. A group reads them all in two turns,
of which the second begins inside a batch. aiokafka also runs transactions.
"""

import asyncio
import sys

import aiokafka
import kafka
import kafka.admin

BROKERS, TOPIC = sys.argv[1:3]
HEADERS = [("kind", b"new")]
FIRST_TURN = 7
READER = {
    "bootstrap_servers": BROKERS,
    "auto_offset_reset": "earliest",
    "enable_auto_commit": False,
}


def values(codec: str) -> list[bytes]:
    return [f"{codec} {number}".encode() * 20 for number in range(20)]


def turns(codecs: list[str]) -> list[list[bytes]]:
    sent = [value for codec in codecs for value in values(codec)]
    return [sent[:FIRST_TURN], sent[FIRST_TURN:]]


async def with_aiokafka(topic: str) -> None:
    codecs = ["gzip", "snappy", "lz4", "zstd"]
    for codec in codecs:
        async with aiokafka.AIOKafkaProducer(
            bootstrap_servers=BROKERS,
            compression_type=codec,
            enable_idempotence=True,
            linger_ms=100,
        ) as producer:
            sent = [await producer.send(topic, it, b"key", headers=HEADERS) for it in values(codec)]
            await asyncio.gather(*sent)
    for wanted in turns(codecs):
        async with aiokafka.AIOKafkaConsumer(topic, group_id=topic, **READER) as consumer:
            for value in wanted:
                record = await consumer.getone()
                assert (record.value, list(record.headers)) == (value, HEADERS), record
            await consumer.commit({aiokafka.TopicPartition(topic, 0): record.offset + 1})


async def transactions_with_aiokafka(topic: str) -> None:
    """The consumer passes aborted records, also at the end of the partition."""
    partition = aiokafka.TopicPartition(topic, 0)
    async with aiokafka.AIOKafkaProducer(bootstrap_servers=BROKERS, transactional_id=topic) as it:
        for number in range(5):
            await it.begin_transaction()
            last = await it.send_and_wait(topic, b"%d" % number)
            await it.send_offsets_to_transaction({partition: number}, topic)
            await (it.commit_transaction() if number % 2 else it.abort_transaction())
    settings = {**READER, "group_id": topic, "isolation_level": "read_committed"}
    async with aiokafka.AIOKafkaConsumer(**settings) as consumer:
        consumer.assign([partition])
        consumer.seek(partition, 0)
        found = []
        while await consumer.position(partition) <= last.offset:
            found += (await consumer.getmany(timeout_ms=200)).get(partition, [])
        assert [record.value for record in found] == [b"1", b"3"], found
        assert await consumer.committed(partition) == 3


def with_kafka_python(topic: str) -> None:
    producer = kafka.KafkaProducer(
        bootstrap_servers=BROKERS, compression_type="gzip", linger_ms=100
    )
    for sent in [producer.send(topic, it, b"key", HEADERS) for it in values("gzip")]:
        sent.get(60)
    producer.close()
    for wanted in turns(["gzip"]):
        consumer = kafka.KafkaConsumer(topic, group_id=topic, **READER)
        for value in wanted:
            record = next(consumer)
            assert (record.value, record.headers) == (value, HEADERS), record
        consumer.commit()
        consumer.close()


def main() -> None:
    admin = kafka.KafkaAdminClient(bootstrap_servers=BROKERS)
    admin.create_topics([kafka.admin.NewTopic(f"{TOPIC}-{it}", 1, 1) for it in "abc"])
    admin.close()
    asyncio.run(with_aiokafka(f"{TOPIC}-a"))
    with_kafka_python(f"{TOPIC}-b")
    asyncio.run(transactions_with_aiokafka(f"{TOPIC}-c"))
    print("all good")


if __name__ == "__main__":
    main()
