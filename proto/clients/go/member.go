package millrace

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"millrace.dev/client/internal/pb"
)

const (
	// A commit waits for more handled messages for this long, or until there are so many.
	commitWithin   = 50 * time.Millisecond
	commitMessages = 64
	// Pause after the first failure with a message. It doubles up to the longest.
	pauseFirst = 100 * time.Millisecond
	pauseMax   = 10 * time.Second
	// Time limit for the last commit and for leaving the group.
	leaveWithin = 5 * time.Second
)

// member is one call of ReadGroup. It commits a message only after its handler has succeeded, and releases a
// partition only while no handler of it runs.
type member struct {
	client   *Client
	handler  GroupHandler
	options  groupOptions
	open     *pb.SubscribeOpen
	reading  context.Context // no handler begins after its end
	stop     context.CancelFunc
	working  context.Context // that of the handlers, which ends after the grace period
	changed  signal          // there may be a frame to send
	finished signal          // a handler has ended

	mu          sync.Mutex
	held        heldPartitions
	running     int
	handled     int       // number of messages since the last commit
	liveUntil   time.Time // until then, the stream shows that the member is in its group; zero without one
	isCommitDue bool
	isPinged    bool
	isLeaving   bool
	failure     error
}

func (member *member) run(ctx context.Context) error {
	member.reading, member.stop = context.WithCancel(ctx)
	defer member.stop()
	working, abandon := context.WithCancel(context.WithoutCancel(ctx))
	member.working = working
	linked, unlink := context.WithCancel(context.WithoutCancel(ctx))
	defer unlink()
	over := make(chan struct{})
	go func() {
		defer close(over)
		if err := member.link(linked); err != nil {
			member.update(func() { member.fail(err) })
		}
	}()
	<-member.reading.Done()
	member.await(member.options.grace)
	abandon()
	running := member.await(lastMoment)
	member.update(func() { member.isLeaving = true })
	select {
	case <-over:
	case <-time.After(leaveWithin):
	}
	member.mu.Lock()
	defer member.mu.Unlock()
	if member.failure == nil && running > 0 {
		return fmt.Errorf("%d handlers of %s ignore that their context has ended", running, member.open.GetAddress())
	}
	return member.failure
}

// await waits for the handlers, at most for this time. It returns how many still run.
func (member *member) await(limit time.Duration) int {
	late := time.After(limit)
	for {
		member.mu.Lock()
		running := member.running
		member.mu.Unlock()
		if running == 0 {
			return 0
		}
		select {
		case <-member.finished:
		case <-late:
			return running
		}
	}
}

// update changes the state. Then it begins the handlers that are possible, and wakes the stream.
func (member *member) update(change func()) {
	member.mu.Lock()
	defer member.mu.Unlock()
	defer member.changed.set()
	change()
	// A process that was suspended may have lost its partitions.
	for member.running < member.options.concurrency && member.reading.Err() == nil && member.isLive() {
		partition := member.held.begin()
		if partition == nil {
			return
		}
		member.running++
		event := newEvent(partition.begun)
		taken := &turn{open: member.open, epoch: partition.epoch}
		event.turn = taken
		runHandler(func() error { return member.handler(member.working, event) }, func(err error) {
			member.update(func() { member.settle(partition, taken, taken.result(err)) })
		})
	}
}

func (member *member) isLive() bool { return time.Now().Before(member.liveUntil) }

func (member *member) fail(err error) {
	if member.failure == nil {
		member.failure = err
	}
	member.stop()
}

func (member *member) settle(partition *heldPartition, taken *turn, err error) {
	member.running--
	partition.isRunning = false
	member.finished.set()
	if err != nil && taken.isCommitted.Load() {
		member.client.log.Error("a handler failed after its commit", "topic", member.open.GetAddress(), "error", err)
		err = nil
	}
	switch {
	case member.working.Err() != nil:
		// The handler was interrupted, so its result says nothing about the message.
	case err != nil && taken.mayCommitLater.Load():
		member.client.log.Warn("a message waits for its commit", "topic", member.open.GetAddress(), "error", err)
		member.pause(partition, refusalPause)
	case err != nil:
		member.repeat(partition, err)
	default:
		member.held.succeed(partition)
		member.handled++
		// The broker sends more only after a commit.
		if len(partition.waiting) == 0 || member.handled >= commitMessages {
			member.isCommitDue = true
		} else if member.handled == 1 {
			time.AfterFunc(commitWithin, func() { member.update(func() { member.isCommitDue = true }) })
		}
	}
}

// repeat gives a failed message another turn after a pause, or ends the call.
func (member *member) repeat(partition *heldPartition, err error) {
	offset := partition.begun.GetOffset()
	member.client.log.Error("handling a message failed", "topic", member.open.GetAddress(),
		"partition", partition.number, "offset", offset, "error", err)
	pause := min(pauseFirst<<min(partition.failures, 10), pauseMax)
	partition.failures++
	if partition.failures == member.options.attemptsMax {
		member.fail(&Error{
			Reason: HandlerFailed, cause: err,
			Message: fmt.Sprintf("the handler has failed %d times with offset %d of partition %d: %v",
				partition.failures, offset, partition.number, err),
			Metadata: map[string]string{"partition": fmt.Sprint(partition.number), "offset": fmt.Sprint(offset)},
		})
		return
	}
	member.pause(partition, pause)
}

func (member *member) pause(partition *heldPartition, pause time.Duration) {
	partition.pause = time.AfterFunc(pause, func() {
		member.update(func() {
			partition.pause = nil
			member.held.queue(partition)
		})
	})
}

// link opens one stream after the other, until the member has left or an error is final.
func (member *member) link(ctx context.Context) error {
	client := member.client
	var delays delays
	for {
		// The leader of the first partition forwards what others lead.
		route, err := client.routeTo(ctx, member.open.GetAddress(), 0)
		if err == nil {
			err = member.attempt(ctx, route, &delays)
		}
		switch {
		case err == nil || ctx.Err() != nil:
			return nil
		case err == errOutdated:
			continue
		case !isWorthAnotherStream(err):
			return err
		}
		client.failed(route, err)
		if !client.pause(ctx, route, delays.delay(retryAfter(err))) {
			return nil
		}
	}
}

// isWorthAnotherStream reports whether a member goes on after an error. One that was removed joins again.
func isWorthAnotherStream(err error) bool {
	refusal, ok := errors.AsType[*Error](err)
	return isTransient(err) ||
		ok && (isUnavailable(refusal.Reason) || refusal.Reason == "REVISION_CONFLICT")
}

// attempt uses one stream until it ends. It returns nil if the member has left.
func (member *member) attempt(ctx context.Context, route *route, delays *delays) error {
	stream, err := openStream[pb.SubscribeReply](member.client, route, "StreamReader/Subscribe")
	if err != nil {
		return err
	}
	// The timer also ends a send that waits for a server that stands still.
	silence := time.AfterFunc(member.options.session/2, stream.cancel)
	defer func() {
		stream.close()
		silence.Stop()
		member.update(func() { member.liveUntil, member.isPinged = time.Time{}, false })
		if stream.count.Load() > 0 {
			delays.reset()
		}
	}()
	if ctx.Err() != nil {
		return ctx.Err()
	}
	defer context.AfterFunc(ctx, stream.cancel)()
	frame := member.opening()
	stream.listen(func(reply *pb.SubscribeReply) (err error) {
		silence.Reset(member.options.session / 2)
		member.update(func() { err = member.hear(reply) })
		return err
	}, member.changed)
	for ; ; frame = member.frame() {
		if frame != nil {
			if err := stream.send(frame); err != nil {
				return err
			}
			if frame.GetLeave() != nil {
				return <-stream.ended
			}
			continue
		}
		select {
		case <-member.changed:
		case <-stream.outdated:
			return errOutdated
		case err := <-stream.ended:
			if err == nil {
				return errDraining()
			}
			return err
		}
	}
}

func (member *member) opening() *pb.SubscribeFrame {
	member.mu.Lock()
	defer member.mu.Unlock()
	member.open.Attempt++
	open := proto.CloneOf(member.open)
	open.Held, member.isCommitDue = member.held.dropWaiting(), true
	return &pb.SubscribeFrame{Frame: &pb.SubscribeFrame_Open{Open: open}}
}

func (member *member) hear(reply *pb.SubscribeReply) error {
	if !member.liveUntil.IsZero() && !member.isLive() {
		// The reply has waited for a suspended process.
		return errNoAnswer()
	}
	member.liveUntil = time.Now().Add(member.options.session / 2)
	switch kind := reply.GetReply().(type) {
	case *pb.SubscribeReply_Assigned:
		member.held.assign(kind.Assigned)
	case *pb.SubscribeReply_Revoke:
		member.held.revoke(kind.Revoke.GetPartition())
	case *pb.SubscribeReply_Messages:
		for _, stored := range kind.Messages.GetMessages() {
			member.held.add(stored)
		}
	case *pb.SubscribeReply_Ping:
		member.isPinged = true
	case *pb.SubscribeReply_Gap:
		member.client.logGap(member.open.GetAddress(), kind.Gap)
	}
	return nil
}

// frame returns the next frame, or nil if there is nothing to say.
func (member *member) frame() *pb.SubscribeFrame {
	member.mu.Lock()
	defer member.mu.Unlock()
	if member.liveUntil.IsZero() {
		return nil
	}
	if released := member.held.release(); released != nil {
		return &pb.SubscribeFrame{Frame: &pb.SubscribeFrame_Released{Released: released}}
	}
	switch {
	case member.isPinged:
		member.isPinged = false
		return &pb.SubscribeFrame{Frame: &pb.SubscribeFrame_Pong{Pong: &pb.Pong{}}}
	case len(member.held.uncommitted) > 0 && (member.isCommitDue || member.isLeaving):
		member.isCommitDue, member.handled = false, 0
		return &pb.SubscribeFrame{Frame: &pb.SubscribeFrame_Commit{Commit: member.held.commit()}}
	case member.isLeaving:
		return &pb.SubscribeFrame{Frame: &pb.SubscribeFrame_Leave{Leave: &pb.Leave{}}}
	}
	return nil
}
