package millrace_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	millrace "millrace.dev/client"
)

func connect(test *testing.T) (context.Context, *millrace.Client, *broker) {
	test.Helper()
	broker := startBroker(test)
	client, err := millrace.Dial(broker.url())
	check(test, err)
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	test.Cleanup(func() {
		check(test, client.Close())
		cancel()
	})
	return ctx, client, broker
}

func check(test *testing.T, err error) {
	test.Helper()
	if err != nil {
		test.Fatal(err)
	}
}

func publish(test *testing.T, client *millrace.Client, address string, payloads ...string) {
	test.Helper()
	for _, payload := range payloads {
		_, err := client.Publish(context.Background(), address, millrace.Message{Payload: []byte(payload)})
		check(test, err)
	}
}

func checkEmpty(ctx context.Context, test *testing.T, client *millrace.Client, address string) {
	test.Helper()
	for left, err := range client.Consume(ctx, address, millrace.Wait(300*time.Millisecond)) {
		check(test, err)
		test.Errorf("%s has %q at offset %d, after %d failures", address, left.Payload, left.Offset, left.Attempts)
	}
}

func TestWrongAddressesAndServersAreNamed(test *testing.T) {
	for _, server := range []string{"main:7070", "ftp://main", "http://"} {
		if _, err := millrace.Dial(server); err == nil {
			test.Errorf("%q is taken", server)
		}
	}
	client, err := millrace.Dial("http://127.0.0.1:1")
	check(test, err)
	for _, address := range []string{"billing", "queue/", "queues/x", "topic/a/b/c"} {
		if _, err := client.Publish(context.Background(), address, millrace.Message{}); err == nil {
			test.Errorf("%q is taken", address)
		}
	}
	check(test, client.Close())
}

func TestAMessageComesAsItWasSent(test *testing.T) {
	ctx, client, _ := connect(test)
	moment := time.Date(2026, 1, 31, 9, 30, 0, 5, time.UTC)
	sent := millrace.Message{
		Payload: []byte("5 EUR"), Key: "c7", Subject: "order.eu", ID: "5", ContentType: "text/plain",
		Headers: []millrace.Header{{"a", "text"}, {"b", int64(-5)}, {"c", 0.5}, {"d", true}, {"a", moment}},
	}
	receipt, err := client.Publish(ctx, "queue/billing", sent)
	check(test, err)
	if receipt.Offset != 0 || !receipt.Synced || receipt.Duplicate {
		test.Errorf("%+v", receipt)
	}
	for order, err := range client.Consume(ctx, "queue/billing", millrace.Limit(1)) {
		check(test, err)
		if got, want := fmt.Sprintf("%+v", order.Message), fmt.Sprintf("%+v", sent); got != want {
			test.Errorf("%q instead of %q", got, want)
		}
		order.Accept()
	}
	checkEmpty(ctx, test, client, "queue/billing")
}

func TestAMessageCanSayMoreThanItsPayload(test *testing.T) {
	ctx, client, _ := connect(test)
	sent := millrace.Message{
		NoPayload: true, Key: "\xff", Type: "OrderPlaced", ContentEncoding: "gzip", AppID: "shop", UserID: "u",
		Priority: 200, TTL: time.Hour + time.Nanosecond, ProducedAt: time.Date(2026, 1, 31, 9, 30, 0, 5, time.UTC),
		Headers: []millrace.Header{
			{"a", nil}, {"b", []any{int64(1), nil, []any{"deep"}}}, {"c", []millrace.Header{{"z", true}, {"a", 0.5}}},
		},
	}
	_, err := client.Publish(ctx, "queue/billing", sent)
	check(test, err)
	for order, err := range client.Consume(ctx, "queue/billing", millrace.Limit(1)) {
		check(test, err)
		if got, want := fmt.Sprintf("%+v", order.Message), fmt.Sprintf("%+v", sent); got != want {
			test.Errorf("%q instead of %q", got, want)
		}
		order.Accept()
	}
	publisher := client.PartitionPublisher("topic/orders", 2)
	for number := range 20 {
		check(test, publisher.Send(ctx, millrace.Message{Key: fmt.Sprint(number)}))
	}
	check(test, publisher.Flush(ctx))
	next := 0
	for event, err := range client.Read(ctx, "topic/orders", millrace.Earliest(), millrace.ToEnd()) {
		check(test, err)
		if event.Partition != 2 || event.Key != fmt.Sprint(next) {
			test.Errorf("%+v", event)
		}
		next++
	}
	if next != 20 {
		test.Errorf("%d messages", next)
	}
}

func TestASlowHandlerAndThoseThatWaitBehindItLoseNoLease(test *testing.T) {
	ctx, client, _ := connect(test)
	publish(test, client, "queue/brief", "0", "1", "2", "3")
	working, stop := context.WithCancel(ctx)
	seen := map[string]uint32{}
	err := client.Work(working, "queue/brief", func(_ context.Context, order *millrace.Delivery) error {
		if len(seen) == 0 {
			time.Sleep(6500 * time.Millisecond) // more than three leases
		}
		seen[string(order.Payload)] = order.Attempts
		if len(seen) == 4 {
			stop()
		}
		return nil
	})
	check(test, err)
	if want := map[string]uint32{"0": 0, "1": 0, "2": 0, "3": 0}; !maps.Equal(seen, want) {
		test.Error(seen)
	}
	checkEmpty(ctx, test, client, "queue/brief/dead")
}

func TestWhatAHandlerReturnsDecides(test *testing.T) {
	ctx, client, _ := connect(test)
	publish(test, client, "queue/billing", "bad", "worse", "panic", "late")
	working, stop := context.WithCancel(ctx)
	attempts, total := map[string]int{}, 0
	err := client.Work(working, "queue/billing", func(_ context.Context, order *millrace.Delivery) error {
		attempts[string(order.Payload)]++
		if total++; total == 9 {
			stop()
		}
		switch string(order.Payload) {
		case "bad":
			return fmt.Errorf("order 7: %w", millrace.Reject("no such customer"))
		case "worse":
			return errors.New("out of paper")
		case "panic":
			panic("at the disco")
		}
		if order.Attempts == 0 {
			return millrace.RetryAfter(50*time.Millisecond, "busy")
		}
		return nil
	})
	check(test, err)
	if want := map[string]int{"bad": 1, "worse": 3, "panic": 3, "late": 2}; !maps.Equal(attempts, want) {
		test.Error(attempts)
	}
	letters := map[string]string{}
	for letter, err := range client.Consume(ctx, "queue/billing/dead", millrace.Limit(3)) {
		check(test, err)
		letters[string(letter.Payload)] = letter.Death.Reason + ": " + letter.Death.Note
		letter.Accept()
	}
	want := map[string]string{
		"bad": "REJECTED: no such customer", "worse": "MAX_DELIVERIES: out of paper",
		"panic": "MAX_DELIVERIES: panic: at the disco",
	}
	if !maps.Equal(letters, want) {
		test.Error(letters)
	}
}

func TestAKilledBrokerLosesAndDoublesNothing(test *testing.T) {
	ctx, client, broker := connect(test)
	publish(test, client, "queue/billing", "held")
	publisher := client.Publisher("queue/billing")
	var held *millrace.Delivery
	seen := map[string]int{}
	for order, err := range client.Consume(ctx, "queue/billing", millrace.Limit(3001)) {
		check(test, err)
		if held != nil {
			seen[string(order.Payload)]++
			order.Accept()
			continue
		}
		held = order
		for number := range 3000 {
			check(test, publisher.Send(ctx, millrace.Message{Payload: fmt.Append(nil, number)}))
			if number == 1500 {
				broker.kill()
				broker.start()
			}
		}
		check(test, publisher.Flush(ctx))
		// The lease and the session still exist after the restart.
		held.Accept()
	}
	if len(seen) != 3000 || seen["held"] != 0 {
		test.Errorf("%d different messages, and the held one came again %d times", len(seen), seen["held"])
	}
	checkEmpty(ctx, test, client, "queue/billing")
}

func TestMessagesOfAKeyKeepTheirOrderWithManyHandlers(test *testing.T) {
	ctx, client, _ := connect(test)
	publisher := client.Publisher("queue/billing")
	for number := range 200 {
		key := fmt.Sprint("customer-", number%5)
		check(test, publisher.Send(ctx, millrace.Message{Payload: []byte{byte(number)}, Key: key}))
	}
	check(test, publisher.Flush(ctx))
	working, stop := context.WithCancel(ctx)
	var mu sync.Mutex
	seen, total := map[string][]byte{}, 0
	err := client.Work(working, "queue/billing", func(_ context.Context, order *millrace.Delivery) error {
		time.Sleep(time.Duration(order.Payload[0]%3) * time.Millisecond)
		mu.Lock()
		defer mu.Unlock()
		seen[order.Key] = append(seen[order.Key], order.Payload[0])
		if total++; total == 200 {
			stop()
		}
		return nil
	}, millrace.Concurrency(8), millrace.OrderByKey())
	check(test, err)
	for key, numbers := range seen {
		if !slices.IsSorted(numbers) || len(numbers) != 40 {
			test.Errorf("%s: %v", key, numbers)
		}
	}
}

func TestABusyKeyLeavesMostMessagesToOtherWorkers(test *testing.T) {
	ctx, client, _ := connect(test)
	publisher := client.Publisher("queue/brief")
	for range 200 {
		check(test, publisher.Send(ctx, millrace.Message{Key: "customer-7"}))
	}
	check(test, publisher.Flush(ctx))
	working, stop := context.WithCancel(ctx)
	var total atomic.Int32
	begun, wait := make(chan struct{}), make(chan struct{})
	release := sync.OnceFunc(func() { close(wait) })
	worker := func(begun chan<- struct{}) int {
		count := 0
		check(test, client.Work(working, "queue/brief", func(context.Context, *millrace.Delivery) error {
			if count++; count == 1 && begun != nil {
				close(begun)
				<-wait
			}
			switch total.Add(1) {
			case 150: // all of them by the idle worker
				release()
			case 200:
				stop()
			}
			return nil
		}, millrace.Concurrency(2), millrace.OrderByKey()))
		return count
	}
	busy := make(chan int)
	go func() { busy <- worker(begun) }()
	<-begun
	time.Sleep(300 * time.Millisecond) // enough for the busy worker to take all messages
	time.AfterFunc(20*time.Second, release)
	idle := worker(nil)
	if slow := <-busy; idle < 150 {
		test.Errorf("the idle worker had %d messages, the busy one %d", idle, slow)
	}
}

func TestWhatAStoppedWorkerLeftIsThereAtOnce(test *testing.T) {
	ctx, client, _ := connect(test)
	publish(test, client, "queue/billing", "0", "1", "2", "3", "4")
	working, stop := context.WithCancel(ctx)
	err := client.Work(working, "queue/billing", func(ctx context.Context, _ *millrace.Delivery) error {
		stop()
		<-ctx.Done()
		return ctx.Err()
	}, millrace.Grace(100*time.Millisecond))
	check(test, err)
	left := 0
	for order, err := range client.Consume(ctx, "queue/billing", millrace.Limit(5)) {
		check(test, err)
		if order.Attempts != 0 {
			test.Errorf("%s failed", order.Payload)
		}
		left++
	}
	if left != 5 {
		test.Errorf("%d messages", left)
	}
}

func TestATopicIsReadFromAnywhereToItsEnd(test *testing.T) {
	ctx, client, _ := connect(test)
	read := func(from millrace.Position, options ...millrace.ReadOption) []string {
		payloads := []string{}
		for event, err := range client.Read(ctx, "topic/orders", from, append(options, millrace.ToEnd())...) {
			check(test, err)
			payloads = append(payloads, string(event.Payload))
		}
		return payloads
	}
	if got := read(millrace.Earliest()); len(got) != 0 {
		test.Error(got)
	}
	publisher := client.Publisher("topic/orders")
	for number := range 50 {
		check(test, publisher.Send(ctx, millrace.Message{Payload: fmt.Append(nil, number), Key: "one"}))
	}
	check(test, publisher.Flush(ctx))
	if got := read(millrace.Earliest()); len(got) != 50 || got[49] != "49" {
		test.Error(got)
	}
	receipt, err := client.Publish(ctx, "topic/orders", millrace.Message{Payload: []byte("last"), Key: "one"})
	check(test, err)
	if got := read(millrace.Offset(48), millrace.Partition(receipt.Partition)); !slices.Equal(got, []string{"48", "49", "last"}) {
		test.Error(got)
	}
	for event, err := range client.Read(ctx, "topic/orders", millrace.Earliest()) {
		check(test, err)
		if string(event.Payload) == "last" {
			break // a loop that waits for new messages can be left at any time
		}
	}
}

func TestAPublisherNamesWhatWasRefused(test *testing.T) {
	ctx, client, _ := connect(test)
	publisher := client.Publisher("queue/billing")
	check(test, publisher.Send(ctx, millrace.Message{Payload: []byte("fine")}))
	check(test, publisher.Send(ctx, millrace.Message{Payload: make([]byte, 2_000_000)}))
	err := publisher.Flush(ctx)
	var refusal *millrace.Error
	if !errors.As(err, &refusal) || refusal.Reason != "MESSAGE_TOO_LARGE" || refusal.Applied != millrace.NotApplied {
		test.Errorf("%v", err)
	}
	check(test, publisher.Flush(ctx))
	_, err = client.Publish(ctx, "queue/nowhere", millrace.Message{})
	if !errors.As(err, &refusal) || refusal.Reason != "NO_SUCH_QUEUE" {
		test.Errorf("%v", err)
	}
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}
