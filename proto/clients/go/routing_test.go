package millrace

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"millrace.dev/client/internal/pb"
)

func dial(test *testing.T, server string, options ...Option) *Client {
	test.Helper()
	client, err := Dial(server, options...)
	if err != nil {
		test.Fatal(err)
	}
	test.Cleanup(func() { _ = client.Close() })
	return client
}

func send(test *testing.T, client *Client) {
	test.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	if _, err := client.Publish(ctx, "queue/billing", Message{}); err != nil {
		test.Fatal(err)
	}
}

// learnLeader waits until the client knows that this node leads. A stream waits for that only briefly.
func learnLeader(test *testing.T, client *Client, leader, address string) {
	test.Helper()
	until(test, "the leader of "+address, func() bool {
		route, err := client.routeTo(client.ctx, address, 0)
		return err == nil && route.target != nil && route.target.leader == leader
	})
}

func TestStreamsGoToTheLeaderAndFollowIt(test *testing.T) {
	brokers := startFakes(test, "a", "b", "c")
	a, b, c := brokers[0], brokers[1], brokers[2]
	client := dial(test, "http://"+b.address)
	learnLeader(test, client, "a", "queue/default/billing")
	for _, err := range client.Consume(context.Background(), "queue/billing", Limit(1)) {
		if err != nil {
			test.Fatal(err)
		}
		send(test, client)
		if got := a.opened("Publisher/PublishStream"); !slices.Equal(got, []string{`a@\u{f6}`}) {
			test.Errorf("the leader has the streams %q", got)
		}
		a.cluster.lead("c")
		until(test, "the consumer at the new leader", func() bool { return len(c.opened("Consumer/Consume")) == 1 })
		until(test, "the publisher's end at the old one", func() bool {
			client.routing.mu.Lock()
			defer client.routing.mu.Unlock()
			return len(client.routing.streams) == 1
		})
		send(test, client)
	}
	if got := len(c.opened("Publisher/PublishStream")); got != 1 || a.stored != 1 || c.stored != 1 {
		test.Errorf("%d streams at the new leader, which stored %d", got, c.stored)
	}
	if got := b.opened("Publisher"); len(got) > 0 {
		test.Errorf("the given server had to forward: %q", got)
	}
}

func TestALeaderWithoutAReachableAddressCostsOneLogLine(test *testing.T) {
	silent, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		test.Fatal(err)
	}
	defer silent.Close()
	for _, address := range []string{"127.0.0.1:1", silent.Addr().String()} {
		broker := startFakes(test, "a")[0]
		broker.cluster = newFakeCluster("b", map[string]string{"a": broker.address, "b": address})
		var log bytes.Buffer
		var mu sync.Mutex
		logger := slog.New(slog.NewTextHandler(locked{&mu, &log}, nil))
		client := dial(test, "http://"+broker.address, Logger(logger))
		learnLeader(test, client, "b", "queue/default/billing")
		send(test, client)
		// A busy machine delays some messages. A client that waits for the leader again delays all.
		fastest := time.Hour
		for number := range 5 {
			begun := time.Now()
			publisher := client.Publisher(fmt.Sprint("queue/", number))
			if err := publisher.Send(context.Background(), Message{}); err != nil {
				test.Fatal(err)
			}
			if err := publisher.Flush(context.Background()); err != nil {
				test.Fatal(err)
			}
			fastest = min(fastest, time.Since(begun))
		}
		if fastest >= directConnectTimeout {
			test.Errorf("%s: each further message took %v or more", address, fastest)
		}
		mu.Lock()
		if lines := strings.Count(log.String(), "\n"); lines != 1 || !strings.Contains(log.String(), address) {
			test.Errorf("%s: the log has\n%s", address, &log)
		}
		mu.Unlock()
	}
}

type locked struct {
	mu *sync.Mutex
	to *bytes.Buffer
}

func (locked locked) Write(text []byte) (int, error) {
	locked.mu.Lock()
	defer locked.mu.Unlock()
	return locked.to.Write(text)
}

func TestAStreamGoesToTheGivenServerIfItsLeaderWasJustRemoved(test *testing.T) {
	given := startFakes(test, "a", "b")[1]
	client := dial(test, "http://"+given.address)
	var chosen *route
	until(test, "a route to the leader", func() bool {
		chosen, _ = client.routeTo(client.ctx, "queue/default/billing", 0)
		return chosen.node == "a"
	})
	client.routing.update(toldByGiven, 0, &pb.RoutingState{NodeId: "b"})

	stream, err := openStream[pb.PublishReply](client, chosen, "Publisher/PublishStream")
	if err != nil {
		test.Fatal(err)
	}
	defer stream.cancel()
	until(test, "the stream at the given server", func() bool { return len(given.opened("Publisher")) == 1 })
}

func TestWithNoDirectEverythingGoesToTheGivenServer(test *testing.T) {
	brokers := startFakes(test, "a", "b")
	send(test, dial(test, "http://"+brokers[1].address, NoDirect()))
	if brokers[0].stored != 0 || brokers[1].stored != 1 {
		test.Errorf("the leader stored %d", brokers[0].stored)
	}
}

func TestStreamsAreReplacedBeforeTheirTokenEnds(test *testing.T) {
	defer func(before time.Duration) { renewalMin = before }(renewalMin)
	renewalMin = time.Second
	path := filepath.Join(test.TempDir(), "token")
	test.Setenv("MILLRACE_TOKEN_FILE", path)
	const life = 2 * time.Second
	first := writeToken(test, path, "first", life)
	if after := tokenSource(defaultToken).renewAfter(time.Now()); after > life*95/100 {
		test.Errorf("a stream is replaced after %v", after)
	}
	broker := startFakes(test, "a")[0]
	client := dial(test, "http://"+broker.address)
	for order, err := range client.Consume(context.Background(), "queue/billing", Limit(1)) {
		if err != nil {
			test.Fatal(err)
		}
		send(test, client)
		second := writeToken(test, path, "second", time.Hour)
		for _, kind := range []string{"Consumer/Consume", "Publisher/PublishStream"} {
			until(test, kind+" with the next token", func() bool {
				send(test, client)
				return slices.Contains(broker.opened(kind), second)
			})
			if got := broker.opened(kind); got[0] != first {
				test.Errorf("%s: %q", kind, got)
			}
		}
		select {
		case <-order.Lost():
			test.Error("the message in hand was lost")
		default:
		}
		order.Accept()
	}
}

func TestNoReplyIsHandledAfterAStreamIsClosed(test *testing.T) {
	client := dial(test, "http://"+startFakes(test, "a")[0].address)
	given, err := client.given()
	if err != nil {
		test.Fatal(err)
	}
	stream, err := openStream[pb.PublishReply](client, given, "Publisher/PublishStream")
	if err != nil {
		test.Fatal(err)
	}
	arrived, handled := newSignal(), newSignal()
	stream.listen(func(*pb.PublishReply) error {
		arrived.set()
		<-stream.call.Context().Done()
		handled.set()
		return nil
	}, newSignal())
	<-arrived

	stream.close()
	if len(handled) == 0 {
		test.Error("a reply is still being handled")
	}
}

func TestAClosedClientLeavesNoGoroutines(test *testing.T) {
	brokers := startFakes(test, "a", "b")
	before := runtime.NumGoroutine()
	client := dial(test, "http://"+brokers[1].address)
	for order, err := range client.Consume(context.Background(), "queue/billing", Limit(1)) {
		if err != nil {
			test.Fatal(err)
		}
		send(test, client)
		order.Accept()
	}
	if err := client.Close(); err != nil {
		test.Error(err)
	}
	until(test, "the end of all goroutines", func() bool { return runtime.NumGoroutine() <= before })
}

func TestErrorsCanBeToldApart(test *testing.T) {
	client := dial(test, "http://127.0.0.1:1", Logger(slog.New(slog.DiscardHandler)))
	ctx, cancel := context.WithTimeout(context.Background(), 50*time.Millisecond)
	defer cancel()
	_, late := client.Publish(ctx, "queue/billing", Message{})
	if !errors.Is(late, context.DeadlineExceeded) || !errors.Is(late, &Error{Reason: Cancelled}) {
		test.Errorf("%v", late)
	}
	publisher := client.Publisher("queue/billing")
	if err := publisher.Send(ctx, Message{}); !errors.Is(err, context.DeadlineExceeded) {
		test.Errorf("a message of a context that has ended is sent: %v", err)
	}
	_ = client.Close()
	if _, err := client.Publish(context.Background(), "queue/billing", Message{}); !errors.Is(err, ErrClosed) {
		test.Errorf("%v", err)
	}
	full := fmt.Errorf("order 7: %w", &Error{Reason: "QUEUE_FULL", Metadata: map[string]string{"limit": "5"}})
	if !errors.Is(full, ErrQueueFull) || errors.Is(full, ErrNoSuchQueue) {
		test.Errorf("%v", full)
	}
}

func TestAPublishEndsInTimeIfTheServerHasNoRoomForItsStream(test *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		test.Fatal(err)
	}
	full := newSignal()
	server := grpc.NewServer(grpc.MaxConcurrentStreams(1), grpc.UnknownServiceHandler(
		func(_ any, stream grpc.ServerStream) error {
			full.set()
			<-stream.Context().Done()
			return nil
		}))
	go func() { _ = server.Serve(listener) }()
	test.Cleanup(server.Stop)
	quiet := Logger(slog.New(slog.DiscardHandler))
	client := dial(test, "http://"+listener.Addr().String(), NoDirect(), Timeout(time.Millisecond), quiet)
	given, err := client.given()
	if err != nil {
		test.Fatal(err)
	}
	if _, err := given.open(client.ctx, "Consumer/Consume"); err != nil {
		test.Fatal(err)
	}
	<-full

	defer func(before time.Duration) { openTimeout = before }(openTimeout)
	openTimeout = 50 * time.Millisecond
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	if _, err := client.Publish(ctx, "queue/billing", Message{}); !errors.Is(err, &Error{Reason: ConnectionLost}) {
		test.Errorf("%v", err)
	}
}

func TestAStreamThatAProxyResetsIsOpenedAgain(test *testing.T) {
	reset := status.Error(codes.Internal, "stream terminated by RST_STREAM with error code: INTERNAL_ERROR")
	if err := fromStatus(reset); !isTransient(err) {
		test.Errorf("%v ends a worker", err)
	}
}
