package millrace

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// Handler handles a message. If it returns nil, the message is accepted; see Reject and RetryAfter for other
// results. A panic or runtime.Goexit is a failure, and so is nil for a message whose commit has not succeeded. The
// context ends if the message's lease is lost, or at the end of the grace period; the result is then ignored.
type Handler func(ctx context.Context, delivery *Delivery) error

// BatchHandler handles several messages. It may settle single ones; its result settles all others, as that of a Handler
// does. Its context ends only with the grace period: Delivery.Lost tells of a single lease.
type BatchHandler func(ctx context.Context, deliveries []*Delivery) error

type rejection struct{ reason string }

func (err rejection) Error() string { return err.reason }

// Reject returns an error with which a handler turns its message into a dead letter, because handling it can
// never succeed.
func Reject(reason string) error { return rejection{reason} }

type retry struct {
	reason string
	delay  time.Duration
}

func (err retry) Error() string { return err.reason }

// RetryAfter returns an error with which a handler gets its message again after the delay. After any other
// error, the message is delivered again after the queue's backoff.
func RetryAfter(delay time.Duration, reason string) error { return retry{reason, delay} }

// WorkOption is a setting for Work and WorkBatches.
type WorkOption func(*workOptions)

type workOptions struct {
	concurrency int
	byKey       bool
	grace       time.Duration
	size        int
	wait        time.Duration
	consuming   consumeOptions
}

// Concurrency sets the number of handlers that run at the same time. The default is 1.
func Concurrency(messages int) WorkOption {
	return func(options *workOptions) { options.concurrency = messages }
}

// OrderByKey handles messages with the same key one after the other, in order. Later messages may overtake
// one that is retried. Workers in other processes are not taken into account.
func OrderByKey() WorkOption { return func(options *workOptions) { options.byKey = true } }

// Grace sets how long handlers may continue when the worker is asked to end. The default is 25 s.
func Grace(grace time.Duration) WorkOption {
	return func(options *workOptions) { options.grace = grace }
}

// WorkPrefetch sets the number of messages that the worker buffers besides those that it can begin at once; 0 for none.
// By default, it buffers as many as it handles in 0.2 s, and returns them to the queue if one has waited for 0.5 s.
func WorkPrefetch(messages int) WorkOption {
	return func(options *workOptions) { options.consuming.prefetch, options.consuming.hasPrefetch = messages, true }
}

// WorkSelector is Selector for Work.
func WorkSelector(condition string) WorkOption {
	return func(options *workOptions) { options.consuming.selector = condition }
}

// BatchSize sets the upper bound for the messages of a batch in WorkBatches. The default is 100.
func BatchSize(messages int) WorkOption {
	return func(options *workOptions) { options.size = messages }
}

// BatchWait sets how long the first message of a batch waits for more. The default is 50 ms.
func BatchWait(wait time.Duration) WorkOption {
	return func(options *workOptions) { options.wait = wait }
}

func (chosen *workOptions) apply(options []WorkOption) error {
	chosen.concurrency, chosen.grace = 1, 25*time.Second
	for _, option := range options {
		option(chosen)
	}
	switch {
	case chosen.concurrency < 1:
		return fmt.Errorf("Concurrency(%d): at least 1", chosen.concurrency)
	case chosen.consuming.prefetch < 0:
		return fmt.Errorf("WorkPrefetch(%d): at least 0", chosen.consuming.prefetch)
	case chosen.size < 1:
		return fmt.Errorf("BatchSize(%d): at least 1", chosen.size)
	case chosen.size > 1 && chosen.byKey:
		return errors.New("OrderByKey is not for batches")
	}
	chosen.consuming.handlers = chosen.concurrency * chosen.size
	return nil
}

// Work calls the handler for each message of a queue until the context ends. Then running handlers have the
// grace period to finish, all other messages return to the queue, and Work returns nil. It returns an error if
// handlers still run one second after their context has ended; their messages return to the queue.
func (client *Client) Work(ctx context.Context, address string, handler Handler, options ...WorkOption) error {
	chosen := workOptions{size: 1}
	if err := chosen.apply(options); err != nil {
		return err
	}
	if chosen.size > 1 {
		return errors.New("BatchSize is for WorkBatches")
	}
	single := func(ctx context.Context, batch []*Delivery) error { return handler(ctx, batch[0]) }
	return client.work(ctx, address, &worker{handler: single, workOptions: chosen, stopsOnLoss: true})
}

// WorkBatches is like Work, but calls the handler with up to BatchSize messages. Concurrency counts batches.
func (client *Client) WorkBatches(
	ctx context.Context, address string, handler BatchHandler, options ...WorkOption,
) error {
	chosen := workOptions{size: 100, wait: 50 * time.Millisecond}
	if err := chosen.apply(options); err != nil {
		return err
	}
	// The handler may sort or filter its slice.
	copied := func(ctx context.Context, batch []*Delivery) error { return handler(ctx, slices.Clone(batch)) }
	return client.work(ctx, address, &worker{handler: copied, workOptions: chosen})
}

func (client *Client) work(ctx context.Context, address string, worker *worker) error {
	session, err := client.session(ctx, address, worker.consuming)
	if err != nil {
		if err == ctx.Err() {
			return nil
		}
		return err
	}
	worker.client, worker.session, worker.behind = client, session, map[messageKey][]*Delivery{}
	worker.places = make(chan struct{}, worker.concurrency)
	worker.waiting = make(chan struct{}, behindMax*worker.concurrency)
	// The context of the handlers ends later, after the grace period.
	working, stop := context.WithCancel(context.WithoutCancel(ctx))
	defer stop()
	for err == nil {
		var batch []*Delivery
		if err = worker.room(ctx); err == nil {
			if batch, err = worker.fill(ctx); err == nil {
				worker.handOver(working, batch)
			}
		}
	}
	session.stopTaking()
	timer := time.AfterFunc(worker.grace, stop)
	defer timer.Stop()
	running := worker.finish(worker.grace + lastMoment)
	session.close(context.WithoutCancel(ctx))
	if running > 0 {
		return fmt.Errorf("%d handlers of %s ignore that their context has ended", running, session.address)
	}
	if ctx.Err() != nil {
		return nil
	}
	return err
}

// lastMoment is the time that handlers have after their context has ended.
const lastMoment = time.Second

// behindMax limits the messages that wait for an earlier one with the same key, per concurrent handler. Other
// consumers can handle the rest.
const behindMax = 10

type worker struct {
	workOptions
	stopsOnLoss bool // whether the context of a handler ends with the lease of its message

	client  *Client
	session *session
	handler BatchHandler
	places  chan struct{}
	waiting chan struct{} // has an element for each message in behind, and for the one that is taken next
	tasks   sync.WaitGroup
	running atomic.Int32

	mu       sync.Mutex
	stopping bool
	behind   map[messageKey][]*Delivery // for each key that is being handled, the messages that wait for it
}

// room waits until the worker may take another message.
func (worker *worker) room(ctx context.Context) error {
	for _, room := range []chan struct{}{worker.waiting, worker.places} {
		select {
		case room <- struct{}{}:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

// fill waits for a message, and then for more until the batch is full or due.
func (worker *worker) fill(ctx context.Context) ([]*Delivery, error) {
	first, err := worker.session.take(ctx)
	if err != nil || worker.size == 1 {
		return []*Delivery{first}, err
	}
	batch := []*Delivery{first}
	due, cancel := context.WithTimeout(ctx, worker.wait)
	defer cancel()
	for len(batch) < worker.size {
		next, err := worker.session.takeBufferedOrWait(due)
		if err == nil {
			batch = append(batch, next)
		} else if ctx.Err() == nil && due.Err() != nil {
			break
		} else {
			for _, delivery := range batch {
				delivery.Release(0)
			}
			return nil, err
		}
	}
	worker.session.occupy(worker.size - len(batch))
	return batch, nil
}

func (worker *worker) handOver(ctx context.Context, batch []*Delivery) {
	var key messageKey
	if worker.byKey {
		key = batch[0].key()
	}
	if key.isSet {
		worker.mu.Lock()
		waiting, isBusy := worker.behind[key]
		worker.behind[key] = waiting
		if isBusy {
			worker.behind[key] = append(waiting, batch[0])
		}
		worker.mu.Unlock()
		if isBusy {
			worker.vacate()
			return
		}
	}
	<-worker.waiting
	worker.tasks.Add(1)
	worker.running.Add(1)
	go func() {
		defer worker.tasks.Done()
		defer worker.running.Add(-1)
		for ; batch[0] != nil; batch[0] = worker.next(key) {
			worker.work(ctx, batch)
		}
		worker.vacate()
	}()
}

func (worker *worker) vacate() {
	worker.session.vacate(worker.size)
	<-worker.places
}

// next returns the next message that waits for a key, or nil.
func (worker *worker) next(key messageKey) *Delivery {
	worker.mu.Lock()
	defer worker.mu.Unlock()
	waiting := worker.behind[key]
	if len(waiting) == 0 || worker.stopping {
		delete(worker.behind, key)
		for _, delivery := range waiting {
			delivery.Release(0)
		}
		return nil
	}
	worker.behind[key] = waiting[1:]
	<-worker.waiting
	return waiting[0]
}

// work calls the handler, and settles the messages that the handler has not settled.
func (worker *worker) work(ctx context.Context, batch []*Delivery) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	err := worker.call(ctx, cancel, batch)
	// One refusal ends the handler for all messages of its batch.
	isLater := slices.ContainsFunc(batch, func(delivery *Delivery) bool { return delivery.commits.mayCommitLater.Load() })
	for _, delivery := range batch {
		worker.settle(ctx, delivery, resultFor(delivery, err), isLater)
	}
}

func (worker *worker) settle(ctx context.Context, delivery *Delivery, err error, mayCommitLater bool) {
	log, queue := worker.client.log, delivery.session.address
	var rejected rejection
	var later retry
	switch {
	case ctx.Err() != nil:
		// The handler was interrupted, so its result says nothing about the message.
		delivery.Release(0)
	case err == nil:
		delivery.Accept()
	case errors.As(err, &rejected):
		delivery.Reject(rejected.reason)
	case errors.As(err, &later):
		delivery.Retry(later.delay, later.reason)
	case mayCommitLater:
		log.Warn("a message waits for its commit", "queue", queue, "error", err)
		delivery.Release(refusalPause)
	default:
		log.Error("handling a message failed", "queue", queue, "offset", delivery.Offset, "error", err)
		// Unlike the method Error, fmt survives a nil pointer in the error.
		delivery.Retry(0, fmt.Sprint(err))
	}
}

// call returns the result of the handler. It cancels the handler's context if the lease is lost.
func (worker *worker) call(ctx context.Context, cancel func(), batch []*Delivery) (err error) {
	first := batch[0]
	if tracer := worker.client.tracer; tracer != nil {
		var end func(error)
		var parent string
		if len(batch) == 1 {
			parent = first.TraceParent
		}
		ctx, end = tracer.Process(ctx, first.session.address, parent)
		defer func() { end(resultFor(first, err)) }()
	}
	var lost <-chan struct{}
	if worker.stopsOnLoss {
		lost = first.Lost()
	}
	result := make(chan error, 1)
	runHandler(func() error { return worker.handler(ctx, batch) }, func(err error) { result <- err })
	select {
	case err = <-result:
	case <-lost:
		cancel()
		err = <-result
	}
	return err
}

// resultFor returns what the result of a handler means for one of its messages.
func resultFor(delivery *Delivery, err error) error {
	if delivery.commits.isInCommit.Load() && delivery.isSettled() {
		return err
	}
	return delivery.commits.result(err)
}

// finish waits for the handlers, at most for this time. It returns how many still run.
func (worker *worker) finish(limit time.Duration) int {
	worker.mu.Lock()
	worker.stopping = true
	worker.mu.Unlock()
	done := make(chan struct{})
	go func() {
		worker.tasks.Wait()
		close(done)
	}()
	select {
	case <-done:
		return 0
	case <-time.After(limit):
		return int(worker.running.Load())
	}
}
