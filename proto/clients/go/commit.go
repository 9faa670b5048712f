package millrace

import (
	"context"
	"crypto/rand"
	"errors"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"millrace.dev/client/internal/pb"
)

// refusalPause is the time until a handler gets its message again after a temporary refusal of its commit.
const refusalPause = time.Second

// Commit accepts deliveries, publishes messages and moves a group's cursors: all or nothing. Send reports the mistakes
// in its parts. It is not safe for concurrent use.
type Commit struct {
	client     *Client
	request    *pb.CommitRequest
	deliveries []*Delivery
	events     []*Event
	mistake    error
	doubtSince time.Time // start of the first Send that may have committed
}

// Committed is the result of a commit.
type Committed struct {
	Duplicate bool // an earlier attempt had already committed
	Arrived   bool // false if messages are still on their way to a target that is full or has no leader
}

// Commit returns an empty commit. Sending it needs feature level 5.
func (client *Client) Commit() *Commit {
	return &Commit{client: client, request: &pb.CommitRequest{}}
}

// Accept accepts a delivery of a queue with the commit. From now on, returning from its handler does not accept it.
func (commit *Commit) Accept(delivery *Delivery) *Commit {
	delivery.commits.isInCommit.Store(true)
	if commit.mayAdd(nil) {
		if len(commit.deliveries) == 0 {
			commit.request.Settlements = []*pb.Settlement{{Outcome: pb.Settlement_ACCEPT}}
		}
		accepted := commit.request.Settlements[0]
		accepted.Tags = append(accepted.Tags, []byte(delivery.tag))
		commit.deliveries = append(commit.deliveries, delivery)
	}
	return commit
}

// Publish publishes a message with the commit. Its payload must not change until Send has returned.
func (commit *Commit) Publish(address string, message Message) *Commit {
	whole, wrongAddress := commit.client.address(address, "")
	wire, wrongMessage := toWire(&message)
	if commit.mayAdd(errors.Join(wrongAddress, wrongMessage)) {
		commit.request.Publishes = append(commit.request.Publishes, &pb.CommitPublish{Address: whole, Message: wire})
	}
	return commit
}

// Advance moves the group's cursor past a message that a handler of ReadGroup has got. From now on, returning from the
// handler does not move the cursor.
func (commit *Commit) Advance(event *Event) *Commit {
	if event.turn != nil {
		event.turn.isInCommit.Store(true)
	}
	var mistake error
	if event.turn == nil || len(commit.events) > 0 && commit.events[0].turn.open != event.turn.open {
		mistake = errInvalid("a commit takes the messages of one call of ReadGroup")
	}
	if commit.mayAdd(mistake) {
		open, before := event.turn.open, commit.request.GetCursors()
		cursor := &pb.CommitCursor{
			Topic: open.GetAddress(), Partition: event.Partition, First: event.Offset, Next: event.Offset + 1,
		}
		commit.request.Cursors = &pb.CommitCursors{
			Group: open.GetGroup(), Member: open.GetMember(), Instance: open.GetInstance(),
			Epoch: max(before.GetEpoch(), event.turn.epoch), Cursors: append(before.GetCursors(), cursor),
		}
		commit.events = append(commit.events, event)
	}
	return commit
}

// Send commits, and repeats the call safely after transient errors. After an error with Applied: NotApplied nothing has
// changed. After one with Unknown, Send may be called again: the commit takes effect at most once.
func (commit *Commit) Send(ctx context.Context) (_ Committed, err error) {
	if commit.mistake != nil {
		return Committed{}, commit.explain(commit.mistake)
	}
	if commit.request.Id == nil {
		commit.request.Id = []byte(rand.Text())
	}
	if tracer := commit.client.tracer; tracer != nil {
		for _, one := range commit.request.Publishes {
			traceParent, end := tracer.Send(ctx, one.Address)
			one.Message.Traceparent = fallback(one.Message.Traceparent, traceParent)
			defer func() { end(err) }()
		}
	}
	for _, delivery := range commit.deliveries {
		delivery.beginCommit()
		defer func() { delivery.endCommit(err) }()
	}
	for _, event := range commit.events {
		defer func() { event.turn.mayCommitLater.Store(mayCommitLater(err)) }()
	}
	start, response := time.Now(), &pb.CommitResponse{}
	note := func(err error) { commit.note(err, start) }
	commit.setAge()
	choose := func() (*route, error) { return commit.route(ctx) }
	if err := commit.client.callObserved(ctx, choose, "Committer/Commit", commit.request, response, note); err != nil {
		failure := commit.explain(err)
		if failure.Reason == staleDelivery && failure.Metadata["part"] == "cursors" && len(commit.events) == 1 {
			// An earlier commit has moved the cursor past the message.
			commit.events[0].turn.isCommitted.Store(true)
		}
		return Committed{}, failure
	}
	note(nil)
	for _, event := range commit.events {
		event.turn.isCommitted.Store(true)
	}
	return Committed{Duplicate: response.GetDuplicate(), Arrived: response.GetArrived()}, nil
}

// mayAdd keeps the first mistake, and reports whether there is none.
func (commit *Commit) mayAdd(mistake error) bool {
	if commit.request.Id != nil {
		mistake = errInvalid("the commit was sent, and cannot change any more")
	}
	if commit.mistake == nil && mistake != nil {
		commit.mistake = &Error{Reason: "INVALID_ARGUMENT", Message: mistake.Error()}
	}
	return commit.mistake == nil
}

// note prepares the request for the attempt after one with this result.
func (commit *Commit) note(err error, start time.Time) {
	failure := &Error{Applied: Unknown}
	errors.As(err, &failure)
	switch {
	case failure.Metadata["outcome"] == "refused":
		// The refusal is final for the id.
		commit.request.Id, commit.doubtSince = []byte(rand.Text()), time.Time{}
	case failure.Applied != NotApplied && !isUnimplemented(err) && commit.doubtSince.IsZero():
		commit.doubtSince = start
	}
	commit.setAge()
}

func (commit *Commit) setAge() {
	commit.request.Age = nil
	if !commit.doubtSince.IsZero() {
		commit.request.Age = durationpb.New(time.Since(commit.doubtSince))
	}
}

// explain returns the error with what is known about all attempts.
func (commit *Commit) explain(err error) *Error {
	found := &Error{Reason: Cancelled, Message: err.Error(), cause: err}
	errors.As(err, &found)
	failure := *found
	failure.Applied = Unknown
	if commit.doubtSince.IsZero() {
		failure.Applied = NotApplied
	}
	return &failure
}

// mayCommitLater reports whether the cause is the state of a target or a broker, and not the content of the commit.
func mayCommitLater(err error) bool {
	refusal, ok := errors.AsType[*Error](err)
	if !ok {
		return false
	}
	switch refusal.Reason {
	case "QUEUE_FULL", "PAUSED", "QUOTA_EXCEEDED", "DISK_FULL", "OVERLOADED":
		return true
	}
	return refusal.Retryable()
}

// beginCommit holds back the news of a lost lease, since the commit itself ends the lease.
func (delivery *Delivery) beginCommit() {
	delivery.session.mu.Lock()
	defer delivery.session.mu.Unlock()
	delivery.isCommitting = true
}

func (delivery *Delivery) endCommit(err error) {
	session := delivery.session
	session.mu.Lock()
	defer session.mu.Unlock()
	if err == nil {
		delivery.settled = true
		delivery.commits.isCommitted.Store(true)
		delete(session.held, delivery.tag)
		session.changed.set()
	} else if delivery.isLossDue {
		close(delivery.lost)
	}
	delivery.isCommitting, delivery.isLossDue = false, false
	delivery.commits.mayCommitLater.Store(mayCommitLater(err))
}

// lose ends the lease for the program. The caller holds the session's lock.
func (delivery *Delivery) lose() {
	delivery.settled, delivery.isLossDue = true, delivery.isCommitting
	if !delivery.isCommitting {
		close(delivery.lost)
	}
}

// route returns the route to the leader of the first input.
func (commit *Commit) route(ctx context.Context) (*route, error) {
	if len(commit.deliveries) > 0 {
		return commit.client.routeTo(ctx, commit.deliveries[0].session.address, 0)
	}
	if cursors := commit.request.GetCursors().GetCursors(); len(cursors) > 0 {
		return commit.client.routeTo(ctx, cursors[0].GetTopic(), cursors[0].GetPartition())
	}
	return commit.client.given()
}
