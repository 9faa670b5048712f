package millrace

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	"millrace.dev/client/internal/pb"
)

const (
	refusalsKeptMax = 1_000_000
	refusedBytesMax = 16 << 20
)

// FlushError names the messages of a Publisher that were not stored. errors.Is and errors.As find their errors.
type FlushError struct {
	Count   int       // number of such messages since the last Flush
	Refused []Refusal // the first million of them, in the order of sending

	bytes int // size of the kept messages
}

// Refusal is a message that was not stored, or that may not be if its error has Applied: Unknown.
type Refusal struct {
	Index   uint64 // number of earlier calls of Send on this Publisher
	Err     error
	Message *Message // nil once the refused messages of this Flush have 16 MiB
}

func (err *FlushError) Error() string {
	first := err.Refused[0]
	text := fmt.Sprintf("message %d was not stored: %v", first.Index, first.Err)
	if err.Count > 1 {
		text += fmt.Sprintf(", and %d more", err.Count-1)
	}
	return text
}

// Unwrap returns the error of each refused message.
func (err *FlushError) Unwrap() []error {
	errs := make([]error, len(err.Refused))
	for place, refusal := range err.Refused {
		errs[place] = refusal.Err
	}
	return errs
}

func (err *FlushError) add(item *item, cause error) {
	if err.Count++; err.Count > refusalsKeptMax {
		return
	}
	refusal := Refusal{Index: item.index, Err: cause}
	if err.bytes < refusedBytesMax {
		err.bytes += len(item.record)
		// The program may have reused its payload since Send.
		_, prefix := binary.Uvarint(item.record)
		if wire := (&pb.Message{}); proto.Unmarshal(item.record[prefix:], wire) == nil {
			message := fromWireMessage(wire)
			refusal.Message = &message
		}
	}
	err.Refused = append(err.Refused, refusal)
}

// take returns the refusals so far, or nil if there are none, and begins anew.
func (err *FlushError) take() error {
	if err.Count == 0 {
		return nil
	}
	taken := *err
	*err = FlushError{}
	slices.SortFunc(taken.Refused, func(a, b Refusal) int { return cmp.Compare(a.Index, b.Index) })
	return &taken
}
