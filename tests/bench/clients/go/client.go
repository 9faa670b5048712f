// A publisher or a consumer: client SYSTEM ROLE ADDRESS NAME. See run.py.
package main

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"log"
	"os"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/twmb/franz-go/pkg/kgo"
	millrace "millrace.dev/client"
)

const round = 1000

var (
	payload = bytes.Repeat([]byte("x"), 1024)
	ctx     = context.Background()
	input   = bufio.NewScanner(os.Stdin)
	count   int
)

func main() {
	systems := map[string]func(role, address, name string){
		"millrace": withMillrace, "rabbitmq": withRabbitMQ, "kafka": withKafka,
	}
	systems[os.Args[1]](os.Args[2], os.Args[3], os.Args[4])
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

// took counts a message, and reports each full round.
func took(received []byte) {
	if len(received) != len(payload) {
		log.Fatalf("a message has %d bytes", len(received))
	}
	if count++; count%round == 0 {
		fmt.Println()
	}
}

func withMillrace(role, address, name string) {
	client := must(millrace.Dial("http://" + address))
	if role == "consume" {
		for delivery, err := range client.Consume(ctx, "queue/"+name) {
			check(err)
			took(delivery.Payload)
			delivery.Accept()
		}
		return
	}
	publisher := client.Publisher("queue/" + name)
	for input.Scan() {
		for range round {
			check(publisher.Send(ctx, millrace.Message{Payload: payload}))
		}
		check(publisher.Flush(ctx))
	}
}

func withRabbitMQ(role, address, name string) {
	channel := must(must(amqp.Dial("amqp://" + address)).Channel())
	if role == "declare" {
		quorum := amqp.Table{"x-queue-type": "quorum"}
		must(channel.QueueDeclare(name, true, false, false, false, quorum))
		return
	}
	if role == "consume" {
		check(channel.Qos(round, 0, false))
		for delivery := range must(channel.Consume(name, "", false, false, false, false, nil)) {
			took(delivery.Body)
			check(delivery.Ack(false))
		}
		return
	}
	check(channel.Confirm(false))
	confirmations := channel.NotifyPublish(make(chan amqp.Confirmation, round))
	message := amqp.Publishing{Body: payload, DeliveryMode: amqp.Persistent}
	for input.Scan() {
		for range round {
			check(channel.PublishWithContext(ctx, "", name, false, false, message))
		}
		for range round {
			if !(<-confirmations).Ack {
				log.Fatal("a message was refused")
			}
		}
	}
}

func withKafka(role, address, name string) {
	seed, create := kgo.SeedBrokers(address), kgo.AllowAutoTopicCreation()
	if role == "consume" {
		client := must(kgo.NewClient(seed, kgo.ConsumerGroup(name), kgo.ConsumeTopics(name)))
		for {
			fetches := client.PollFetches(ctx)
			check(fetches.Err())
			fetches.EachRecord(func(record *kgo.Record) { took(record.Value) })
		}
	}
	// The only one of these clients that compresses by default.
	client := must(kgo.NewClient(seed, create, kgo.ProducerBatchCompression(kgo.NoCompression())))
	if role == "declare" {
		// The first message creates the topic.
		check(client.ProduceSync(ctx, &kgo.Record{Topic: name, Value: payload}).FirstErr())
		return
	}
	for input.Scan() {
		for range round {
			record := &kgo.Record{Topic: name, Value: payload}
			client.Produce(ctx, record, func(_ *kgo.Record, err error) { check(err) })
		}
		check(client.Flush(ctx))
	}
}
