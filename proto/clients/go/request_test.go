package millrace_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	millrace "millrace.dev/client"
)

func convert(ctx context.Context, request *millrace.Delivery) error {
	if request.TTL == 0 {
		return millrace.Reject("a worker could get it when nobody waits any more")
	}
	return request.Reply(ctx, millrace.Message{Payload: append(request.Payload, " 1.08"...), Type: "Rate"})
}

func reasonOf(err error) string {
	if refusal, ok := errors.AsType[*millrace.Error](err); ok {
		return refusal.Reason
	}
	return fmt.Sprint(err)
}

func TestEachRequestGetsItsOwnAnswer(test *testing.T) {
	ctx, client, _ := connect(test)
	working, stop := context.WithCancel(ctx)
	var tasks sync.WaitGroup
	tasks.Go(func() {
		if err := client.Work(working, "queue/billing", convert, millrace.Concurrency(10)); err != nil {
			test.Error(err)
		}
	})
	var requests sync.WaitGroup
	for number := range 50 {
		requests.Go(func() {
			question := millrace.Message{Payload: []byte(fmt.Sprint(number))}
			answer, err := client.Request(ctx, "queue/billing", question)
			if err != nil {
				test.Error(err)
			} else if string(answer.Payload) != fmt.Sprintf("%d 1.08", number) || answer.Type != "Rate" {
				test.Errorf("%d: %+v", number, answer)
			}
		})
	}
	requests.Wait()
	stop()
	tasks.Wait()
}

func TestARequestWithoutAnAnswerEndsInTime(test *testing.T) {
	ctx, client, _ := connect(test)
	short, cancel := context.WithTimeout(ctx, 500*time.Millisecond)
	defer cancel()
	if _, err := client.Request(short, "queue/billing", millrace.Message{}); reasonOf(err) != millrace.NoAnswer {
		test.Error(err)
	}
	if _, err := client.Request(ctx, "queue/nowhere", millrace.Message{}); reasonOf(err) != "NO_SUCH_QUEUE" {
		test.Error(err)
	}
}

func TestARequestFailsClearlyWhenTheBrokerHasLostItsAddress(test *testing.T) {
	ctx, client, broker := connect(test)
	ask := func(payload string) <-chan error {
		asked := make(chan error, 1)
		go func() {
			answer, err := client.Request(ctx, "queue/billing", millrace.Message{Payload: []byte(payload)})
			if err == nil && string(answer.Payload) != payload+" 1.08" {
				err = fmt.Errorf("%+v", answer)
			}
			asked <- err
		}()
		return asked
	}
	lost := ask("EUR")
	for request, err := range client.Consume(ctx, "queue/billing", millrace.Limit(1)) {
		check(test, err)
		broker.kill()
		broker.start()
		if err := <-lost; reasonOf(err) != millrace.NoAnswer {
			test.Error(err)
		}
		// Nobody waits any more. That is no failure of the worker.
		check(test, convert(ctx, request))
		request.Accept()
	}
	asked := ask("GBP")
	for request, err := range client.Consume(ctx, "queue/billing", millrace.Limit(1)) {
		check(test, err)
		check(test, convert(ctx, request))
		request.Accept()
	}
	check(test, <-asked)
}
