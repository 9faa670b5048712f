package millrace

import (
	"context"
	"crypto/rand"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"millrace.dev/client/internal/pb"
)

// replyTimeout limits how long an answer is published again while brokers restart.
const replyTimeout = 5 * time.Second

// requests are the requests of a client that wait for answers. They share one address for answers, which the
// first request opens.
type requests struct {
	client *Client

	mu      sync.Mutex
	running bool
	address *answerAddress // for new requests; nil while none is open
	changed chan struct{}  // closed when `address` or `err` changes
	err     error          // why no address could be opened
	refused error          // why the server refuses to open one
}

// answerAddress is an address for answers, with the requests that name it.
type answerAddress struct {
	name    string
	session []byte
	ttl     time.Duration

	mu       sync.Mutex
	lost     bool
	watchdog *watchdog // of the stream that receives the answers
	waiting  map[string]chan *Message
	idle     signal // set when a request has ended
	gone     chan struct{}
}

// Request publishes a request, and returns its answer. The context limits how long it waits. If no answer comes
// in time, or none can come any more, the Error has the reason NoAnswer. A request that was not sent by then is
// dropped, and workers skip one whose deadline has passed.
func (client *Client) Request(ctx context.Context, address string, message Message) (*Message, error) {
	requests := &client.requests
	for {
		place, err := requests.open(ctx)
		if err != nil {
			return nil, err
		}
		message.ReplyTo, message.CorrelationID = place.name, rand.Text()
		answer, ok := place.expect(message.CorrelationID)
		if !ok {
			continue
		}
		defer place.forget(message.CorrelationID)
		if deadline, ok := ctx.Deadline(); ok && message.TTL == 0 {
			setDeadline(&message, deadline)
		}
		return client.ask(ctx, address, message, place, answer)
	}
}

func (client *Client) ask(
	ctx context.Context, address string, message Message, place *answerAddress, answer <-chan *Message,
) (*Message, error) {
	publishing, cancel := context.WithCancel(ctx)
	defer cancel()
	published := make(chan error, 1)
	go func() {
		_, err := client.Publish(publishing, address, message)
		published <- err
	}()
	for {
		select {
		case answer := <-answer:
			return answer, nil
		case err := <-published:
			if err != nil && ctx.Err() == nil {
				return nil, err
			}
			published = nil
		case <-place.gone:
			text := "the broker that kept the address for answers has stopped or cannot be reached; " +
				"the request may have been handled"
			return nil, &Error{Reason: NoAnswer, Message: text, Applied: Unknown}
		case <-ctx.Done():
			return nil, noAnswer(ctx)
		}
	}
}

func noAnswer(ctx context.Context) error {
	return &Error{Reason: NoAnswer, Message: "no answer came: " + ctx.Err().Error(), Applied: Unknown, cause: ctx.Err()}
}

// open returns the address for answers, and opens it if necessary.
func (requests *requests) open(ctx context.Context) (*answerAddress, error) {
	requests.mu.Lock()
	defer requests.mu.Unlock()
	if !requests.running {
		requests.running, requests.refused, requests.err = true, nil, nil
		requests.changed = make(chan struct{})
		go requests.run()
	}
	for requests.address == nil {
		if requests.refused != nil {
			return nil, requests.refused
		}
		changed := requests.changed
		requests.mu.Unlock()
		select {
		case <-changed:
		case <-ctx.Done():
		}
		requests.mu.Lock()
		if ctx.Err() != nil {
			if requests.err != nil {
				return nil, requests.err
			}
			return nil, noAnswer(ctx)
		}
	}
	return requests.address, nil
}

// set changes the address for new requests.
func (requests *requests) set(address *answerAddress, err error) {
	requests.mu.Lock()
	defer requests.mu.Unlock()
	requests.address, requests.err = address, err
	close(requests.changed)
	requests.changed = make(chan struct{})
}

// run keeps an address open until the client is closed, or the server refuses to open one.
func (requests *requests) run() {
	var delays delays
	var address *answerAddress // open, or lost and can be resumed
	var lostAt time.Time
	for {
		var next *answerAddress
		route, err := requests.client.given()
		if err == nil {
			next, err = requests.receive(route, address)
		}
		isOpened := next != nil
		if err == errOutdated {
			if isOpened {
				address = next
			}
			continue
		}
		if isOpened {
			address = next
			delays.reset()
		}
		requests.set(nil, err)
		if isOpened && hasReason(err, "DRAINING") {
			// The address lives on for the answers that are awaited. Later requests need another one.
			requests.client.failed(route, err)
			address = nil
			continue
		}
		if isOpened {
			lostAt = time.Now()
		}
		// A delayed attempt to resume can end a stream that was accepted later. The address exists then, and the
		// next attempt tells.
		isRefused := !isOpened && hasReason(err, "SESSION_EXPIRED")
		if address != nil && (isRefused || time.Since(lostAt) >= address.ttl) {
			address.lose()
			address = nil
			continue
		}
		if address != nil && isTransient(err) && !address.isAwaited() {
			// A new address can be at any broker, but resuming needs that of the old one.
			address.lose()
			address = nil
		}
		if address == nil && !isTransient(err) {
			requests.refuse(err)
			return
		}
		requests.client.failed(route, err)
		if !delays.wait(requests.client.ctx, retryAfter(err)) {
			if address != nil {
				address.lose()
			}
			requests.refuse(errClosed())
			return
		}
	}
}

// refuse ends the attempts to open an address. The next request begins them anew.
func (requests *requests) refuse(err error) {
	requests.mu.Lock()
	defer requests.mu.Unlock()
	requests.running, requests.refused = false, err
	close(requests.changed)
	requests.changed = make(chan struct{})
}

// receive opens or resumes an address and receives answers until the stream ends. It returns the address if it was
// opened.
func (requests *requests) receive(route *route, known *answerAddress) (*answerAddress, error) {
	stream, err := openStream[pb.AnswersReply](requests.client, route, "Answers/Open")
	if err != nil {
		return nil, err
	}
	request := &pb.OpenAnswersRequest{}
	if known != nil {
		request.Session = known.session
	}
	var opened atomic.Pointer[answerAddress]
	drained := newSignal()
	isAwaited := func() bool { return opened.Load() != nil && opened.Load().isAwaited() }
	// A silent broker is left like one that stops.
	watchdog := requests.client.watch(route, isAwaited, drained.set)
	defer watchdog.stop()
	stream.listen(func(reply *pb.AnswersReply) error {
		watchdog.heard()
		address := opened.Load()
		switch {
		case reply.GetOpened() != nil:
			if address = known; address == nil {
				address = newAnswerAddress(reply.GetOpened())
			}
			// Brokers open addresses from the feature level on at which they know all fields.
			requests.client.noteLevel(levelOfMessages)
			address.mu.Lock()
			address.watchdog = watchdog
			address.mu.Unlock()
			opened.Store(address)
			requests.set(address, nil)
		case reply.GetAnswer() != nil && address != nil:
			address.hear(reply.GetAnswer().GetMessage())
		case reply.GetDrain() != nil && address != nil:
			drained.set()
		}
		return nil
	}, newSignal())
	if err := stream.send(request); err != nil {
		stream.cancel()
		return nil, err
	}
	// If the server has ended the call, the reason arrives as its end.
	_ = stream.call.CloseSend()
	select {
	case <-drained:
		if opened.Load() == nil {
			stream.close()
			return opened.Load(), errNoAnswer()
		}
		go func() {
			defer stream.cancel()
			opened.Load().leave(stream.ended)
		}()
		return opened.Load(), errDraining()
	case <-stream.outdated:
		// What the server has sent before the next stream takes over still arrives.
		time.AfterFunc(closeTimeout, stream.cancel)
		return opened.Load(), errOutdated
	case err := <-stream.ended:
		stream.cancel()
		if err == nil {
			err = &Error{Reason: ConnectionLost, Message: "the server ended the stream", Applied: Unknown}
		}
		return opened.Load(), err
	}
}

func newAnswerAddress(opened *pb.AnswersOpened) *answerAddress {
	return &answerAddress{
		name: opened.GetAddress(), session: opened.GetSession(), ttl: opened.GetSessionTtl().AsDuration(),
		waiting: map[string]chan *Message{}, idle: newSignal(), gone: make(chan struct{}),
	}
}

// expect registers a request. It returns false if no answer can arrive at the address any more.
func (address *answerAddress) expect(id string) (<-chan *Message, bool) {
	address.mu.Lock()
	defer address.mu.Unlock()
	answer := make(chan *Message, 1)
	address.waiting[id] = answer
	address.watchdog.expect()
	return answer, !address.lost
}

func (address *answerAddress) isAwaited() bool {
	address.mu.Lock()
	defer address.mu.Unlock()
	return len(address.waiting) > 0
}

func (address *answerAddress) forget(id string) {
	address.mu.Lock()
	defer address.mu.Unlock()
	delete(address.waiting, id)
	address.idle.set()
}

// hear gives an answer to its request. One that nobody waits for is ignored.
func (address *answerAddress) hear(wire *pb.Message) {
	address.mu.Lock()
	defer address.mu.Unlock()
	if answer := address.waiting[wire.GetCorrelationId()]; answer != nil {
		message := fromWireMessage(wire)
		answer <- &message
		delete(address.waiting, wire.GetCorrelationId())
	}
}

// lose fails all requests, because no answer can arrive any more.
func (address *answerAddress) lose() {
	address.mu.Lock()
	defer address.mu.Unlock()
	if !address.lost {
		address.lost = true
		close(address.gone)
	}
}

// leave waits for the last answers from a broker that stops.
func (address *answerAddress) leave(ended <-chan error) {
	defer address.lose()
	for address.isAwaited() {
		select {
		case <-address.idle:
		case <-ended:
			return
		}
	}
}

// Reply publishes the answer to this message, if it is a request. Settle the message afterwards; a handler returns
// the result. It is no error if nobody waits for the answer any more.
func (delivery *Delivery) Reply(ctx context.Context, answer Message) error {
	if delivery.ReplyTo == "" {
		return errors.New("the message asks for no answer: it has no ReplyTo")
	}
	answer.CorrelationID = delivery.CorrelationID
	wire, err := toWire(&answer)
	if err != nil {
		return err
	}
	// A reply to a frozen broker would hold up the handler for longer than the caller waits.
	limit := replyTimeout
	deadline, hasDeadline := delivery.deadline, !delivery.deadline.IsZero()
	if hasDeadline {
		limit = min(max(time.Until(deadline), deadlineSlack), limit)
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	request := &pb.PublishRequest{Address: delivery.ReplyTo, Messages: []*pb.Message{wire}}
	response := &pb.PublishResponse{}
	err = delivery.session.client.call(ctx, "Publisher/Publish", request, response)
	if err == nil && len(response.GetResults()) == 1 {
		if refused := response.GetResults()[0].GetRefused(); refused != nil {
			err = fromWire(refused)
		}
	}
	isLate := hasDeadline && time.Now().After(deadline) && (isTransient(err) || isUnanswered(err))
	if isLate || hasReason(err, "NO_SUCH_QUEUE") || hasReason(err, "NO_SUCH_TOPIC") {
		return nil
	}
	return err
}

func hasReason(err error, reason string) bool {
	refusal, ok := errors.AsType[*Error](err)
	return ok && refusal.Reason == reason
}
