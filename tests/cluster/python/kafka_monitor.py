"""Produces until three brokers run and COUNT are in sync: python3 kafka_monitor.py BROKER COUNT"""

import sys
import time

from confluent_kafka import Producer

producer = Producer({"bootstrap.servers": sys.argv[1], "linger.ms": 500})
until, found = time.monotonic() + 120, (0, 0)
while found != (3, int(sys.argv[2])):
    assert time.monotonic() < until, f"brokers and replicas in sync: {found}"
    producer.produce("events", b"a")
    producer.poll(1)
    cluster = producer.list_topics("events", 60)
    partitions = cluster.topics["events"].partitions.values()
    found = (len(cluster.brokers), sum(len(it.isrs) for it in partitions))
print("all good")
