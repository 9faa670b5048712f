package millrace_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	millrace "millrace.dev/client"
)

// startBusyWorker starts a worker whose handler never finishes a message with the payload "long". It returns the number
// of messages that the handler has begun.
func startBusyWorker(
	ctx context.Context, test *testing.T, client *millrace.Client, options ...millrace.WorkOption,
) *atomic.Int32 {
	var begun atomic.Int32
	startWorker(ctx, test, client, func(ctx context.Context, order *millrace.Delivery) error {
		if begun.Add(1); string(order.Payload) == "long" {
			<-ctx.Done()
		}
		return nil
	}, options...)
	return &begun
}

func await(ctx context.Context, test *testing.T, count *atomic.Int32, least int32) {
	test.Helper()
	for ; count.Load() < least; time.Sleep(5 * time.Millisecond) {
		if ctx.Err() != nil {
			test.Fatalf("%d messages instead of %d", count.Load(), least)
		}
	}
}

// The leases of the queue last for ten minutes, so no message returns by its lease.
func TestABusyWorkerLeavesLongJobsToOthers(test *testing.T) {
	ctx, client, _ := connect(test)
	publish(test, client, "queue/billing", "long", "long", "long")
	for range 3 {
		await(ctx, test, startBusyWorker(ctx, test, client), 1)
	}
}

func TestAWorkerWhoseJobsTurnLongReturnsItsBuffer(test *testing.T) {
	ctx, client, broker := connect(test)
	// Without reports of the cluster, the worker has to ask for the feature level.
	forwarded, err := millrace.Dial(broker.url(), millrace.NoDirect())
	check(test, err)
	test.Cleanup(func() { check(test, forwarded.Close()) })
	orders := client.Publisher("queue/billing")
	for range 200 {
		check(test, orders.Send(ctx, millrace.Message{}))
	}
	check(test, orders.Flush(ctx))
	begun := startBusyWorker(ctx, test, forwarded)
	await(ctx, test, begun, 200)
	publish(test, client, "queue/billing", "long", "long", "long", "long")
	await(ctx, test, begun, 201)
	for order, err := range client.Consume(ctx, "queue/billing", millrace.Limit(3)) {
		check(test, err)
		if order.Attempts != 0 {
			test.Errorf("%d failures", order.Attempts)
		}
	}
}

func TestAWorkerKeepsAsManyMessagesAsItsPrefetchSays(test *testing.T) {
	ctx, client, _ := connect(test)
	publish(test, client, "queue/billing", "long", "long", "long", "long")
	await(ctx, test, startBusyWorker(ctx, test, client, millrace.WorkPrefetch(2)), 1)
	for order, err := range client.Consume(ctx, "queue/billing", millrace.Limit(1)) {
		check(test, err)
		if order.Offset != 3 {
			test.Errorf("the worker has left offset %d", order.Offset)
		}
	}
}

func TestASelectorChoosesTheMessagesOfAConsumer(test *testing.T) {
	ctx, client, _ := connect(test)
	for _, region := range []string{"us", "eu", "asia"} {
		_, err := client.Publish(ctx, "queue/billing", millrace.Message{Headers: []millrace.Header{{"region", region}}})
		check(test, err)
	}
	for order, err := range client.Consume(ctx, "queue/billing", millrace.Selector("region = 'asia'"), millrace.Limit(1)) {
		check(test, err)
		if order.Offset != 2 {
			test.Errorf("the consumer got offset %d", order.Offset)
		}
	}
	first := make(chan uint64, 3)
	startWorker(ctx, test, client, func(_ context.Context, order *millrace.Delivery) error {
		first <- order.Offset
		return nil
	}, millrace.WorkSelector("region = 'eu'"))
	if offset := <-first; offset != 1 {
		test.Errorf("the worker got offset %d", offset)
	}
}
