package millrace

import (
	"context"
	"errors"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
)

const (
	closeTimeout = 5 * time.Second
	// silenceMax is how long a server may stay silent after another node has become the leader. A server that notices
	// this says something earlier.
	silenceMax = 250 * time.Millisecond
)

// openTimeout is the time limit for the first reply of a stream. Tests shorten it.
var openTimeout = 10 * time.Second

// signal wakes a loop. Several signals before the loop runs count as one.
type signal chan struct{}

func newSignal() signal { return make(signal, 1) }

func (signal signal) set() {
	select {
	case signal <- struct{}{}:
	default:
	}
}

// stream is a call in which the client sends frames and receives replies of type R.
type stream[R any] struct {
	client   *Client
	route    *route
	call     grpc.ClientStream
	mu       sync.Mutex // held while a frame is sent
	cancel   context.CancelFunc
	opened   *time.Timer
	watchdog *watchdog
	ended    chan error
	count    atomic.Uint64 // number of replies
	// Set when another stream should take over: the leader has moved, or the token will end.
	outdated signal
	listener sync.WaitGroup
}

// openStream opens a call on a route. If the leader cannot be reached, it changes the route to the given server.
func openStream[R any](client *Client, route *route, method string) (*stream[R], error) {
	ctx, cancel := context.WithCancel(client.ctx)
	renewal := client.token.renewAfter(time.Now())
	// If a server has no room for the call, or accepts it but does not answer, the client tries another one.
	opened := time.AfterFunc(openTimeout, cancel)
	made := &stream[R]{client: client, route: route, ended: make(chan error, 1), outdated: newSignal(), opened: opened}
	open := func() (err error) {
		made.watchdog = client.watch(route, func() bool { return made.count.Load() == 0 }, cancel)
		if made.call, err = route.open(ctx, method); err != nil {
			made.watchdog.stop()
		}
		return err
	}
	err := open()
	if err != nil && ctx.Err() == nil && route.node != "" && isTransient(endOfCall(err)) {
		client.failed(route, endOfCall(err))
		if given, closed := client.given(); closed == nil {
			given.target = route.target
			*route = *given
			err = open()
		}
	}
	if err != nil {
		opened.Stop()
		cancel()
		if client.ctx.Err() != nil {
			return nil, errClosed()
		}
		return nil, endOfCall(err)
	}
	token := time.AfterFunc(renewal, made.outdated.set)
	forget := client.routing.watchLeader(route, func() {
		made.outdated.set()
		made.cancelIfSilent(ctx, cancel)
	})
	made.cancel = func() {
		token.Stop()
		made.watchdog.stop()
		forget()
		cancel()
	}
	return made, nil
}

// cancelIfSilent ends the call when the server sends nothing for a while, because it stands still or is cut off.
func (stream *stream[R]) cancelIfSilent(ctx context.Context, cancel func()) {
	before := stream.count.Load()
	time.AfterFunc(silenceMax, func() {
		switch {
		case ctx.Err() != nil:
		case stream.count.Load() == before:
			cancel()
		default:
			stream.cancelIfSilent(ctx, cancel)
		}
	})
}

// listen passes replies to `heard` until the call ends. Then it sends the error to `ended`, or nil if the
// server ended the call without one, and signals `changed`.
func (stream *stream[R]) listen(heard func(*R) error, changed signal) {
	stream.listener.Go(func() {
		defer changed.set()
		defer stream.opened.Stop()
		for {
			reply := new(R)
			message, _ := any(reply).(proto.Message)
			if err := stream.call.RecvMsg(message); err != nil {
				if errors.Is(err, io.EOF) {
					err = nil
				}
				stream.ended <- endOfCall(err)
				return
			}
			stream.client.heardAt.Store(time.Now().UnixNano())
			stream.watchdog.heard()
			if stream.count.Add(1) == 1 {
				stream.opened.Stop()
				stream.client.succeeded(stream.route)
			}
			if err := heard(reply); err != nil {
				stream.ended <- err
				return
			}
		}
	})
}

// close ends the call and waits for the listener, so that its last replies cannot count for the next stream.
func (stream *stream[R]) close() {
	stream.cancel()
	stream.listener.Wait()
}

// send sends a frame. If the call has ended, it returns the reason.
func (stream *stream[R]) send(frame proto.Message) error {
	if err := stream.write(frame); err != nil {
		if errors.Is(err, io.EOF) {
			if err := <-stream.ended; err != nil {
				return err
			}
			return &Error{Reason: ConnectionLost, Message: "the server ended the call", Applied: Unknown}
		}
		return endOfCall(err)
	}
	return nil
}

// endOfCall converts the error of a stream. Only this client cancels its streams, because the server is silent
// or no longer has its address.
func endOfCall(err error) error {
	if err = fromStatus(err); errors.Is(err, context.Canceled) {
		return errNoAnswer()
	}
	return err
}

func (stream *stream[R]) write(frame proto.Message) error {
	stream.mu.Lock()
	defer stream.mu.Unlock()
	stream.watchdog.expect()
	return stream.call.SendMsg(frame)
}
