package millrace

import (
	"context"
	"slices"
	"time"
)

// item is a message without an answer.
type item struct {
	record  []byte
	key     messageKey // determines the partition, unless the publisher has a fixed one
	named   bool       // has a dedup id; repeats are recognised by it, not by the number of the batch
	alone   bool
	since   time.Time
	decided func(Receipt, error)
	caller  context.Context // that of Publish; nil for Send, whose messages are never given up
	index   uint64          // for Send: the number of earlier calls
}

func (item *item) isWanted() bool { return item.caller == nil || item.caller.Err() == nil }

func errGivenUp(ctx context.Context) error {
	return &Error{Reason: Cancelled, Message: "no answer yet: " + ctx.Err().Error(), Applied: Unknown, cause: ctx.Err()}
}

// batch is a batch of messages, which are stored either all or not at all. The broker recognises a repeated
// batch by its number.
type batch struct {
	items     []*item
	number    uint64
	sentAt    time.Time
	attempted bool // an earlier attempt has an unknown outcome
}

func (batch *batch) size() int {
	size := 0
	for _, item := range batch.items {
		size += len(item.record)
	}
	return size
}

// isWanted reports whether somebody waits for a part of the batch. A batch that was sent cannot change.
func (batch *batch) isWanted() bool { return slices.ContainsFunc(batch.items, (*item).isWanted) }

// dropGivenUp removes the messages that would be sent next, as long as their callers have given up.
func (publisher *Publisher) dropGivenUp() {
	for len(publisher.again) > 0 && !publisher.again[0].isWanted() {
		first := publisher.again[0]
		publisher.again = publisher.again[1:]
		delete(publisher.undecided, first.number)
		for _, item := range first.items {
			item.decided(Receipt{}, errGivenUp(item.caller))
		}
		publisher.release(first.items)
	}
	for len(publisher.waiting) > 0 && !publisher.waiting[0].isWanted() {
		first := publisher.waiting[:1]
		publisher.waiting = publisher.waiting[1:]
		publisher.failItems(first, errGivenUp(first[0].caller))
	}
}

func (publisher *Publisher) oldBatches() []*batch {
	var batches []*batch
	size := 0
	for ; len(publisher.again) > 0 && len(batches) < frameBatchesMax; publisher.dropGivenUp() {
		next := publisher.again[0]
		cost := next.size()
		if len(batches) > 0 && size+cost > frameBytesMax || !publisher.pay(len(next.items), cost) {
			break
		}
		size += cost
		batches = append(batches, next)
		publisher.again = publisher.again[1:]
	}
	return batches
}

func (publisher *Publisher) newBatches() []*batch {
	var batches []*batch
	open := map[messageKey]*batch{}
	count, size := 0, 0
	for ; len(publisher.waiting) > 0 && count < frameMessagesMax; publisher.dropGivenUp() {
		next := publisher.waiting[0]
		shared := open[next.key]
		if next.alone {
			shared = nil
		}
		if count > 0 && size+len(next.record) > frameBytesMax ||
			shared == nil && len(batches) == frameBatchesMax || !publisher.pay(1, len(next.record)) {
			break
		}
		publisher.waiting = publisher.waiting[1:]
		count, size = count+1, size+len(next.record)
		if shared != nil {
			shared.items = append(shared.items, next)
			continue
		}
		made := &batch{items: []*item{next}, number: publisher.number, sentAt: time.Now()}
		publisher.undecided[made.number] = struct{}{}
		publisher.number++
		batches = append(batches, made)
		if next.alone {
			// Later messages with this key must not join an earlier batch.
			delete(open, next.key)
		} else {
			open[next.key] = made
		}
	}
	return batches
}

func (publisher *Publisher) pay(messages, bytes int) bool {
	if publisher.messages < uint64(messages) || publisher.bytes < uint64(bytes) {
		return false
	}
	publisher.messages -= uint64(messages)
	publisher.bytes -= uint64(bytes)
	return true
}
