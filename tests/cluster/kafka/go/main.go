// What a service does with sarama: client BROKERS TOPIC
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"slices"
	"strings"

	"github.com/IBM/sarama"
)

// member takes a number of records, commits them, and ends.
type member struct {
	count int
	found []string
	done  context.CancelFunc
}

func (*member) Setup(sarama.ConsumerGroupSession) error   { return nil }
func (*member) Cleanup(sarama.ConsumerGroupSession) error { return nil }

func (m *member) ConsumeClaim(
	group sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim,
) error {
	for record := range claim.Messages() {
		m.found = append(m.found, string(record.Value))
		group.MarkMessage(record, "")
		if len(m.found) == m.count {
			group.Commit()
			m.done()
			break
		}
	}
	return nil
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		log.Panic(err)
	}
}

func consume(brokers []string, topic string, config *sarama.Config, wanted []string) {
	group := must(sarama.NewConsumerGroup(brokers, topic, config))
	running, done := context.WithCancel(context.Background())
	defer done()
	handler := &member{count: len(wanted), done: done}
	for running.Err() == nil {
		check(group.Consume(running, []string{topic}, handler))
	}
	check(group.Close())
	if !slices.Equal(handler.found, wanted) {
		log.Panicf("want %v, not %v", wanted, handler.found)
	}
}

func serve(
	brokers []string, topic string, version sarama.KafkaVersion, codec sarama.CompressionCodec,
) {
	config := sarama.NewConfig()
	config.Version = version
	config.Producer.Compression = codec
	config.Producer.Return.Successes = true
	config.Consumer.Offsets.Initial = sarama.OffsetOldest

	admin := must(sarama.NewClusterAdmin(brokers, config))
	detail := sarama.TopicDetail{NumPartitions: 1, ReplicationFactor: 1}
	check(admin.CreateTopic(topic, &detail, false))
	var values []string
	var records []*sarama.ProducerMessage
	for number := range 20 {
		values = append(values, fmt.Sprint("value ", number))
		value := sarama.StringEncoder(values[number])
		records = append(records, &sarama.ProducerMessage{Topic: topic, Value: value})
	}
	producer := must(sarama.NewSyncProducer(brokers, config))
	check(producer.SendMessages(records))
	check(producer.Close())
	if must(admin.ListTopics())[topic].NumPartitions != 1 {
		log.Panicf("%s is not listed", topic)
	}
	check(admin.Close())
	consume(brokers, topic, config, values[:7])
	consume(brokers, topic, config, values[7:])
}

// transact commits every other transaction, each with a record and an offset.
func transact(brokers []string, topic string) {
	config := sarama.NewConfig()
	config.Net.MaxOpenRequests = 1
	config.Producer.Idempotent = true
	config.Producer.RequiredAcks = sarama.WaitForAll
	config.Producer.Return.Successes = true
	config.Producer.Transaction.ID = topic
	config.Consumer.IsolationLevel = sarama.ReadCommitted

	producer := must(sarama.NewSyncProducer(brokers, config))
	for number := range int64(5) {
		check(producer.BeginTxn())
		value := sarama.StringEncoder(fmt.Sprint(number))
		check(producer.SendMessages([]*sarama.ProducerMessage{{Topic: topic, Value: value}}))
		offsets := map[string][]*sarama.PartitionOffsetMetadata{topic: {{Offset: number}}}
		check(producer.AddOffsetsToTxn(offsets, topic+"-input"))
		if number%2 == 1 {
			check(producer.CommitTxn())
		} else {
			check(producer.AbortTxn())
		}
	}
	check(producer.Close())
	consume(brokers, topic, config, []string{"1", "3"})
	admin := must(sarama.NewClusterAdmin(brokers, config))
	found := must(admin.ListConsumerGroupOffsets(topic+"-input", map[string][]int32{topic: {0}}))
	if offset := found.GetBlock(topic, 0).Offset; offset != 3 {
		log.Panicf("want the offset 3, not %d", offset)
	}
	check(admin.Close())
}

func main() {
	brokers, topic := strings.Split(os.Args[1], ","), os.Args[2]
	serve(brokers, topic, sarama.DefaultVersion, sarama.CompressionZSTD)
	transact(brokers, topic)
	// Kafka 4 does not serve all that this version sends.
	if os.Getenv("MILLRACE_KAFKA_CONTROL") == "" {
		serve(brokers, topic+"-old", sarama.V1_0_0_0, sarama.CompressionLZ4)
	}
	fmt.Println("all good")
}
