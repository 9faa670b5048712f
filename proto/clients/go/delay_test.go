package millrace_test

import (
	"errors"
	"slices"
	"testing"
	"time"

	millrace "millrace.dev/client"
)

var errInvalid = &millrace.Error{Reason: "INVALID_ARGUMENT"}

func TestADelayCountsFromThePublish(test *testing.T) {
	ctx, client, _ := connect(test)
	for _, wrong := range []millrace.Message{{Delay: -time.Second}, {Delay: time.Second, DeliverAt: time.Now()}} {
		if _, err := client.Publish(ctx, "queue/billing", wrong); !errors.Is(err, errInvalid) {
			test.Errorf("%+v: %v", wrong, err)
		}
	}
	const delay = 50 * time.Millisecond
	before := time.Now()
	_, err := client.Publish(ctx, "queue/billing", millrace.Message{Delay: delay})
	check(test, err)
	after := time.Now()
	for order, err := range client.Consume(ctx, "queue/billing", millrace.Limit(1)) {
		check(test, err)
		if start := order.DeliverAt.Add(-delay); start.Before(before) || start.After(after) {
			test.Errorf("published from %v to %v, and due at %v", before, after, order.DeliverAt)
		}
		order.Accept()
	}
	check(test, ctx.Err())
}

func TestADelayedMessageIsCancelledOnce(test *testing.T) {
	ctx, client, _ := connect(test)
	var receipts [2]millrace.Receipt
	for place := range receipts {
		var err error
		receipts[place], err = client.Publish(ctx, "queue/billing", millrace.Message{Delay: time.Hour})
		check(test, err)
	}
	if _, err := client.Cancel(ctx, "topic/orders", receipts[0]); !errors.Is(err, errInvalid) {
		test.Errorf("a topic: %v", err)
	}
	ofTopic, err := client.Publish(ctx, "topic/orders", millrace.Message{Delay: time.Hour})
	check(test, err)
	ofTopic.Partition = 0 // as in the receipt of a queue
	for _, wrong := range []millrace.Receipt{{}, {Partition: 1, Synced: true}, ofTopic} {
		if _, err := client.Cancel(ctx, "queue/billing", wrong); !errors.Is(err, errInvalid) {
			test.Errorf("%+v: %v", wrong, err)
		}
	}
	var removed []bool
	for _, receipt := range []millrace.Receipt{receipts[1], receipts[1], receipts[0]} {
		isRemoved, err := client.Cancel(ctx, "queue/billing", receipt)
		check(test, err)
		removed = append(removed, isRemoved)
	}
	if !slices.Equal(removed, []bool{true, false, true}) {
		test.Error(removed)
	}
}

func TestOnlyTheLastAttemptSaysSo(test *testing.T) {
	ctx, client, _ := connect(test)
	publish(test, client, "queue/billing", "5 EUR")
	for order, err := range client.Consume(ctx, "queue/billing") {
		check(test, err)
		if order.LastAttempt != (order.Attempts == 2) {
			test.Fatalf("after %d of 3 failures: %v", order.Attempts, order.LastAttempt)
		}
		order.Retry(0, "declined")
		if order.LastAttempt {
			return
		}
	}
	test.Fatal("no attempt was the last one")
}
