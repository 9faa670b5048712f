package millrace

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"os"
	"time"

	"millrace.dev/client/internal/pb"
)

// Delivery is a message that is leased to this client. The client extends the lease until the message is
// settled with Accept, Release, Retry or Reject.
type Delivery struct {
	Message
	Offset     uint64
	Attempts   uint32 // number of failed deliveries so far
	EnqueuedAt time.Time
	Death      *Death // only for dead letters, otherwise nil
	// LastAttempt is true if the queue does not retry the message after one more failure. Brokers before version
	// 0.3.0 never set it.
	LastAttempt bool

	session  *session
	tag      string
	size     int
	since    time.Time
	slowAt   time.Time
	expires  time.Time     // zero if the message never expires
	timeLeft time.Duration // its time to live at its arrival, if the deadline of a request ends it earlier
	deadline time.Time     // when the caller of a request has given up; zero if not known
	begun    bool          // the program has taken the message from the buffer
	settled  bool
	lost     chan struct{}

	isCommitting bool
	isLossDue    bool // the lease has ended during a commit

	commits commitState
}

// Lost returns a channel that is closed if the lease ends before the message is settled. Another consumer
// may then have the message.
func (delivery *Delivery) Lost() <-chan struct{} { return delivery.lost }

// Accept deletes the message from the queue, because it was handled. Settlements are sent in the
// background and repeated until the broker confirms them; Close waits for that.
func (delivery *Delivery) Accept() { delivery.settle(pb.Settlement_ACCEPT, 0, "") }

// Release returns the message to the queue. This does not count as a failure. The message is delivered
// again after the delay.
func (delivery *Delivery) Release(delay time.Duration) {
	delivery.settle(pb.Settlement_RELEASE, delay, "")
}

// Retry reports that handling the message failed. The message is delivered again after the delay, or after
// the queue's backoff if the delay is 0.
func (delivery *Delivery) Retry(delay time.Duration, reason string) {
	delivery.settle(pb.Settlement_RETRY, delay, reason)
}

// Reject turns the message into a dead letter, because handling it can never succeed.
func (delivery *Delivery) Reject(reason string) { delivery.settle(pb.Settlement_REJECT, 0, reason) }

func (delivery *Delivery) isSettled() bool {
	delivery.session.mu.Lock()
	defer delivery.session.mu.Unlock()
	return delivery.settled
}

func (delivery *Delivery) settle(outcome pb.Settlement_Outcome, delay time.Duration, note string) {
	session := delivery.session
	session.mu.Lock()
	defer session.mu.Unlock()
	if !delivery.settled {
		delivery.settled = true
		session.due = append(session.due, settlement{delivery, outcome, delay, note})
		session.changed.set()
	}
}

// ConsumeOption is a setting for consuming a queue.
type ConsumeOption func(*consumeOptions)

type consumeOptions struct {
	limit       int
	wait        time.Duration
	prefetch    int
	hasPrefetch bool
	name        string
	selector    string
	handlers    int // messages that a worker handles at the same time; 0 for Consume
}

// Limit ends the loop after this number of messages.
func Limit(messages int) ConsumeOption {
	return func(options *consumeOptions) { options.limit = messages }
}

// Wait ends the loop if no message arrives for this time.
func Wait(wait time.Duration) ConsumeOption {
	return func(options *consumeOptions) { options.wait = wait }
}

// Prefetch sets the number of messages that the client buffers. By default, it buffers as many as the
// program handles in 0.2 s, and returns them to the queue if one has waited for 0.5 s. For Work, see WorkPrefetch.
func Prefetch(messages int) ConsumeOption {
	return func(options *consumeOptions) { options.prefetch, options.hasPrefetch = messages, messages > 0 }
}

// Selector takes only the messages that fulfil a condition, such as `region = 'eu'`. It needs feature level 5. For Work,
// see WorkSelector.
func Selector(condition string) ConsumeOption {
	return func(options *consumeOptions) { options.selector = condition }
}

// ConsumerName sets the name that `describe` shows for the consumer. The default has the host name and
// the process id.
func ConsumerName(name string) ConsumeOption {
	return func(options *consumeOptions) { options.name = name }
}

// Consume returns a loop over the messages of a queue. It ends with the context, at the limits that the
// options set, or after an error. Messages remain leased after the loop until they are settled.
func (client *Client) Consume(
	ctx context.Context, address string, options ...ConsumeOption,
) iter.Seq2[*Delivery, error] {
	return func(yield func(*Delivery, error) bool) {
		var chosen consumeOptions
		for _, option := range options {
			option(&chosen)
		}
		session, err := client.session(ctx, address, chosen)
		if err != nil {
			yield(nil, err)
			return
		}
		defer func() {
			if session.stopTaking() {
				session.waitForEnd(ctx)
			}
		}()
		for count := 0; session.limit == 0 || count < session.limit; count++ {
			delivery, err := session.takeWithin(ctx)
			if delivery == nil && err == nil {
				return
			}
			if !yield(delivery, err) || err != nil {
				return
			}
		}
	}
}

func (client *Client) session(ctx context.Context, address string, chosen consumeOptions) (*session, error) {
	whole, err := client.address(address, "queue")
	if err != nil {
		return nil, err
	}
	host, _ := os.Hostname() // only shown to people
	chosen.name = fallback(chosen.name, fmt.Sprintf("%s/%d", host, os.Getpid()))
	if chosen.limit < 0 || chosen.prefetch < 0 {
		return nil, errors.New("Limit and Prefetch are at least 1")
	}
	if chosen.selector != "" {
		if err := client.awaitLevel(ctx, levelOfSessions, "a selector"); err != nil {
			return nil, err
		}
	}
	session := newSession(client, whole, chosen)
	client.mu.Lock()
	defer client.mu.Unlock()
	if client.sessions == nil {
		return nil, errClosed()
	}
	client.sessions[session] = struct{}{}
	go session.run()
	return session, nil
}

// takeWithin waits for the next message, and returns nil if none arrives within the time of Wait.
func (session *session) takeWithin(ctx context.Context) (*Delivery, error) {
	if session.wait == 0 {
		return session.take(ctx)
	}
	limited, cancel := context.WithTimeout(ctx, session.wait)
	defer cancel()
	delivery, err := session.take(limited)
	if err != nil && ctx.Err() == nil && limited.Err() != nil {
		return nil, nil
	}
	return delivery, err
}
