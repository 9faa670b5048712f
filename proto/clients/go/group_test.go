package millrace_test

import (
	"context"
	"errors"
	"log/slog"
	"testing"

	millrace "millrace.dev/client"
)

func TestAGroupSkipsNeitherFailedNorInterruptedMessages(test *testing.T) {
	ctx, _, broker := connect(test)
	client, err := millrace.Dial(broker.url(), millrace.Logger(slog.New(slog.DiscardHandler)))
	check(test, err)
	defer client.Close()
	orders := client.PartitionPublisher("topic/orders", 0)
	for range 2 {
		check(test, orders.Send(ctx, millrace.Message{}))
	}
	check(test, orders.Flush(ctx))

	failing := func(_ context.Context, event *millrace.Event) error {
		if event.Offset == 1 {
			panic("no")
		}
		return nil
	}
	err = client.ReadGroup(ctx, "topic/orders", "billing", failing, millrace.AttemptsMax(2))
	var failure *millrace.Error
	if !errors.As(err, &failure) || failure.Reason != millrace.HandlerFailed || failure.Metadata["offset"] != "1" {
		test.Fatal(err)
	}

	for range 2 {
		reading, stop := context.WithCancel(ctx)
		defer stop()
		begun := make(chan uint64, 1)
		hanging := func(ctx context.Context, event *millrace.Event) error {
			begun <- event.Offset
			stop()
			<-ctx.Done()
			return nil
		}
		check(test, client.ReadGroup(reading, "topic/orders", "billing", hanging, millrace.Grace(0)))
		if len(begun) == 0 || <-begun != 1 {
			test.Error("the member did not begin with the second message")
		}
	}
}
