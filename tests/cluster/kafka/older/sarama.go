package main

import (
	"context"

	"github.com/Shopify/sarama"
)

// member takes one record, commits it, and ends.
type member struct{ found string }

func (*member) Setup(sarama.ConsumerGroupSession) error   { return nil }
func (*member) Cleanup(sarama.ConsumerGroupSession) error { return nil }

func (m *member) ConsumeClaim(
	group sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim,
) error {
	record := <-claim.Messages()
	m.found = string(record.Value)
	group.MarkMessage(record, "")
	group.Commit()
	return nil
}

func withSarama(brokers []string, topic string, version sarama.KafkaVersion) {
	config := sarama.NewConfig()
	config.Version = version
	config.Producer.Return.Successes = true
	config.Consumer.Offsets.Initial = sarama.OffsetOldest

	admin, ignored := must(sarama.NewClusterAdmin(brokers, config)), "60000"
	settings := map[string]*string{"segment.ms": &ignored}
	detail := sarama.TopicDetail{NumPartitions: 1, ReplicationFactor: 1, ConfigEntries: settings}
	check(admin.CreateTopic(topic, &detail, false))
	check(admin.AlterConfig(sarama.TopicResource, topic, settings, false))
	producer := must(sarama.NewSyncProducer(brokers, config))
	for _, value := range []string{"first", "second"} {
		record := sarama.ProducerMessage{Topic: topic, Value: sarama.StringEncoder(value)}
		check(producer.SendMessages([]*sarama.ProducerMessage{&record}))
		group, handler := must(sarama.NewConsumerGroup(brokers, topic, config)), &member{}
		check(group.Consume(context.Background(), []string{topic}, handler))
		check(group.Close())
		want(handler.found, value)
	}
	check(producer.Close())

	offsets := must(admin.ListConsumerGroupOffsets(topic, map[string][]int32{topic: {0}}))
	want(offsets.GetBlock(topic, 0).Offset, 2)
	want(must(admin.DescribeConsumerGroups([]string{topic}))[0].State, "Empty")
	want(*must(admin.ListTopics())[topic].ConfigEntries["segment.ms"], ignored)
	want(len(must(admin.ListAcls(sarama.AclFilter{
		ResourceType: sarama.AclResourceAny, ResourcePatternTypeFilter: sarama.AclPatternAny,
		Operation: sarama.AclOperationAny, PermissionType: sarama.AclPermissionAny,
	}))), 0)
	if version.IsAtLeast(sarama.V1_0_0_0) {
		id, sizes := must(admin.Controller()).ID(), map[string]int64{}
		for _, found := range must(admin.DescribeLogDirs([]int32{id}))[id][0].Topics {
			sizes[found.Topic] = found.Partitions[0].Size
		}
		want(sizes[topic] > 0, true)
	}
	if version == sarama.MaxVersion {
		want(len(must(admin.DescribeClientQuotas(nil, false))), 0)
		want(len(must(admin.ListPartitionReassignments(topic, []int32{0}))), 0)
	}
	check(admin.DeleteTopic(topic))
	check(admin.Close())
}
