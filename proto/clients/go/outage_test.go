package millrace_test

import (
	"context"
	"errors"
	"fmt"
	"syscall"
	"testing"
	"time"

	millrace "millrace.dev/client"
)

func TestFlushNamesEachRefusedMessage(test *testing.T) {
	ctx, client, _ := connect(test)
	orders := client.Publisher("queue/nowhere")
	for number := range 1500 {
		check(test, orders.Send(ctx, millrace.Message{Payload: fmt.Append(nil, number), DedupID: "id"}))
	}
	var failed *millrace.FlushError
	err := orders.Flush(ctx)
	if !errors.As(err, &failed) || !errors.Is(err, millrace.ErrNoSuchQueue) || len(failed.Refused) != 1500 {
		test.Fatal(err)
	}
	for number, refusal := range failed.Refused {
		message := refusal.Message
		if refusal.Index != uint64(number) || string(message.Payload) != fmt.Sprint(number) || message.DedupID != "id" {
			test.Fatalf("%d: %+v", number, refusal)
		}
	}

	for range 20 {
		check(test, orders.Send(ctx, millrace.Message{Payload: make([]byte, 1<<20)}))
	}
	if !errors.As(orders.Flush(ctx), &failed) || failed.Count != 20 || failed.Refused[0].Index != 1500 ||
		failed.Refused[15].Message == nil || failed.Refused[16].Message != nil {
		test.Error(failed)
	}
}

func TestAPublishThatWasGivenUpIsNotSentLater(test *testing.T) {
	ctx, client, broker := connect(test)
	broker.kill()
	short, cancel := context.WithTimeout(ctx, 100*time.Millisecond)
	defer cancel()
	if _, err := client.Publish(short, "queue/billing", millrace.Message{}); !errors.Is(err, context.DeadlineExceeded) {
		test.Fatal(err)
	}
	broker.start()
	if receipt, err := client.Publish(ctx, "queue/billing", millrace.Message{}); err != nil || receipt.Offset != 0 {
		test.Errorf("%+v, %v", receipt, err)
	}
}

func TestAWorkerSkipsOnlyLateRequestsWhateverTheClockOfTheirCaller(test *testing.T) {
	ctx, client, _ := connect(test)
	var headers []millrace.Header
	for _, skew := range []time.Duration{-2 * time.Hour, 2 * time.Hour} {
		// The second request of each caller was stored only after its deadline.
		for _, left := range []time.Duration{time.Hour, -time.Minute, time.Hour} {
			headers = []millrace.Header{{"millrace-deadline", time.Now().Add(skew + left).UnixMilli()}}
			request := millrace.Message{ReplyTo: fmt.Sprint("queue/", skew), TTL: time.Hour, Headers: headers}
			_, err := client.Publish(ctx, "queue/billing", request)
			check(test, err)
		}
	}
	handled := make(chan *millrace.Delivery, 7)
	startWorker(ctx, test, client, func(ctx context.Context, request *millrace.Delivery) error {
		if handled <- request; request.Offset < 6 {
			return nil
		}
		return request.Reply(ctx, millrace.Message{})
	})
	_, err := client.Request(ctx, "queue/billing", millrace.Message{Headers: headers})
	check(test, err)
	for _, offset := range []uint64{0, 2, 3, 5} {
		if got := (<-handled).Offset; got != offset {
			test.Fatalf("offset %d instead of %d", got, offset)
		}
	}
	request := <-handled
	end, _ := ctx.Deadline()
	millis, _ := request.Header("millrace-deadline").(int64)
	if len(request.Headers) != 1 || time.UnixMilli(millis).Sub(end).Abs() > 10*time.Second {
		test.Errorf("the request had the headers %v", request.Headers)
	}
}

// The two brokers are no cluster, so only the second one's worker can answer once the client has moved.
func TestRequestsLeaveAFrozenServerBeforeItsKeepaliveEnds(test *testing.T) {
	ctx, _, frozen := connect(test)
	_, second, alive := connect(test)
	startWorker(ctx, test, second, convert)
	client, err := millrace.Dial(frozen.url()+","+alive.url(), millrace.NoDirect())
	check(test, err)
	defer client.Close()
	ask := func() error {
		short, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		_, err := client.Request(short, "queue/billing", millrace.Message{})
		return err
	}
	publish(test, client, "queue/billing", "opens the stream")
	_ = ask()
	check(test, frozen.process.Process.Signal(syscall.SIGSTOP))
	defer frozen.kill()
	for begun := time.Now(); ask() != nil; {
		if time.Since(begun) > 12*time.Second {
			test.Fatal("requests wait for the keepalive, which takes 15 s")
		}
	}
}

func TestTheProgramHearsOfAnOutageAndItsEnd(test *testing.T) {
	ctx, _, broker := connect(test)
	changes := make(chan bool, 10)
	client, err := millrace.Dial(broker.url(), millrace.OnConnection(func(isConnected bool) { changes <- isConnected }))
	check(test, err)
	defer client.Close()
	expect := func(wanted bool) {
		test.Helper()
		select {
		case got := <-changes:
			if got != wanted {
				test.Fatalf("connected: %v", got)
			}
		case <-ctx.Done():
			test.Fatalf("not told: %v", wanted)
		}
	}
	publish(test, client, "queue/billing", "5 EUR")
	expect(true)
	broker.kill()
	expect(false)
	broker.start()
	expect(true)
}
