package millrace

import (
	"context"
	"fmt"
	"iter"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"millrace.dev/client/internal/pb"
)

const (
	readAheadMessages = 1_024
	readAheadBytes    = 8 << 20
)

// Position is a position in a topic, at which reading starts.
type Position struct{ wire *pb.Position }

// Earliest starts with the oldest stored message.
func Earliest() Position {
	return Position{&pb.Position{At: &pb.Position_Earliest_{Earliest: &pb.Position_Earliest{}}}}
}

// Latest starts with the next message that is published.
func Latest() Position {
	return Position{&pb.Position{At: &pb.Position_Latest_{Latest: &pb.Position_Latest{}}}}
}

// Offset starts with this offset in each partition.
func Offset(offset uint64) Position {
	return Position{&pb.Position{At: &pb.Position_Offset{Offset: offset}}}
}

// Since starts with the first message that was stored at this time or later.
func Since(moment time.Time) Position {
	return Position{&pb.Position{At: &pb.Position_Time{Time: timestamppb.New(moment)}}}
}

// ReadOption is a setting for reading a topic.
type ReadOption func(*reading)

// Partition reads only this partition.
func Partition(partition uint32) ReadOption {
	return func(reading *reading) { reading.partition = &partition }
}

// ToEnd ends the loop after the newest message at the time of the call. By default, the loop waits for new
// messages.
func ToEnd() ReadOption { return func(reading *reading) { reading.ends = map[uint32]uint64{} } }

// Read returns a loop over the messages of a topic, which stay in the topic. Messages of one partition are in
// order. The loop ends after an error.
func (client *Client) Read(
	ctx context.Context, address string, from Position, options ...ReadOption,
) iter.Seq2[*Event, error] {
	return func(yield func(*Event, error) bool) {
		whole, err := client.address(address, "topic")
		if err != nil {
			yield(nil, err)
			return
		}
		reading := &reading{client: client, address: whole, from: from, next: map[uint32]uint64{}}
		for _, option := range options {
			option(reading)
		}
		if err := reading.run(ctx, yield); err != nil {
			yield(nil, err)
		}
	}
}

type reading struct {
	client    *Client
	address   string
	from      Position
	partition *uint32
	next      map[uint32]uint64
	topicID   string            // the topic in which these offsets count
	ends      map[uint32]uint64 // nil if the loop has no end
}

func (reading *reading) run(ctx context.Context, yield func(*Event, error) bool) error {
	if reading.ends != nil {
		if err := reading.findEnds(ctx); err != nil {
			return err
		}
	}
	var delays delays
	// The leader of the first partition forwards what others lead.
	first := uint32(0)
	if reading.partition != nil {
		first = *reading.partition
	}
	for !reading.isAtEnd() {
		goesOn, hasOpened := true, false
		route, err := reading.client.routeTo(ctx, reading.address, first)
		if err == nil {
			goesOn, hasOpened, err = reading.attempt(ctx, route, yield)
		}
		switch {
		case !goesOn:
			return nil
		case ctx.Err() != nil:
			return ctx.Err()
		case err == errOutdated:
			continue
		case err != nil && !isTransient(err):
			return err
		}
		reading.client.failed(route, err)
		if hasOpened {
			delays.reset()
		}
		if !reading.isAtEnd() && !reading.client.pause(ctx, route, delays.delay(retryAfter(err))) {
			return ctx.Err()
		}
	}
	return nil
}

// findEnds asks for the first and last offset of each partition.
func (reading *reading) findEnds(ctx context.Context) error {
	partitions := []uint32{}
	if reading.partition != nil {
		partitions = append(partitions, *reading.partition)
	} else {
		located := &pb.LocateResponse{}
		request := &pb.LocateRequest{Addresses: []string{reading.address}}
		if err := reading.client.call(ctx, "Routing/Locate", request, located); err != nil {
			return err
		}
		if refused := located.GetLocated()[0].GetRefused(); refused != nil {
			return fromWire(refused)
		}
		for partition := range located.GetLocated()[0].GetShards() {
			partitions = append(partitions, uint32(partition))
		}
	}
	for _, partition := range partitions {
		answer := &pb.ReadResponse{}
		request := &pb.ReadRequest{
			Address: reading.address, Partition: partition, From: reading.from.wire, MessagesMax: 1, BytesMax: 1,
		}
		if err := reading.client.call(ctx, "StreamReader/Read", request, answer); err != nil {
			return err
		}
		reading.next[partition] = answer.GetNext()
		if len(answer.GetMessages()) > 0 {
			reading.next[partition] = answer.GetMessages()[0].GetOffset()
		}
		reading.ends[partition] = answer.GetAvailable().GetEnd()
	}
	return nil
}

func (reading *reading) isAtEnd() bool {
	if reading.ends == nil {
		return false
	}
	for partition, end := range reading.ends {
		if reading.next[partition] < end {
			return false
		}
	}
	return true
}

// attempt reads messages on one stream until the stream ends. It returns whether the caller's loop continues,
// and whether the stream was opened.
func (reading *reading) attempt(
	ctx context.Context, route *route, yield func(*Event, error) bool,
) (bool, bool, error) {
	stream, err := openStream[pb.SubscribeReply](reading.client, route, "StreamReader/Subscribe")
	if err != nil {
		return true, false, err
	}
	defer stream.cancel()
	// Never blocks: the server does not send more messages than it has credit for.
	replies := make(chan *pb.SubscribeReply, readAheadMessages)
	stream.listen(func(reply *pb.SubscribeReply) error {
		if reply.GetPing() != nil {
			// Answer at once, even if the caller's loop is busy. An error means that the call has ended.
			_ = stream.write(&pb.SubscribeFrame{Frame: &pb.SubscribeFrame_Pong{Pong: &pb.Pong{}}})
			return nil
		}
		replies <- reply
		return nil
	}, newSignal())
	if err := stream.send(reading.opening()); err != nil {
		return true, false, err
	}
	hasOpened := false
	credit := &pb.ConsumeCredit{}
	for !reading.isAtEnd() {
		var reply *pb.SubscribeReply
		select {
		case reply = <-replies:
		default:
			select {
			case reply = <-replies:
			case err := <-stream.ended:
				if len(replies) == 0 {
					return true, hasOpened, err
				}
				stream.ended <- err
				continue
			case <-stream.outdated:
				return true, hasOpened, errOutdated
			case <-ctx.Done():
				return true, hasOpened, ctx.Err()
			}
		}
		hasOpened = true
		frame := &pb.SubscribeFrame{}
		switch kind := reply.GetReply().(type) {
		case *pb.SubscribeReply_Opened:
			reading.topicID = kind.Opened.GetTopicId()
			for _, partition := range kind.Opened.GetPartitions() {
				if _, isKnown := reading.next[partition.GetPartition()]; !isKnown {
					reading.next[partition.GetPartition()] = partition.GetStart()
				}
			}
		case *pb.SubscribeReply_Messages:
			for _, stored := range kind.Messages.GetMessages() {
				if !reading.hand(stored, yield) {
					return false, true, nil
				}
				credit.Messages++
				credit.Bytes += uint64(proto.Size(stored))
			}
			if credit.Messages >= readAheadMessages/2 || credit.Bytes >= readAheadBytes/2 {
				frame.Frame = &pb.SubscribeFrame_Credit{Credit: credit}
				credit = &pb.ConsumeCredit{}
			}
		case *pb.SubscribeReply_Gap:
			reading.next[kind.Gap.GetPartition()] = kind.Gap.GetMissing().GetEnd()
			reading.client.logGap(reading.address, kind.Gap)
		}
		if frame.Frame != nil {
			if err := stream.send(frame); err != nil {
				return true, true, err
			}
		}
	}
	return true, true, nil
}

// hand passes a message to the caller's loop, unless it is a repeated one or behind the end. It returns false
// if the caller has left the loop.
func (reading *reading) hand(stored *pb.StreamMessage, yield func(*Event, error) bool) bool {
	partition, offset := stored.GetPartition(), stored.GetOffset()
	if offset < reading.next[partition] {
		return true
	}
	reading.next[partition] = offset + 1
	if reading.ends != nil && offset >= reading.ends[partition] {
		return true
	}
	return yield(newEvent(stored), nil)
}

func newEvent(stored *pb.StreamMessage) *Event {
	return &Event{
		Message: fromWireMessage(stored.GetMessage()), Partition: stored.GetPartition(), Offset: stored.GetOffset(),
		StoredAt: stored.GetStoredAt().AsTime(),
	}
}

func (client *Client) logGap(address string, gap *pb.Gap) {
	missing := gap.GetMissing()
	client.log.Warn("retention or a restore removed messages before they were read", "topic", address,
		"partition", gap.GetPartition(), "offsets", fmt.Sprintf("%d..%d", missing.GetFirst(), missing.GetEnd()))
}

func (reading *reading) opening() *pb.SubscribeFrame {
	open := &pb.SubscribeOpen{
		Address: reading.address, From: reading.from.wire, AllPartitions: reading.partition == nil && reading.ends == nil,
		Credit: &pb.ConsumeCredit{Messages: readAheadMessages, Bytes: readAheadBytes}, TopicId: reading.topicID,
	}
	for partition, offset := range reading.next {
		open.Partitions = append(open.Partitions, &pb.PartitionStart{Partition: partition, From: Offset(offset).wire})
	}
	if reading.partition != nil && len(reading.next) == 0 {
		open.Partitions = []*pb.PartitionStart{{Partition: *reading.partition, From: reading.from.wire}}
	}
	return &pb.SubscribeFrame{Frame: &pb.SubscribeFrame_Open{Open: open}}
}
