package millrace

import (
	"slices"
	"time"

	"millrace.dev/client/internal/pb"
)

const (
	// The buffer has as many messages as the program handles within this time.
	aheadTime   = 200 * time.Millisecond
	prefetchMax = 4096
	// The buffer returns to the queue if one of its messages has waited for this long.
	bufferedMax = 500 * time.Millisecond
)

// pace measures how fast a program handles messages, and decides how many the client requests for it.
type pace struct {
	slots   int // number of messages that the program can handle at the same time
	free    int // number of messages that it could begin now
	ahead   int // number of messages to buffer besides those
	isFixed bool

	taken   int
	busy    time.Duration // mean time for which a slot has been in use
	busyAt  time.Time     // when `busy` was last updated
	since   progress      // start of the measurement
	changed progress      // when `ahead` was last computed
}

type progress struct {
	ended int
	busy  time.Duration
}

func (pace *pace) setFree(free int) {
	if free != pace.free {
		pace.progress()
		pace.free = free
	}
}

func (pace *pace) take() {
	pace.taken++
	pace.setFree(max(pace.free-1, 0))
}

func (pace *pace) progress() progress {
	now, used := time.Now(), pace.slots-pace.free
	if used > 0 {
		pace.busy += now.Sub(pace.busyAt) / time.Duration(pace.slots) * time.Duration(used)
	}
	pace.busyAt = now
	return progress{pace.taken - used, pace.busy}
}

// adjust sets the size of the buffer from the messages that the program has finished. It at most doubles each time.
func (pace *pace) adjust() {
	now := pace.progress()
	fresh := now.ended - pace.changed.ended
	if pace.isFixed || fresh <= 0 || fresh < pace.ahead/4 && now.busy-pace.changed.busy < aheadTime {
		return
	}
	ended, busy := now.ended-pace.since.ended, max(now.busy-pace.since.busy, time.Microsecond)
	pace.ahead = min(int(time.Duration(ended)*aheadTime/busy), max(pace.ahead*2, 1), prefetchMax)
	pace.changed = now
	// Handlers that began together end together, so a measurement covers all of them.
	if busy >= aheadTime && ended >= pace.slots {
		pace.since = now
	}
}

// forget empties the buffer, because the measurement has turned out to be wrong.
func (pace *pace) forget() {
	now := pace.progress()
	pace.ahead, pace.since, pace.changed = 0, now, now
}

// missing returns how many messages to request, if this many are buffered or requested.
func (pace *pace) missing(coming, free int) int {
	if (coming-free)*2 > pace.ahead {
		return 0
	}
	return free + pace.ahead - coming
}

// recall is the progress of returning the buffer to the queue.
type recall struct {
	isAsked       bool        // the broker has yet to confirm that it sends no more messages
	returned      []*Delivery // while their release is unconfirmed, the broker could send later messages before them
	hasAskedLevel bool        // whether the session has asked for the feature level
}

// ask returns the number of messages to request now, and counts them as expected.
func (session *session) ask() uint32 {
	pace, recall := &session.pace, &session.recall
	recall.returned = slices.DeleteFunc(recall.returned, func(one *Delivery) bool { return session.held[one.tag] != one })
	if session.stopping || recall.isAsked || len(recall.returned) > 0 || session.paused && session.takers == 0 {
		return 0
	}
	session.paused = false
	pace.adjust()
	free := min(pace.free, prefetchMax)
	if pace.isFixed && session.handlers == 0 {
		// For Consume, Prefetch is the whole buffer.
		free = 0
	}
	messages := pace.missing(len(session.buffer)+session.expected, free)
	if session.limit > 0 {
		messages = min(messages, session.left)
		session.left -= messages
	}
	session.expected += messages
	return uint32(messages)
}

// occupy notes that a batch begins with this many messages missing, which its handler cannot take any more.
func (session *session) occupy(messages int) {
	session.mu.Lock()
	defer session.mu.Unlock()
	session.pace.taken += messages
	session.pace.setFree(max(session.pace.free-messages, 0))
}

// vacate notes that a worker can begin this many more messages.
func (session *session) vacate(messages int) {
	session.mu.Lock()
	defer session.mu.Unlock()
	session.pace.setFree(session.pace.free + messages)
	if len(session.buffer) <= session.pace.free+session.pace.ahead/2 {
		session.changed.set()
	}
}

// recallAt returns when the buffer returns to the queue, or the zero time if it stays.
func (session *session) recallAt() time.Time {
	recall := &session.recall
	if len(session.buffer) == 0 || session.pace.isFixed || recall.isAsked || !session.hasOpened ||
		session.draining || recall.hasAskedLevel && session.client.level.Load() < levelOfSessions {
		return time.Time{}
	}
	return session.buffer[0].since.Add(bufferedMax)
}

// beginRecall returns the frame that voids the session's credit, if the program leaves its buffer waiting. With credit
// left, released messages would come straight back.
func (session *session) beginRecall() *pb.ConsumeFrame {
	if at := session.recallAt(); at.IsZero() || time.Now().Before(at) {
		return nil
	}
	if client := session.client; client.level.Load() < levelOfSessions {
		session.recall.hasAskedLevel = true
		go func() {
			// Without the level, messages return after half of their lease.
			_ = client.askLevel(client.ctx, levelOfSessions, "returning the buffer")
			session.changed.set()
		}()
		return nil
	}
	session.recall.isAsked = true
	return &pb.ConsumeFrame{Frame: &pb.ConsumeFrame_Drain{Drain: &pb.ConsumeDrain{}}}
}

// endRecall releases the buffer, now that the broker sends no more messages.
func (session *session) endRecall() {
	session.recall.isAsked, session.recall.returned = false, session.buffer
	session.giveBack(session.buffer)
	session.left += session.expected + len(session.buffer)
	session.buffer, session.expected, session.paused = nil, 0, true
	session.pace.forget()
}
