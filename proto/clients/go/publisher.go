package millrace

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	"millrace.dev/client/internal/pb"
)

const (
	// Size of the buffer for messages without an answer. Send waits while it is full.
	roomBytes = 16 << 20
	// Estimated overhead of a message in this buffer.
	itemCostBytes      = 256
	frameMessagesMax   = 10_000
	frameBatchesMax    = 256
	frameBytesMax      = 1 << 20
	framesInFlightMax  = 64
	publisherIdleAfter = 10 * time.Second
	// A message of at least this size gets a batch of its own, because a broker refuses whole batches.
	aloneBytes = 64 << 10
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Publisher publishes messages to one address in batches, and keeps their order.
type Publisher struct {
	client    *Client
	address   string
	partition *uint32 // nil if the broker chooses one for each message
	producer  []byte
	changed   signal
	sends     atomic.Uint64 // number of calls of Send

	mu        sync.Mutex
	room      int
	free      chan struct{} // closed when the buffer has room, or all messages are answered
	running   bool
	waiting   []*item
	again     []*batch
	sent      map[uint64][]*batch
	number    uint64
	undecided map[uint64]struct{}
	messages  uint64 // credit from the server
	bytes     uint64
	draining  bool
	pause     time.Duration
	failures  FlushError

	hasDecided bool // whether the current stream has had an answer
}

// Publish publishes a message, and returns when it is stored. If the context ends earlier, the message is not sent
// any more, but may be on its way already: the error then has Applied: Unknown, and the context's error inside.
func (client *Client) Publish(ctx context.Context, address string, message Message) (Receipt, error) {
	client.mu.Lock()
	if client.publishers == nil {
		client.mu.Unlock()
		return Receipt{}, errClosed()
	}
	publisher := client.publishers[address]
	if publisher == nil {
		publisher = client.Publisher(address)
		client.publishers[address] = publisher
	}
	client.mu.Unlock()
	type answer struct {
		receipt Receipt
		err     error
	}
	answers := make(chan answer, 1)
	decided := func(receipt Receipt, err error) { answers <- answer{receipt, err} }
	if err := publisher.send(ctx, &message, &item{caller: ctx, decided: decided}); err != nil {
		return Receipt{}, err
	}
	select {
	case answer := <-answers:
		return answer.receipt, answer.err
	case <-ctx.Done():
		return Receipt{}, errGivenUp(ctx)
	}
}

// Publisher returns the publisher for an address.
func (client *Client) Publisher(address string) *Publisher {
	producer := make([]byte, 16)
	_, _ = rand.Read(producer) // documented never to fail
	return &Publisher{
		client: client, address: address, producer: producer, changed: newSignal(),
		room: roomBytes, free: make(chan struct{}),
		sent: map[uint64][]*batch{}, undecided: map[uint64]struct{}{},
	}
}

// PartitionPublisher returns a publisher that sends all messages to one partition of a topic, regardless of
// their keys.
func (client *Client) PartitionPublisher(address string, partition uint32) *Publisher {
	publisher := client.Publisher(address)
	publisher.partition = &partition
	return publisher
}

// Send adds a message to the buffer, and waits only while the buffer is full. Flush returns the result.
func (publisher *Publisher) Send(ctx context.Context, message Message) error {
	return publisher.send(ctx, &message, &item{index: publisher.sends.Add(1) - 1, decided: func(Receipt, error) {}})
}

// Flush waits until the broker has answered all messages. If some were not stored since the last Flush, the error is a
// *FlushError, which names them.
func (publisher *Publisher) Flush(ctx context.Context) error {
	for {
		publisher.mu.Lock()
		if !publisher.hasWork() {
			failures := publisher.failures.take()
			publisher.client.setBusy(publisher, publisher.running)
			publisher.mu.Unlock()
			return failures
		}
		free := publisher.free
		publisher.mu.Unlock()
		select {
		case <-free:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func (publisher *Publisher) send(ctx context.Context, message *Message, next *item) error {
	if ctx.Err() != nil {
		return ctx.Err()
	}
	kind := ""
	if publisher.partition != nil {
		kind = "topic"
	}
	address, err := publisher.client.address(publisher.address, kind)
	if err != nil {
		return err
	}
	if publisher.client.tracer != nil {
		return publisher.sendTraced(ctx, address, message, next)
	}
	return publisher.enqueue(ctx, address, message, next)
}

// enqueue adds a message for a complete address to the buffer. Unless it returns an error, the item is decided later.
func (publisher *Publisher) enqueue(ctx context.Context, address string, message *Message, next *item) error {
	wire, err := toWire(message)
	if err != nil {
		return err
	}
	key, field := message.key(), newerField(wire)
	if publisher.partition != nil {
		key, field = messageKey{}, "ignore_keys"
	}
	if field != "" {
		if err := publisher.client.requireLevel(ctx, field); err != nil {
			return err
		}
	}
	length := proto.Size(wire)
	record := binary.AppendUvarint(make([]byte, 0, length+binary.MaxVarintLen32), uint64(length))
	if record, err = (proto.MarshalOptions{}).MarshalAppend(record, wire); err != nil {
		return err
	}
	named := message.DedupID != ""
	next.record, next.key, next.named, next.alone = record, key, named, named || length >= aloneBytes
	publisher.mu.Lock()
	for publisher.room <= 0 {
		free := publisher.free
		publisher.mu.Unlock()
		select {
		case <-free:
		case <-ctx.Done():
			return ctx.Err()
		}
		publisher.mu.Lock()
	}
	next.since = time.Now()
	publisher.room -= len(record) + itemCostBytes
	publisher.waiting = append(publisher.waiting, next)
	if !publisher.running {
		publisher.running = true
		publisher.client.setBusy(publisher, true)
		go publisher.run(address)
	}
	publisher.mu.Unlock()
	publisher.changed.set()
	return nil
}

func (publisher *Publisher) hasWork() bool {
	return len(publisher.waiting)+len(publisher.again)+len(publisher.sent) > 0
}

// run sends messages until all are answered. It keeps the stream for a while, in case more messages follow.
func (publisher *Publisher) run(address string) {
	client, partition := publisher.client, uint32(0)
	// The leader of the first partition forwards what others lead.
	if publisher.partition != nil {
		partition = *publisher.partition
	}
	var delays delays
	for {
		route, err := client.routeTo(client.ctx, address, partition)
		if err == nil {
			err = publisher.attempt(route, address)
		}
		isReplaced := err == errOutdated
		if isReplaced {
			err = nil
		}
		publisher.mu.Lock()
		publisher.streamEnded(err)
		if publisher.hasDecided {
			delays.reset()
		}
		if err == nil && publisher.draining {
			err = errDraining()
		}
		pause := publisher.pause
		isOver := publisher.endIfIdle()
		publisher.mu.Unlock()
		client.failed(route, err)
		if isOver {
			return
		}
		if (!isReplaced || pause > 0) && !client.pause(client.ctx, route, delays.delay(pause)) {
			publisher.mu.Lock()
			publisher.streamEnded(errClosed())
			publisher.endIfIdle()
			publisher.mu.Unlock()
			return
		}
	}
}

// endIfIdle notes that nothing runs any more, if there is nothing to do.
func (publisher *Publisher) endIfIdle() bool {
	if publisher.hasWork() {
		return false
	}
	publisher.running = false
	publisher.client.setBusy(publisher, publisher.failures.Count > 0)
	return true
}

// attempt sends messages on one stream until the stream ends.
func (publisher *Publisher) attempt(route *route, address string) error {
	publisher.mu.Lock()
	publisher.messages, publisher.bytes, publisher.pause = 0, 0, 0
	publisher.draining, publisher.hasDecided = false, false
	publisher.mu.Unlock()
	stream, err := openStream[pb.PublishReply](publisher.client, route, "Publisher/PublishStream")
	if err != nil {
		return err
	}
	defer stream.close()
	stream.listen(func(reply *pb.PublishReply) error {
		publisher.mu.Lock()
		defer publisher.mu.Unlock()
		defer publisher.changed.set()
		switch kind := reply.GetReply().(type) {
		case *pb.PublishReply_Credit:
			publisher.messages += uint64(kind.Credit.GetMessages())
			publisher.bytes += kind.Credit.GetBytes()
		case *pb.PublishReply_Drain:
			publisher.draining = true
		case *pb.PublishReply_Decision:
			publisher.hasDecided = true
			return publisher.decide(kind.Decision)
		}
		return nil
	}, publisher.changed)
	isOutdated := false
	for sequence := uint64(1); ; {
		publisher.mu.Lock()
		var frame *pb.PublishFrame
		if !isOutdated {
			frame = publisher.frame(address, sequence)
		}
		isAnswered := len(publisher.sent) == 0
		isOver := publisher.draining && isAnswered
		isIdle := !publisher.hasWork()
		publisher.mu.Unlock()
		if frame != nil {
			sequence++
			if err := stream.send(frame); err != nil {
				return err
			}
			continue
		}
		if isOver {
			return nil
		}
		if isOutdated && isAnswered {
			return errOutdated
		}
		wait := time.Hour
		if isIdle {
			wait = publisherIdleAfter
		}
		select {
		case err := <-stream.ended:
			return err
		case <-publisher.changed:
		case <-stream.outdated:
			isOutdated = true
		case <-time.After(wait):
			if isIdle {
				return nil
			}
		}
	}
}

// frame creates the next frame from the waiting messages, in order. It returns nil if there are none, or no
// credit is left.
func (publisher *Publisher) frame(address string, sequence uint64) *pb.PublishFrame {
	if publisher.draining || len(publisher.sent) >= framesInFlightMax {
		return nil
	}
	publisher.dropGivenUp()
	batches := publisher.oldBatches()
	if len(publisher.again) == 0 && len(batches) == 0 {
		batches = publisher.newBatches()
	}
	if len(batches) == 0 {
		return nil
	}
	floor := batches[0].number
	for number := range publisher.undecided {
		floor = min(floor, number)
	}
	frame := &pb.PublishFrame{
		Sequence: sequence, Address: address, Partition: publisher.partition, IgnoreKeys: publisher.partition != nil,
	}
	for _, batch := range batches {
		records := batch.items[0].record
		if len(batch.items) > 1 {
			records = make([]byte, 0, batch.size())
			for _, item := range batch.items {
				records = append(records, item.record...)
			}
		}
		wire := &pb.RecordBatch{
			Count: uint32(len(batch.items)), Crc32C: crc32.Checksum(records, castagnoli), Records: records,
		}
		if !batch.items[0].named {
			wire.Producer = &pb.Producer{Id: publisher.producer, Sequence: batch.number, Floor: floor}
			if batch.attempted {
				wire.AgeMs = uint64(time.Since(batch.sentAt).Milliseconds())
			}
		}
		frame.Batches = append(frame.Batches, wire)
	}
	publisher.sent[sequence] = batches
	return frame
}

func (publisher *Publisher) decide(decision *pb.PublishDecision) error {
	batches := publisher.sent[decision.GetSequence()]
	if len(batches) != len(decision.GetResults()) {
		return &Error{Reason: Protocol, Message: "a decision does not fit its frame", Applied: Unknown}
	}
	delete(publisher.sent, decision.GetSequence())
	for place, batch := range batches {
		result := decision.GetResults()[place]
		if ack := result.GetAcknowledged(); ack != nil {
			publisher.acknowledged(batch, ack)
		} else {
			publisher.refused(batch, fromWire(result.GetRefused()))
		}
	}
	return nil
}

func (publisher *Publisher) acknowledged(batch *batch, ack *pb.Acknowledgement) {
	delete(publisher.undecided, batch.number)
	isOfTopic := !strings.HasPrefix(publisher.address, "queue/")
	for place, item := range batch.items {
		receipt := Receipt{
			Partition: ack.GetPartition(), Replicas: ack.GetReplicas(), Duplicate: ack.GetDuplicate(),
			Synced: ack.GetDurability() == pb.Durability_MAJORITY_SYNCED, isOfTopic: isOfTopic,
		}
		if ack.GetOffsets() != nil {
			receipt.Offset = ack.GetOffsets().GetFirst() + uint64(place)
		}
		item.decided(receipt, nil)
	}
	publisher.release(batch.items)
}

func (publisher *Publisher) refused(batch *batch, err *Error) {
	isAtFault := err.Reason == "INVALID_ARGUMENT" || err.Reason == "MESSAGE_TOO_LARGE"
	switch {
	case isTransient(err) && time.Since(batch.items[0].since) < publisher.client.timeout:
		// Send nothing more on this stream, so that later messages cannot overtake this batch.
		publisher.draining = true
		publisher.pause = max(publisher.pause, err.RetryAfter)
		batch.attempted = batch.attempted || err.Applied != NotApplied
		publisher.putBack(batch)
	case isAtFault && len(batch.items) > 1 && !batch.attempted:
		// Only some of the messages are invalid. Send each one alone to find them.
		delete(publisher.undecided, batch.number)
		for _, item := range batch.items {
			item.alone = true
		}
		publisher.waiting = append(slices.Clone(batch.items), publisher.waiting...)
	default:
		publisher.fail(batch, err)
	}
}

func (publisher *Publisher) fail(batch *batch, err error) {
	delete(publisher.undecided, batch.number)
	if batch.attempted {
		err = withApplied(err, Unknown)
	}
	publisher.failItems(batch.items, err)
}

func (publisher *Publisher) failItems(items []*item, err error) {
	for _, item := range items {
		if item.caller == nil {
			publisher.failures.add(item, err)
		}
		item.decided(Receipt{}, err)
	}
	publisher.release(items)
}

func (publisher *Publisher) release(items []*item) {
	for _, item := range items {
		publisher.room += len(item.record) + itemCostBytes
	}
	if publisher.room > 0 || !publisher.hasWork() {
		close(publisher.free)
		publisher.free = make(chan struct{})
	}
}

func (publisher *Publisher) putBack(batches ...*batch) {
	publisher.again = append(publisher.again, batches...)
	slices.SortFunc(publisher.again, func(a, b *batch) int { return cmp.Compare(a.number, b.number) })
}

// streamEnded prepares the messages without an answer for the next stream, or fails them.
func (publisher *Publisher) streamEnded(err error) {
	var sent []*batch
	for _, batches := range publisher.sent {
		sent = append(sent, batches...)
	}
	clear(publisher.sent)
	if err != nil && !isTransient(err) {
		for _, batch := range append(sent, publisher.again...) {
			publisher.fail(batch, err)
		}
		waiting := publisher.waiting
		publisher.again, publisher.waiting = nil, nil
		publisher.failItems(waiting, err)
		return
	}
	// A server that ends a stream without an error, or with NotApplied, has not stored the unanswered batches.
	refusal, ok := errors.AsType[*Error](err)
	isKnown := ok && refusal.Applied == NotApplied
	for _, batch := range sent {
		batch.attempted = batch.attempted || !isKnown
	}
	publisher.putBack(sent...)
	publisher.dropGivenUp()
	if err == nil {
		return
	}
	err = withApplied(err, NotApplied)
	for len(publisher.again) > 0 && time.Since(publisher.again[0].items[0].since) > publisher.client.timeout {
		late := publisher.again[0]
		publisher.again = publisher.again[1:]
		publisher.fail(late, err)
	}
	for len(publisher.waiting) > 0 && time.Since(publisher.waiting[0].since) > publisher.client.timeout {
		late := publisher.waiting[:1]
		publisher.waiting = publisher.waiting[1:]
		publisher.failItems(late, err)
	}
}
