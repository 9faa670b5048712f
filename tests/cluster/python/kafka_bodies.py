"""Prints the first bodies of partition 0, sorted: python3 kafka_bodies.py BROKERS TOPIC COUNT"""

import sys

from confluent_kafka import Consumer, TopicPartition

brokers, topic, count = sys.argv[1:]
quiet = {"enable.auto.commit": False, "enable.metrics.push": False}
consumer = Consumer({"bootstrap.servers": brokers, "group.id": "unused"} | quiet)
consumer.assign([TopicPartition(topic, 0, 0)])
print(*sorted(it.value().decode() for it in consumer.consume(int(count), 120)), sep="\n")
