// Cases for go-amqp, on the empty queue `work`: cases BROKER PORT,...
package main

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"reflect"
	"strings"
	"time"

	amqp "github.com/Azure/go-amqp"
)

const queue = "work"

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	ports := strings.Split(os.Args[2], ",")
	anonymous := &amqp.ConnOptions{SASLType: amqp.SASLTypeAnonymous()}
	producer := must(amqp.Dial(ctx, "amqp://127.0.0.1:"+ports[0], anonymous))
	consumer := must(amqp.Dial(ctx, "amqp://guest:guest@127.0.0.1:"+ports[len(ports)-1], nil))
	sending, session := must(producer.NewSession(ctx, nil)), must(consumer.NewSession(ctx, nil))
	sender := must(sending.NewSender(ctx, queue, nil))

	receiver := must(session.NewReceiver(ctx, queue, nil))
	sectionsArrive(ctx, sender, receiver)
	outcomesCount(ctx, sender, receiver)
	check(receiver.Close(ctx))
	selectorsAndDrain(ctx, sender, session)
	settledMessagesKeepTheirOrder(ctx, sending, session)
	check(producer.Close())
	check(consumer.Close())
}

func sectionsArrive(ctx context.Context, sender *amqp.Sender, receiver *amqp.Receiver) {
	for _, sent := range []*amqp.Message{
		{Data: [][]byte{bytes.Repeat([]byte("xyz"), 200_000)}},
		{Data: [][]byte{{1}, {2}}, Footer: amqp.Annotations{"x-sum": int32(3)}},
		{Sequence: [][]any{{"a", int8(-1)}}},
		{Value: []string{"a", "b"}},
	} {
		sent.Properties = &amqp.MessageProperties{MessageID: amqp.UUID{1}, CorrelationID: []byte{255}}
		sent.ApplicationProperties = map[string]any{"large": uint64(1 << 63), "small": float32(0.5)}
		check(sender.Send(ctx, sent, nil))
		equal(bare(sent), bare(take(ctx, receiver)))
	}
}

func bare(it *amqp.Message) []any {
	return []any{it.Properties, it.ApplicationProperties, it.Data, it.Sequence, it.Value, it.Footer}
}

func outcomesCount(ctx context.Context, sender *amqp.Sender, receiver *amqp.Receiver) {
	check(sender.Send(ctx, &amqp.Message{Header: &amqp.MessageHeader{Durable: true}, Value: 1}, nil))
	next := func(failures uint32) *amqp.Message {
		message := must(receiver.Receive(ctx, nil))
		equal(failures, message.Header.DeliveryCount)
		return message
	}
	check(receiver.ReleaseMessage(ctx, next(0)))
	check(receiver.ModifyMessage(ctx, next(0), &amqp.ModifyMessageOptions{DeliveryFailed: true}))
	check(receiver.RejectMessage(ctx, next(1), &amqp.Error{Condition: "shop:no-stock"}))
}

func selectorsAndDrain(ctx context.Context, sender *amqp.Sender, session *amqp.Session) {
	for _, colour := range []string{"red", "blue"} {
		properties := map[string]any{"colour": colour}
		check(sender.Send(ctx, &amqp.Message{Value: colour, ApplicationProperties: properties}, nil))
	}
	for _, colour := range []string{"blue", "red"} {
		filters := []amqp.LinkFilter{amqp.NewSelectorFilter("colour = '" + colour + "'")}
		options := &amqp.ReceiverOptions{Credit: -1, Filters: filters}
		receiver := must(session.NewReceiver(ctx, queue, options))
		check(receiver.IssueCredit(5))
		equal(colour, take(ctx, receiver).Value)
		// With Artemis, this call of the library does not return.
		if os.Args[1] != "artemis" {
			check(receiver.DrainCredit(ctx, nil))
		}
		equal((*amqp.Message)(nil), receiver.Prefetched())
		check(receiver.Close(ctx))
	}
}

// The count is above the session window of the library.
func settledMessagesKeepTheirOrder(ctx context.Context, sending, session *amqp.Session) {
	const count = int64(6000)
	settled := amqp.SenderSettleModeSettled.Ptr()
	sender := must(sending.NewSender(ctx, queue, &amqp.SenderOptions{SettlementMode: settled}))
	for number := range count {
		check(sender.Send(ctx, &amqp.Message{Value: number}, nil))
	}
	options := &amqp.ReceiverOptions{Credit: 500, RequestedSenderSettleMode: settled}
	receiver := must(session.NewReceiver(ctx, queue, options))
	for number := range count {
		equal(number, take(ctx, receiver).Value)
	}
}

func take(ctx context.Context, receiver *amqp.Receiver) *amqp.Message {
	message := must(receiver.Receive(ctx, nil))
	check(receiver.AcceptMessage(ctx, message))
	return message
}

func equal(wanted, got any) {
	if !reflect.DeepEqual(wanted, got) {
		panic(fmt.Sprintf("got %.200s; want %.200s", fmt.Sprint(got), fmt.Sprint(wanted)))
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}
