package millrace

import (
	"time"

	"millrace.dev/client/internal/pb"
)

// turn is one call of a group's handler, as a commit needs to know it.
type turn struct {
	commitState
	open  *pb.SubscribeOpen
	epoch uint32
}

// heldPartition is a partition that a member of a group owns.
type heldPartition struct {
	number    uint32
	epoch     uint32
	done      uint64            // one past the last handled message
	begun     *pb.StreamMessage // was given to the handler, and has not succeeded
	failures  int
	waiting   []*pb.StreamMessage
	pause     *time.Timer // set between two attempts with a message
	isQueued  bool
	isRunning bool
	isRevoked bool
}

// next returns one past the last message that was begun.
func (partition *heldPartition) next() uint64 {
	if partition.begun != nil {
		return partition.begun.GetOffset() + 1
	}
	return partition.done
}

// heldPartitions has the partitions of a member, with their messages and whose turn it is. They outlive the streams.
type heldPartitions struct {
	all         map[uint32]*heldPartition
	turns       []*heldPartition
	revoked     map[uint32]*heldPartition
	uncommitted map[uint32]*heldPartition
}

func newHeldPartitions() heldPartitions {
	return heldPartitions{
		all: map[uint32]*heldPartition{}, revoked: map[uint32]*heldPartition{}, uncommitted: map[uint32]*heldPartition{},
	}
}

func (held *heldPartitions) assign(assigned *pb.Assigned) {
	if number := assigned.GetPartition(); held.all[number] == nil {
		held.all[number] = &heldPartition{number: number, epoch: assigned.GetEpoch(), done: assigned.GetStart()}
	}
}

func (held *heldPartitions) add(stored *pb.StreamMessage) {
	if partition := held.all[stored.GetPartition()]; partition != nil && !partition.isRevoked {
		partition.waiting = append(partition.waiting, stored)
		held.queue(partition)
	}
}

func (held *heldPartitions) revoke(number uint32) {
	if partition := held.all[number]; partition != nil {
		partition.isRevoked, partition.waiting = true, nil
		held.revoked[number] = partition
	}
}

// queue gives a partition a turn, unless it has one or is busy.
func (held *heldPartitions) queue(partition *heldPartition) {
	if !partition.isQueued && !partition.isRunning && partition.pause == nil {
		partition.isQueued = true
		held.turns = append(held.turns, partition)
	}
}

// begin returns the next partition with a message for the handler, or nil.
func (held *heldPartitions) begin() *heldPartition {
	for len(held.turns) > 0 {
		partition := held.turns[0]
		held.turns, partition.isQueued = held.turns[1:], false
		if partition.begun == nil && len(partition.waiting) > 0 {
			partition.begun, partition.waiting[0] = partition.waiting[0], nil
			partition.waiting = partition.waiting[1:]
		}
		if partition.begun != nil && !partition.isRevoked {
			partition.isRunning = true
			return partition
		}
	}
	return nil
}

func (held *heldPartitions) succeed(partition *heldPartition) {
	partition.done = partition.next()
	partition.begun, partition.failures = nil, 0
	held.uncommitted[partition.number] = partition
	held.queue(partition)
}

// dropWaiting drops the messages that were not begun, and returns where the next stream continues.
func (held *heldPartitions) dropWaiting() []*pb.HeldPartition {
	var places []*pb.HeldPartition
	for number, partition := range held.all {
		partition.waiting = nil
		// The last stream may have lost a commit.
		held.uncommitted[number] = partition
		places = append(places, &pb.HeldPartition{Partition: number, Epoch: partition.epoch, Next: partition.next()})
	}
	return places
}

// release forgets a revoked partition without a running handler. It returns nil if there is none.
func (held *heldPartitions) release() *pb.Released {
	for number, partition := range held.revoked {
		if !partition.isRunning {
			delete(held.all, number)
			delete(held.revoked, number)
			delete(held.uncommitted, number)
			return &pb.Released{Partition: number, Offset: partition.done}
		}
	}
	return nil
}

func (held *heldPartitions) commit() *pb.Commit {
	commit := &pb.Commit{}
	for number, partition := range held.uncommitted {
		commit.Cursors = append(commit.Cursors, &pb.PartitionCursor{Partition: number, Offset: partition.done})
	}
	clear(held.uncommitted)
	return commit
}
