package main

import (
	"context"
	"errors"
	"time"

	"github.com/segmentio/kafka-go"
)

func withKafkaGo(broker, topic string) {
	limited, done := context.WithTimeout(context.Background(), 3*time.Minute)
	defer done()
	connection := must(kafka.Dial("tcp", broker))
	created := kafka.TopicConfig{Topic: topic, NumPartitions: 1, ReplicationFactor: 1}
	check(connection.CreateTopics(created))

	for _, codec := range []kafka.Compression{0, kafka.Gzip, kafka.Snappy, kafka.Lz4, kafka.Zstd} {
		writer := kafka.Writer{
			Addr: kafka.TCP(broker), Topic: topic,
			Compression: codec, RequiredAcks: kafka.RequireAll, BatchSize: 1,
		}
		check(writer.WriteMessages(limited, kafka.Message{Value: []byte(codec.String())}))
		check(writer.Close())
		reader := kafka.NewReader(kafka.ReaderConfig{
			Brokers: []string{broker}, Topic: topic, GroupID: topic, MaxWait: time.Second,
		})
		want(string(must(reader.ReadMessage(limited)).Value), codec.String())
		check(reader.Close())
	}

	client := kafka.Client{Addr: kafka.TCP(broker)}
	fetch := kafka.FetchRequest{Topic: topic, Offset: 1, MinBytes: 1, MaxBytes: 1 << 20}
	fetched := must(client.Fetch(limited, &fetch))
	check(fetched.Error)
	want(string(must(kafka.ReadAll(must(fetched.Records.ReadRecord()).Value))), "gzip")

	moved := must(client.AlterPartitionReassignments(limited,
		&kafka.AlterPartitionReassignmentsRequest{
			Topic: topic, Timeout: time.Minute,
			Assignments: []kafka.AlterPartitionReassignmentsRequestAssignment{
				{BrokerIDs: []int{99}},
			},
		}))
	want(errors.Is(moved.PartitionResults[0].Error, kafka.InvalidReplicaAssignment), true)
	check(connection.DeleteTopics(topic))
	check(connection.Close())
}
