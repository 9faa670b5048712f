package millrace_test

import (
	"context"
	"errors"
	"runtime"
	"strings"
	"testing"
	"time"

	millrace "millrace.dev/client"
)

// undone has ways to end a handler whose work is not done, by the note that each one leaves.
func undone(client *millrace.Client) map[string]func(context.Context, func(*millrace.Commit)) error {
	return map[string]func(context.Context, func(*millrace.Commit)) error{
		"goexit: without returning": func(context.Context, func(*millrace.Commit)) error {
			runtime.Goexit()
			return nil
		},
		"unsent: commit has not succeeded": func(_ context.Context, take func(*millrace.Commit)) error {
			take(client.Commit())
			return nil
		},
		"refused: commit has not succeeded": func(ctx context.Context, take func(*millrace.Commit)) error {
			commit := client.Commit().Publish("queue/nowhere", millrace.Message{})
			take(commit)
			_, _ = commit.Send(ctx)
			return nil
		},
		"typed nil: nil pointer": func(context.Context, func(*millrace.Commit)) error {
			return (*millrace.Error)(nil)
		},
		"foreign context: context canceled": func(context.Context, func(*millrace.Commit)) error {
			return context.Canceled
		},
	}
}

// startWorker runs a worker until the test ends.
func startWorker(
	ctx context.Context, test *testing.T, client *millrace.Client, handler millrace.Handler,
	options ...millrace.WorkOption,
) {
	working, stop := context.WithCancel(ctx)
	ended := make(chan error)
	go func() { ended <- client.Work(working, "queue/billing", handler, append(options, millrace.Grace(0))...) }()
	test.Cleanup(func() {
		stop()
		check(test, <-ended)
	})
}

func TestAHandlerThatLeavesItsWorkUndoneHasFailed(test *testing.T) {
	ctx, client, _ := connect(test)
	endings := undone(client)
	for name := range endings {
		publish(test, client, "queue/billing", name)
	}
	startWorker(ctx, test, client, func(ctx context.Context, order *millrace.Delivery) error {
		return endings[string(order.Payload)](ctx, func(commit *millrace.Commit) { commit.Accept(order) })
	})
	for dead, err := range client.Consume(ctx, "queue/billing/dead", millrace.Limit(len(endings))) {
		check(test, err)
		_, note, _ := strings.Cut(string(dead.Payload), ": ")
		if dead.Death.Attempts != 3 || !strings.Contains(dead.Death.Note, note) {
			test.Errorf("%s: %+v", dead.Payload, dead.Death)
		}
	}
}

func TestAGroupDoesNotMovePastWorkThatIsUndone(test *testing.T) {
	ctx, client, _ := connect(test)
	publish(test, client, "topic/orders", "5 EUR")
	for name, ending := range undone(client) {
		handler := func(ctx context.Context, event *millrace.Event) error {
			return ending(ctx, func(commit *millrace.Commit) { commit.Advance(event) })
		}
		err := client.ReadGroup(ctx, "topic/orders", "billing", handler, millrace.AttemptsMax(2))
		_, note, _ := strings.Cut(name, ": ")
		if !errors.Is(err, millrace.ErrHandlerFailed) || !strings.Contains(err.Error(), note) {
			test.Fatalf("%s: %v", name, err)
		}
	}
}

func TestAnInterruptedHandlerThatReturnsNilAcceptsNothing(test *testing.T) {
	ctx, client, _ := connect(test)
	publish(test, client, "queue/billing", "5 EUR")
	working, stop := context.WithCancel(ctx)
	check(test, client.Work(working, "queue/billing", func(ctx context.Context, _ *millrace.Delivery) error {
		stop()
		<-ctx.Done()
		return nil
	}, millrace.Grace(time.Millisecond)))
	for order, err := range client.Consume(ctx, "queue/billing", millrace.Limit(1)) {
		check(test, err)
		if order.Attempts != 0 {
			test.Errorf("%d failures", order.Attempts)
		}
	}
}
