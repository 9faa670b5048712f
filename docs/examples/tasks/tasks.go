// The ten tasks of docs/guides/client-tasks.md, which shows the parts between `task` and `end`.
package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log"
	"net"
	"net/http"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	millrace "millrace.dev/client"
)

var probe = net.JoinHostPort(cmp.Or(os.Getenv("PROBE_HOST"), "127.0.0.1"), cmp.Or(os.Getenv("PROBE_PORT"), "8080"))

func main() {
	if err := run(context.Background()); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context) error {
	// task: Connect
	client, err := millrace.Dial("")
	if err != nil {
		return err
	}
	defer client.Close()
	// end
	for _, tasks := range []func(context.Context, *millrace.Client) error{publish, receive, ask, serve} {
		if err := tasks(ctx, client); err != nil {
			return err
		}
	}
	return nil
}

func publish(ctx context.Context, client *millrace.Client) error {
	// task: Publish a message
	receipt, err := client.Publish(ctx, "queue/billing", millrace.Message{Payload: []byte("5 EUR"), Key: "customer-7"})
	if err != nil {
		return err
	}
	fmt.Println("stored at", receipt.Offset)
	// end

	// task: Publish many
	orders := client.Publisher("topic/orders")
	for _, line := range []string{"7 EUR", "9 XYZ"} {
		if err := orders.Send(ctx, millrace.Message{Payload: []byte(line), Subject: "order.eu.created"}); err != nil {
			return err
		}
	}
	if err := orders.Flush(ctx); err != nil {
		return err
	}
	// end

	// task: Handle an error
	_, err = client.Publish(ctx, "queue/missing", millrace.Message{Payload: []byte("5 EUR")})
	if refusal, ok := errors.AsType[*millrace.Error](err); ok {
		fmt.Println("refused:", refusal.Reason)
	}
	// end
	return nil
}

func receive(ctx context.Context, client *millrace.Client) error {
	// task: Take messages one by one
	for order, err := range client.Consume(ctx, "queue/billing", millrace.Limit(3)) {
		if err != nil {
			return err
		}
		if text := string(order.Payload); strings.HasSuffix(text, "EUR") {
			fmt.Println("took", text)
			order.Accept()
		} else {
			order.Reject("unknown currency")
		}
	}
	// end

	// task: Read dead letters
	for letter, err := range client.Consume(ctx, "queue/billing/dead", millrace.Limit(1)) {
		if err != nil {
			return err
		}
		fmt.Println("dead:", letter.Death.Note)
		letter.Accept()
	}
	// end

	// task: Read a topic
	for event, err := range client.Read(ctx, "topic/orders", millrace.Earliest(), millrace.ToEnd()) {
		if err != nil {
			return err
		}
		fmt.Println("read", event.Offset, string(event.Payload))
	}
	// end
	return nil
}

// ask plays both the service that asks and the one that answers.
func ask(ctx context.Context, client *millrace.Client) error {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	// task: Request and reply
	go client.Work(ctx, "queue/rates", func(ctx context.Context, question *millrace.Delivery) error {
		return question.Reply(ctx, millrace.Message{Payload: []byte("1.08")})
	})

	asking, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	rate, err := client.Request(asking, "queue/rates", millrace.Message{Payload: []byte("EUR")})
	if err != nil {
		return err
	}
	fmt.Println("rate", string(rate.Payload))
	// end
	return nil
}

// serve runs as the pod of a Deployment.
func serve(ctx context.Context, client *millrace.Client) error {
	// task: Report readiness
	http.HandleFunc("/ready", func(response http.ResponseWriter, _ *http.Request) {
		if !client.Health().Connected {
			response.WriteHeader(http.StatusServiceUnavailable)
		}
	})
	go func() { log.Fatal(http.ListenAndServe(probe, nil)) }()
	// end

	// task: Work until SIGTERM
	charge := func(_ context.Context, order *millrace.Delivery) error {
		if len(order.Payload) == 0 {
			return millrace.Reject("empty")
		}
		fmt.Println("charged", string(order.Payload))
		return nil
	}
	ctx, stop := signal.NotifyContext(ctx, syscall.SIGTERM)
	defer stop()
	return client.Work(ctx, "queue/billing", charge, millrace.Concurrency(20), millrace.OrderByKey())
	// end
}
