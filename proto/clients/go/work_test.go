package millrace_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	millrace "millrace.dev/client"
)

// startBatches runs a worker until the result is called, or the test ends.
func startBatches(
	ctx context.Context, test *testing.T, client *millrace.Client, handler millrace.BatchHandler,
	options ...millrace.WorkOption,
) (stop func()) {
	working, cancel := context.WithCancel(ctx)
	ended := make(chan error, 1)
	go func() {
		ended <- client.WorkBatches(working, "queue/billing", handler, options...)
		close(ended)
	}()
	stop = func() {
		cancel()
		check(test, <-ended)
	}
	test.Cleanup(stop)
	return stop
}

func TestBatchesAreFullOrDueAndAHandlerMaySettleSingleMessages(test *testing.T) {
	ctx, client, _ := connect(test)
	publish(test, client, "queue/billing", slices.Repeat([]string{"a"}, 25)...)
	sizes := make(chan int, 25)
	stop := startBatches(ctx, test, client, func(_ context.Context, batch []*millrace.Delivery) error {
		batch[0].Reject("the first")
		sizes <- len(batch)
		clear(batch)
		return nil
	}, millrace.BatchSize(10), millrace.BatchWait(2*time.Second))
	if got := []int{<-sizes, <-sizes, <-sizes}; !slices.Equal(got, []int{10, 10, 5}) {
		test.Errorf("batches of %v", got)
	}
	stop()
	for dead, err := range client.Consume(ctx, "queue/billing/dead", millrace.Limit(3)) {
		check(test, err)
		if dead.Death.Note != "the first" {
			test.Errorf("%+v", dead.Death)
		}
	}
	for order, err := range client.Consume(ctx, "queue/billing", millrace.Wait(200*time.Millisecond)) {
		test.Errorf("%v is left: %v", order, err)
	}
}

func TestABatchThatLeavesItsWorkUndoneHasFailedForEachMessage(test *testing.T) {
	ctx, client, _ := connect(test)
	for name, ending := range undone(client) {
		publish(test, client, "queue/billing", name, name)
		stop := startBatches(ctx, test, client, func(ctx context.Context, batch []*millrace.Delivery) error {
			return ending(ctx, func(commit *millrace.Commit) { commit.Accept(batch[0]).Accept(batch[1]) })
		}, millrace.BatchSize(2), millrace.BatchWait(time.Minute))
		_, note, _ := strings.Cut(name, ": ")
		for dead, err := range client.Consume(ctx, "queue/billing/dead", millrace.Limit(2)) {
			check(test, err)
			if dead.Accept(); dead.Death.Attempts != 3 || !strings.Contains(dead.Death.Note, note) {
				test.Errorf("%s: %+v", name, dead.Death)
			}
		}
		stop()
	}
}

func TestAFullTargetOfOneCommitIsNoFailureForTheRestOfItsBatch(test *testing.T) {
	ctx, client, _ := connect(test)
	publish(test, client, "queue/invoices", "fills it")
	publish(test, client, "queue/billing", "a", "b")
	failures := make(chan uint32, 100)
	startBatches(ctx, test, client, func(ctx context.Context, batch []*millrace.Delivery) error {
		failures <- batch[0].Attempts + batch[1].Attempts
		_, err := client.Commit().Accept(batch[0]).Publish("queue/invoices", millrace.Message{}).Send(ctx)
		return err
	}, millrace.BatchSize(2), millrace.BatchWait(time.Minute))
	if count := <-failures + <-failures; count != 0 {
		test.Errorf("%d failures", count)
	}
}

func TestABatchThatHasNotBegunOrOutlastsTheGraceReturnsWithoutAFailure(test *testing.T) {
	ctx, client, _ := connect(test)
	publish(test, client, "queue/billing", "a", "b", "c")
	stop := startBatches(ctx, test, client, func(ctx context.Context, _ []*millrace.Delivery) error {
		<-ctx.Done()
		return errors.New("interrupted")
	}, millrace.BatchSize(2), millrace.BatchWait(time.Minute), millrace.Concurrency(2), millrace.Grace(0))
	for ; client.Health().InHand < 3; time.Sleep(5 * time.Millisecond) {
		check(test, ctx.Err())
	}
	stop()
	for order, err := range client.Consume(ctx, "queue/billing", millrace.Limit(3)) {
		check(test, err)
		if order.Attempts != 0 {
			test.Errorf("%d failures", order.Attempts)
		}
	}
}

func TestOptionsThatDoNotFitBatchesAreRefused(test *testing.T) {
	ctx, client, _ := connect(test)
	for _, err := range []error{
		client.Work(ctx, "queue/billing", nil, millrace.BatchSize(2)),
		client.WorkBatches(ctx, "queue/billing", nil, millrace.BatchSize(0)),
		client.WorkBatches(ctx, "queue/billing", nil, millrace.OrderByKey()),
	} {
		if err == nil {
			test.Error("an option was ignored")
		}
	}
}
