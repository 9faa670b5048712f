package millrace

import (
	"context"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"millrace.dev/client/internal/pb"
)

const (
	windowBytes     = 16 << 20
	settlementsMax  = 1_000
	outcomesMax     = 100
	noteBytesMax    = 1_024
	slowAfter       = 5 * time.Minute
	leaseAtFirst    = 30 * time.Second
	sessionExpired  = "SESSION_EXPIRED"
	staleDelivery   = "STALE_DELIVERY"
	leasePartExtend = 3 // a lease is extended after a third of its time
	leasePartWaits  = 2 // a message is released if it was buffered for half of its lease
)

type settlement struct {
	delivery *Delivery
	outcome  pb.Settlement_Outcome
	delay    time.Duration
	note     string
}

// session is a consumer's session, which survives lost connections. It extends the leases of all its
// messages. Messages that the program does not take from the buffer for half a lease return to the queue.
type session struct {
	consumeOptions
	client  *Client
	address string
	changed signal
	arrived signal
	done    chan struct{}
	isLate  atomic.Bool // the session has missed the time limit for its end

	mu       sync.Mutex
	id       []byte
	held     map[string]*Delivery
	begun    []*Delivery // taken since the last frame; only these count as failed if the program dies
	buffer   []*Delivery
	takers   int
	due      []settlement
	sent     map[uint64][]settlement
	sequence uint64
	left     int // with a limit: number of messages that may still be requested
	expected int
	owed     uint64 // bytes received since credit was last granted
	pongDue  bool
	draining bool
	// Whether the broker has answered on the current stream.
	hasOpened bool
	paused    bool // buffered messages were released; more are requested when the program takes one
	stopping  bool
	end       error
	lease     time.Duration
	extendAt  time.Time
	pace      pace
	recall    recall
	baselines baselines
}

func newSession(client *Client, address string, options consumeOptions) *session {
	slots := max(options.handlers, 1)
	return &session{
		consumeOptions: options, client: client, address: address,
		changed: newSignal(), arrived: newSignal(), done: make(chan struct{}),
		held: map[string]*Delivery{}, sent: map[uint64][]settlement{}, baselines: baselines{},
		left: options.limit, lease: leaseAtFirst,
		pace: pace{slots: slots, free: slots, ahead: options.prefetch, isFixed: options.hasPrefetch},
	}
}

// take waits for the next message and takes it from the buffer.
func (session *session) take(ctx context.Context) (*Delivery, error) {
	if ctx.Err() != nil {
		return nil, ctx.Err()
	}
	return session.takeBufferedOrWait(ctx)
}

// takeBufferedOrWait is like take, but returns a message that is buffered even if the context has ended.
func (session *session) takeBufferedOrWait(ctx context.Context) (*Delivery, error) {
	session.mu.Lock()
	defer session.mu.Unlock()
	session.takers++
	defer func() { session.takers-- }()
	for session.releaseExpired(); len(session.buffer) == 0; session.releaseExpired() {
		if session.end != nil {
			return nil, session.end
		}
		session.pace.setFree(max(session.pace.free, 1))
		session.changed.set()
		session.mu.Unlock()
		select {
		case <-session.arrived:
			session.mu.Lock()
		case <-session.done:
			session.mu.Lock()
		case <-ctx.Done():
			session.mu.Lock()
			return nil, ctx.Err()
		}
	}
	delivery := session.buffer[0]
	session.buffer = session.buffer[1:]
	session.pace.take()
	delivery.begun = true
	session.begun = append(session.begun, delivery)
	if len(session.buffer) > 0 {
		session.arrived.set()
	}
	if len(session.buffer) == session.pace.ahead/2 {
		session.changed.set()
	}
	return delivery, nil
}

// releaseExpired releases the messages at the front of the buffer that have expired there.
func (session *session) releaseExpired() {
	for len(session.buffer) > 0 {
		first := session.buffer[0]
		if first.expires.IsZero() || time.Now().Before(first.expires) {
			return
		}
		if first.timeLeft > 0 {
			session.client.log.Warn("a request is dropped, because its caller has given up",
				"queue", session.address, "offset", first.Offset)
		}
		// With the delay, the queue expires the message before it would deliver it again.
		first.settled = true
		session.due = append(session.due, settlement{first, pb.Settlement_RELEASE, first.timeLeft, ""})
		session.buffer = session.buffer[1:]
		session.left++
		session.changed.set()
	}
}

// stopTaking releases the buffered messages. The session ends when the program has settled all others. The result is
// true if the program has none.
func (session *session) stopTaking() bool {
	session.mu.Lock()
	defer session.mu.Unlock()
	session.stopping = true
	session.giveBack(session.buffer)
	session.buffer = nil
	session.changed.set()
	for _, delivery := range session.held {
		if !delivery.settled {
			return false
		}
	}
	return true
}

// close releases all messages that are not settled, and ends the session.
func (session *session) close(ctx context.Context) {
	session.mu.Lock()
	session.stopping = true
	for _, delivery := range session.held {
		if !delivery.settled {
			session.giveBack([]*Delivery{delivery})
		}
	}
	session.buffer = nil
	session.mu.Unlock()
	session.changed.set()
	session.waitForEnd(ctx)
}

// waitForEnd waits for a limited time, and not again after the broker has let that pass.
func (session *session) waitForEnd(ctx context.Context) {
	if session.isLate.Load() {
		return
	}
	select {
	case <-session.done:
	case <-ctx.Done():
	case <-time.After(closeTimeout):
		session.isLate.Store(true)
	}
}

func (session *session) giveBack(deliveries []*Delivery) {
	for _, delivery := range deliveries {
		delivery.settled = true
		session.due = append(session.due, settlement{delivery: delivery, outcome: pb.Settlement_RELEASE})
	}
}

func (session *session) isFinished() bool {
	return session.stopping && len(session.held)+len(session.due)+len(session.sent) == 0
}

func (session *session) run() {
	end := errClosed()
	defer func() {
		session.mu.Lock()
		session.forget()
		session.end = end
		session.mu.Unlock()
		close(session.done)
		session.client.mu.Lock()
		delete(session.client.sessions, session)
		session.client.mu.Unlock()
	}()
	var delays delays
	for {
		route, err := session.client.routeTo(session.client.ctx, session.address, 0)
		if err == nil {
			err = session.attempt(route)
		}
		session.mu.Lock()
		if session.hasOpened {
			delays.reset()
		}
		isFinished := session.isFinished()
		switch {
		case err == errOutdated:
		case hasReason(err, sessionExpired) && len(session.id) > 0:
			// A delayed request of an earlier stream can end a stream that was accepted. The session exists then, and the
			// next attempt tells.
			if !session.hasOpened {
				session.forget()
			}
		case err != nil && !isTransient(err):
			end = err
			isFinished = true
		}
		session.resend()
		session.hasOpened = false
		session.mu.Unlock()
		session.client.failed(route, err)
		if isFinished {
			return
		}
		if err != errOutdated && !session.client.pause(session.client.ctx, route, delays.delay(retryAfter(err))) {
			return
		}
	}
}

// attempt runs the session on one stream until the stream ends.
func (session *session) attempt(route *route) error {
	stream, err := openStream[pb.ConsumeReply](session.client, route, "Consumer/Consume")
	if err != nil {
		return err
	}
	defer stream.close()
	stream.listen(func(reply *pb.ConsumeReply) error {
		session.mu.Lock()
		defer session.mu.Unlock()
		session.hasOpened = true
		session.hear(reply)
		session.changed.set()
		return nil
	}, session.changed)
	session.mu.Lock()
	frame := session.opening()
	session.mu.Unlock()
	for {
		if frame != nil {
			if err := stream.send(frame); err != nil {
				return err
			}
		} else {
			session.mu.Lock()
			isFinished := session.isFinished()
			wait := time.Until(session.extendAt)
			if at := session.recallAt(); !at.IsZero() {
				wait = min(wait, time.Until(at))
			}
			mayLeave := session.draining && len(session.held) == 0
			outdated := stream.outdated
			if !session.hasOpened {
				outdated = nil // the client could not resume a session that it does not know yet
			}
			session.mu.Unlock()
			if isFinished {
				return session.sayGoodbye(stream)
			}
			if mayLeave {
				// Without messages, the server does not have to wait for this client.
				_ = stream.call.CloseSend() // fails only if the call has ended
				return errDraining()
			}
			select {
			case err := <-stream.ended:
				return err
			case <-outdated:
				return errOutdated
			case <-session.changed:
			case <-time.After(wait):
			}
		}
		session.mu.Lock()
		session.keepLeases()
		if frame = session.frame(); frame != nil {
			frame.Begun = session.takeBegun()
		}
		session.mu.Unlock()
	}
}

func (session *session) sayGoodbye(stream *stream[pb.ConsumeReply]) error {
	bye := &pb.ConsumeFrame{Frame: &pb.ConsumeFrame_Close{Close: &pb.ConsumeClose{}}}
	if stream.send(bye) == nil && stream.call.CloseSend() == nil {
		select {
		case <-stream.ended:
		case <-time.After(closeTimeout):
			// The server ends the session after its time to live.
		}
	}
	return nil
}

func (session *session) opening() *pb.ConsumeFrame {
	session.expected, session.owed, session.draining, session.pongDue = 0, 0, false, false
	session.recall.isAsked = false
	open := &pb.ConsumeOpen{
		Address: session.address, Consumer: session.name, Session: session.id, Selector: session.selector,
	}
	waiting := 0
	session.begun = nil
	for tag, delivery := range session.held {
		open.Held = append(open.Held, []byte(tag))
		if delivery.begun {
			session.begun = append(session.begun, delivery)
		}
		waiting += delivery.size
	}
	open.Credit = &pb.ConsumeCredit{
		Messages: session.ask(), Bytes: uint64(max(windowBytes-waiting, 1<<20)),
	}
	return &pb.ConsumeFrame{Frame: &pb.ConsumeFrame_Open{Open: open}, Begun: session.takeBegun()}
}

// takeBegun returns the tags of messages that were taken since the last call and are not settled.
func (session *session) takeBegun() [][]byte {
	var tags [][]byte
	for _, delivery := range session.begun {
		if !delivery.settled {
			tags = append(tags, []byte(delivery.tag))
		}
	}
	session.begun = nil
	return tags
}

// frame returns the next frame to send, or nil.
func (session *session) frame() *pb.ConsumeFrame {
	if len(session.due) > 0 {
		return &pb.ConsumeFrame{Frame: &pb.ConsumeFrame_Settle{Settle: session.settlements()}}
	}
	if session.pongDue {
		session.pongDue = false
		return &pb.ConsumeFrame{Frame: &pb.ConsumeFrame_Pong{Pong: &pb.Pong{}}}
	}
	if session.stopping || session.draining {
		return nil
	}
	if frame := session.beginRecall(); frame != nil {
		return frame
	}
	messages := session.ask()
	if messages == 0 && session.owed < windowBytes/2 {
		return nil
	}
	credit := &pb.ConsumeCredit{Messages: messages, Bytes: session.owed}
	session.owed = 0
	return &pb.ConsumeFrame{Frame: &pb.ConsumeFrame_Credit{Credit: credit}}
}

func (session *session) settlements() *pb.SettleBatch {
	type kind struct {
		outcome pb.Settlement_Outcome
		delay   time.Duration
		note    string
	}
	groups := map[kind]*pb.Settlement{}
	session.sequence++
	made := &pb.SettleBatch{Sequence: session.sequence}
	count := 0
	for _, one := range session.due {
		note := strings.ToValidUTF8(one.note[:min(len(one.note), noteBytesMax)], "")
		kind := kind{one.outcome, one.delay, note}
		group := groups[kind]
		if group == nil {
			if len(groups) == outcomesMax {
				break
			}
			group = &pb.Settlement{Outcome: one.outcome, Note: note}
			if one.delay > 0 {
				group.Delay = durationpb.New(one.delay)
			}
			groups[kind] = group
			made.Settlements = append(made.Settlements, group)
		}
		group.Tags = append(group.Tags, []byte(one.delivery.tag))
		if count++; count == settlementsMax {
			break
		}
	}
	session.sent[session.sequence] = slices.Clone(session.due[:count])
	session.due = session.due[count:]
	return made
}

// keepLeases extends leases, and releases messages that were buffered for too long.
func (session *session) keepLeases() {
	now := time.Now()
	if now.Before(session.extendAt) {
		return
	}
	session.extendAt = now.Add(session.lease / leasePartExtend)
	if session.takers == 0 {
		old := now.Add(-session.lease / leasePartWaits)
		stale := 0
		for stale < len(session.buffer) && session.buffer[stale].since.Before(old) {
			stale++
		}
		session.giveBack(session.buffer[:stale])
		session.buffer = session.buffer[stale:]
		session.left += stale
		session.paused = session.paused || stale > 0
	}
	for _, delivery := range session.held {
		if delivery.settled {
			continue
		}
		session.due = append(session.due, settlement{delivery: delivery, outcome: pb.Settlement_EXTEND})
		if now.After(delivery.slowAt) {
			delivery.slowAt = now.Add(slowAfter)
			session.client.log.Warn("a message has been worked on for minutes",
				"queue", session.address, "offset", delivery.Offset)
		}
	}
}

func (session *session) hear(reply *pb.ConsumeReply) {
	switch kind := reply.GetReply().(type) {
	case *pb.ConsumeReply_Opened:
		if len(session.id) > 0 && string(session.id) != string(kind.Opened.GetSession()) {
			session.forget()
		}
		session.id = kind.Opened.GetSession()
	case *pb.ConsumeReply_Deliveries:
		if session.isFinished() {
			return // closing the session releases them
		}
		for _, wire := range kind.Deliveries.GetDeliveries() {
			session.delivered(wire)
		}
	case *pb.ConsumeReply_Results:
		session.settled(kind.Results)
	case *pb.ConsumeReply_Ping:
		session.pongDue = true
	case *pb.ConsumeReply_Lost:
		for _, tag := range kind.Lost.GetTags() {
			session.lose(string(tag))
		}
		session.withdraw()
	case *pb.ConsumeReply_Drain:
		session.draining = true
	case *pb.ConsumeReply_CaughtUp:
		session.endRecall()
	}
}

func (session *session) delivered(wire *pb.Delivery) {
	session.expected = max(session.expected-1, 0)
	size := proto.Size(wire)
	session.owed += uint64(size)
	tag := string(wire.GetTag())
	if session.held[tag] != nil {
		session.left++
		return
	}
	now := time.Now()
	delivery := &Delivery{
		Message: fromWireMessage(wire.GetMessage()), Offset: wire.GetOffset(), Attempts: wire.GetAttempts(),
		EnqueuedAt: wire.GetEnqueuedAt().AsTime(), Death: fromWireDeath(wire.GetMessage().GetDeath()),
		LastAttempt: wire.GetLastAttempt(),

		session: session, tag: tag, size: size, since: now, slowAt: now.Add(slowAfter), lost: make(chan struct{}),
	}
	if left := wire.GetTimeLeft(); left != nil {
		delivery.expires = now.Add(left.AsDuration())
		delivery.deadline = session.baselines.deadline(delivery, wire)
		if !delivery.deadline.IsZero() && delivery.deadline.Before(delivery.expires) {
			delivery.expires, delivery.timeLeft = delivery.deadline, left.AsDuration()
		}
	}
	session.held[tag] = delivery
	if session.stopping {
		session.giveBack([]*Delivery{delivery})
		return
	}
	session.buffer = append(session.buffer, delivery)
	if lease := wire.GetLease().AsDuration(); lease > 0 && lease != session.lease {
		session.lease = lease
		if soon := now.Add(lease / leasePartExtend); soon.Before(session.extendAt) {
			session.extendAt = soon
		}
	}
	session.arrived.set()
}

func (session *session) settled(results *pb.SettleResults) {
	refused := map[string]*Error{}
	for _, refusal := range results.GetRefused() {
		refused[string(refusal.GetTag())] = fromWire(refusal.GetError())
	}
	settlements := session.sent[results.GetSequence()]
	delete(session.sent, results.GetSequence())
	for _, one := range settlements {
		err := refused[one.delivery.tag]
		switch {
		case err != nil && isTransient(err):
			session.due = append(session.due, one)
		case err != nil && one.outcome == pb.Settlement_EXTEND && !one.delivery.settled:
			session.lose(one.delivery.tag)
		case one.outcome != pb.Settlement_EXTEND:
			delete(session.held, one.delivery.tag)
			if err != nil && err.Reason != staleDelivery {
				session.client.log.Error("a message could not be settled",
					"queue", session.address, "offset", one.delivery.Offset, "error", err)
			}
		}
	}
}

func (session *session) lose(tag string) {
	if delivery := session.held[tag]; delivery != nil {
		delete(session.held, tag)
		delivery.lose()
	}
}

// withdraw removes messages whose lease has ended from the buffer.
func (session *session) withdraw() {
	before := len(session.buffer)
	session.buffer = slices.DeleteFunc(session.buffer, func(delivery *Delivery) bool {
		return session.held[delivery.tag] == nil
	})
	session.left += before - len(session.buffer)
}

// resend prepares unconfirmed settlements for the next stream.
func (session *session) resend() {
	var again []settlement
	for _, sequence := range slices.Sorted(maps.Keys(session.sent)) {
		for _, one := range session.sent[sequence] {
			if one.outcome != pb.Settlement_EXTEND {
				again = append(again, one)
			}
		}
	}
	clear(session.sent)
	session.due = append(again, session.due...)
	session.left += session.expected
	session.expected = 0
}

// forget starts a new session, because the broker has ended the old one with all its leases.
func (session *session) forget() {
	session.resend()
	session.id, session.due = nil, nil
	for tag := range session.held {
		session.lose(tag)
	}
	session.withdraw()
}
