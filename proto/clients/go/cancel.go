package millrace

import (
	"context"
	"errors"

	"millrace.dev/client/internal/pb"
)

// Cancel is CancelOffset for the receipt of a publish to this queue. It refuses a receipt without an offset, which a
// queue gives if it acknowledges messages before they are on disk.
//
// It also refuses the receipt of a topic or exchange: the same offset is another message in a bound queue.
func (client *Client) Cancel(ctx context.Context, queue string, receipt Receipt) (bool, error) {
	if receipt.isOfTopic || receipt.Partition != 0 {
		return false, errInvalid("the receipt is from a topic: only messages published to a queue can be cancelled")
	}
	if receipt.Offset == 0 && !receipt.Synced {
		return false, errInvalid("the receipt has no offset: the queue acknowledges messages before they are on disk")
	}
	return client.CancelOffset(ctx, queue, receipt.Offset)
}

// CancelOffset removes a message that was never delivered, such as a delayed one, or that is parked. It needs the right
// `manage`. The result is false if the message was delivered or removed before, or does not exist.
//
// If the reply to an attempt is lost and the next attempt finds no message, the error has Applied: Unknown. The message
// is not waiting any more then, but it may have been delivered.
func (client *Client) CancelOffset(ctx context.Context, queue string, offset uint64) (bool, error) {
	address, err := client.address(queue, "queue")
	if err != nil {
		return false, err
	}
	var undecided *Error
	request, response := &pb.CancelRequest{Address: address, Offsets: []uint64{offset}}, &pb.CancelResponse{}
	err = client.callObserved(ctx, client.given, "Queues/Cancel", request, response, func(err error) {
		if failure, ok := errors.AsType[*Error](err); ok && failure.Applied != NotApplied {
			undecided = failure
		}
	})
	switch {
	case err == nil && len(response.GetMissed()) == 0:
		return true, nil
	case undecided == nil:
		return false, err
	case err != nil:
		return false, withApplied(err, Unknown)
	}
	text := "the message is not waiting any more; an attempt without a reply may have removed it"
	return false, &Error{Reason: undecided.Reason, Message: text, Applied: Unknown}
}
