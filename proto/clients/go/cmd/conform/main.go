// Command conform is the driver of this client for the conformance suite. It reads commands from stdin and
// reports events on stdout, as ../../../conformance/README.md describes.
package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"os/signal"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	millrace "millrace.dev/client"
)

const (
	slow   = 8 * time.Second
	linger = time.Second
	// answerWithin is the time that a request waits for its answer.
	answerWithin = 30 * time.Second
)

// command is a command, read from a line of stdin.
type command struct {
	Do          string
	Address     string
	Numbers     []uint64
	Bytes       int
	Concurrency int
	OrderBy     string
	Group       string
	To          string
	AttemptsMax int
}

// event is an event, written as a line to stdout.
type event map[string]any

var out sync.Mutex

func say(said event) {
	line, err := json.Marshal(said)
	if err != nil {
		log.Fatal(err)
	}
	out.Lock()
	defer out.Unlock()
	fmt.Printf("%s\n", line)
}

// driver executes commands with one client.
type driver struct {
	client   *millrace.Client
	released sync.Map
	failed   sync.Map
}

// tlsOptions returns the options for the files that the suite names.
func tlsOptions() []millrace.Option {
	var options []millrace.Option
	if file := os.Getenv("MILLRACE_TLS_AUTHORITIES"); file != "" {
		options = append(options, millrace.TLSAuthoritiesFile(file))
	}
	if file := os.Getenv("MILLRACE_CLIENT_CERTIFICATE"); file != "" {
		options = append(options, millrace.TLSIdentity(file, os.Getenv("MILLRACE_CLIENT_KEY")))
	}
	return options
}

func main() {
	client, err := millrace.Dial("", tlsOptions()...)
	if err != nil {
		log.Fatal(err)
	}
	driver := &driver{client: client}
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	var tasks sync.WaitGroup
	lines := make(chan command)
	go func() {
		defer stop()
		for decoder := json.NewDecoder(os.Stdin); ; {
			var next command
			if err := decoder.Decode(&next); err != nil {
				if !errors.Is(err, io.EOF) && ctx.Err() == nil {
					log.Fatal(err)
				}
				return
			}
			lines <- next
		}
	}()
	for ctx.Err() == nil {
		select {
		case next := <-lines:
			tasks.Go(func() {
				if err := driver.run(ctx, next); err != nil && ctx.Err() == nil {
					say(event{"event": "failed", "address": next.Address, "reason": err.Error()})
				}
			})
		case <-ctx.Done():
		}
	}
	tasks.Wait()
	if err := client.Close(); err != nil {
		log.Fatal(err)
	}
	say(event{"event": "stopped"})
}

func (driver *driver) run(ctx context.Context, next command) error {
	// Running publishes are completed even if the driver is asked to stop.
	publishing := context.WithoutCancel(ctx)
	switch next.Do {
	case "publish", "request":
		one := driver.publish
		if next.Do == "request" {
			one = driver.request
		}
		var calls sync.WaitGroup
		for _, number := range next.Numbers {
			calls.Go(func() {
				one(publishing, next.Address, number, next.Bytes)
			})
		}
		calls.Wait()
		return nil
	case "send":
		publisher := driver.client.Publisher(next.Address)
		for _, number := range next.Numbers {
			if err := publisher.Send(publishing, message(number, next.Bytes)); err != nil {
				return err
			}
			say(event{"event": "sent", "number": number})
		}
		if err := publisher.Flush(publishing); err != nil {
			return err
		}
		say(event{"event": "flushed", "address": next.Address})
		return nil
	case "work":
		options := []millrace.WorkOption{millrace.Concurrency(next.Concurrency)}
		if next.OrderBy == "key" {
			options = append(options, millrace.OrderByKey())
		}
		handler := func(ctx context.Context, delivery *millrace.Delivery) error {
			return driver.handle(ctx, next.Address, delivery)
		}
		return driver.client.Work(ctx, next.Address, handler, options...)
	case "consume":
		for delivery, err := range driver.client.Consume(ctx, next.Address) {
			if err != nil {
				return err
			}
			switch err := driver.handle(context.WithoutCancel(ctx), next.Address, delivery); {
			case err == nil:
				delivery.Accept()
			case errors.Is(err, errReject):
				delivery.Reject(err.Error())
			default:
				delivery.Retry(0, err.Error())
			}
		}
		return nil
	case "relay":
		return driver.relay(ctx, next)
	case "readGroup":
		return driver.readGroup(ctx, next)
	case "read":
		for read, err := range driver.client.Read(ctx, next.Address, millrace.Offset(0)) {
			if err != nil {
				return err
			}
			sayRead(next.Address, read)
		}
		return nil
	}
	return fmt.Errorf("nobody knows how to %q", next.Do)
}

func sayRead(address string, read *millrace.Event) {
	say(event{
		"event": "read", "address": address, "number": numberOf(read.Payload),
		"partition": read.Partition, "offset": read.Offset,
	})
}

func (driver *driver) readGroup(ctx context.Context, next command) error {
	handler := func(ctx context.Context, read *millrace.Event) error {
		switch number := numberOf(read.Payload); {
		case number == nil:
		case *number%16 >= 9 && *number%16 <= 11:
			if _, hasFailed := driver.failed.LoadOrStore(*number, true); !hasFailed {
				return driver.leaveUndone(ctx, *number%16, func(commit *millrace.Commit) { commit.Advance(read) })
			}
		case *number%16 == 2:
			if _, hasFailed := driver.failed.LoadOrStore(*number, true); !hasFailed {
				return errFail
			}
		case *number%16 == 7:
			time.Sleep(linger)
		}
		sayRead(next.Address, read)
		return nil
	}
	err := driver.client.ReadGroup(ctx, next.Address, next.Group, handler,
		millrace.Concurrency(next.Concurrency), millrace.AttemptsMax(next.AttemptsMax))
	if errors.Is(err, millrace.ErrHandlerFailed) {
		say(event{"event": "gaveUp"})
		return nil
	}
	return err
}

// relay moves each message of a queue or topic with a commit.
func (driver *driver) relay(ctx context.Context, next command) error {
	client, concurrency := driver.client, millrace.Concurrency(next.Concurrency)
	pass := func(ctx context.Context, commit *millrace.Commit, taken millrace.Message) error {
		_, err := commit.Publish(next.To, millrace.Message{Payload: taken.Payload, Key: taken.Key}).Send(ctx)
		number := *numberOf(taken.Payload)
		if err == nil && number%16 == 7 {
			time.Sleep(2 * linger)
			_, err = commit.Send(ctx) // fails if a lost lease has ended the context
		}
		if err == nil {
			say(event{"event": "committed", "number": number})
		}
		return err
	}
	if strings.HasPrefix(next.Address, "queue/") {
		return client.Work(ctx, next.Address, func(ctx context.Context, taken *millrace.Delivery) error {
			return pass(ctx, client.Commit().Accept(taken), taken.Message)
		}, concurrency)
	}
	return client.ReadGroup(ctx, next.Address, "relays", func(ctx context.Context, taken *millrace.Event) error {
		err := pass(ctx, client.Commit().Advance(taken), taken.Message)
		if err == nil && *numberOf(taken.Payload)%16 == 2 {
			return errFail
		}
		return err
	}, concurrency)
}

func (driver *driver) publish(ctx context.Context, address string, number uint64, size int) {
	receipt, err := driver.client.Publish(ctx, address, message(number, size))
	if err == nil {
		say(event{"event": "stored", "number": number, "offset": receipt.Offset})
		return
	}
	refuse(number, err)
}

func (driver *driver) request(ctx context.Context, address string, number uint64, size int) {
	ctx, cancel := context.WithTimeout(ctx, answerWithin)
	defer cancel()
	question := message(number, size)
	switch answer, err := driver.client.Request(ctx, address, question); {
	case err != nil:
		refuse(number, err)
	case !bytes.Equal(answer.Payload, question.Payload):
		say(event{"event": "failed", "address": address, "reason": "another answer came"})
	default:
		say(event{"event": "answered", "number": number})
	}
}

func refuse(number uint64, err error) {
	refused := event{"event": "refused", "number": number, "reason": err.Error(), "applied": "unknown"}
	if refusal, ok := errors.AsType[*millrace.Error](err); ok {
		applied := map[millrace.Applied]string{millrace.NotApplied: "no", millrace.WasApplied: "yes"}
		refused["reason"] = refusal.Reason
		if told := applied[refusal.Applied]; told != "" {
			refused["applied"] = told
		}
	}
	say(refused)
}

var (
	errReject = millrace.Reject("as its number says")
	errFail   = errors.New("as its number says")
)

// handle performs the action that the number of the message selects.
func (driver *driver) handle(ctx context.Context, address string, delivery *millrace.Delivery) error {
	number := numberOf(delivery.Payload)
	handed := event{
		"event": "handed", "address": address, "number": number, "offset": delivery.Offset, "attempts": delivery.Attempts,
	}
	if delivery.Death != nil {
		handed["death"] = event{"queue": delivery.Death.Queue, "offset": delivery.Death.Offset}
	}
	say(handed)
	settled := func(ending string) {
		say(event{"event": "settled", "address": address, "offset": delivery.Offset, "ending": ending})
	}
	action, work := uint64(8), time.Duration(0)
	if number != nil && delivery.Death == nil {
		action = *number % 16
	}
	switch action {
	case 0:
		settled("reject")
		return errReject
	case 1, 2:
		if action == 1 || delivery.Attempts == 0 {
			settled("retry")
			return errFail
		}
	case 3:
		if _, wasReleased := driver.released.LoadOrStore(*number, true); !wasReleased {
			settled("release")
			delivery.Release(0)
			return nil
		}
	case 4:
		work = slow
	case 5:
		for end := time.Now().Add(slow); time.Now().Before(end); {
		}
	case 6:
		_ = syscall.Kill(os.Getpid(), syscall.SIGKILL)
		select {}
	case 7:
		work = linger
	case 9, 10, 11:
		if delivery.Attempts == 0 {
			settled("retry")
			return driver.leaveUndone(ctx, action, func(commit *millrace.Commit) { commit.Accept(delivery) })
		}
	}
	select {
	case <-time.After(work):
		if delivery.ReplyTo != "" {
			if err := delivery.Reply(ctx, millrace.Message{Payload: delivery.Payload}); err != nil {
				say(event{"event": "failed", "address": address, "reason": err.Error()})
			}
		}
		settled("accept")
		return nil
	case <-delivery.Lost():
		say(event{"event": "lost", "address": address, "offset": delivery.Offset})
		return nil
	case <-ctx.Done():
		settled("release")
		return ctx.Err()
	}
}

// leaveUndone ends a handler without an error, although its work is not done.
func (driver *driver) leaveUndone(ctx context.Context, action uint64, take func(*millrace.Commit)) error {
	if action == 11 {
		runtime.Goexit()
	}
	commit := driver.client.Commit()
	take(commit)
	if action == 10 {
		_, err := commit.Publish("queue/default/missing", millrace.Message{}).Send(ctx)
		log.Print(err)
	}
	return nil
}

func message(number uint64, size int) millrace.Message {
	return millrace.Message{Payload: payload(number, size), Key: fmt.Sprintf("key-%d", number/16%8)}
}

// payload returns a payload of the given size: the number and a space, repeated.
func payload(number uint64, size int) []byte {
	piece := fmt.Sprintf("%d ", number)
	return []byte(strings.Repeat(piece, size/len(piece)+1)[:size])
}

// numberOf returns the message number in a payload, or nil if the payload is damaged.
func numberOf(found []byte) *uint64 {
	digits, _, _ := bytes.Cut(found, []byte(" "))
	number, err := strconv.ParseUint(string(digits), 10, 64)
	if err != nil || !bytes.Equal(payload(number, len(found)), found) {
		return nil
	}
	return &number
}
