package millrace

import (
	"context"
	"errors"
	"fmt"

	"millrace.dev/client/internal/pb"
)

// levelOfMessages is the lowest feature level at which brokers support all fields of a message. At lower
// levels, they ignore some fields.
const levelOfMessages = 3

// levelOfGroups is the lowest feature level with consumer groups.
const levelOfGroups = 4

// levelOfSessions is the lowest feature level at which consumers can have a selector, and can void their credit.
const levelOfSessions = 5

// newerField returns the name of a field that is set and needs levelOfMessages, or an empty string.
func newerField(wire *pb.Message) string {
	for _, field := range []struct {
		name  string
		isSet bool
	}{
		{"binary_key", wire.BinaryKey != nil},
		{"no_payload", wire.NoPayload},
		{"content_encoding", wire.ContentEncoding != ""},
		{"type", wire.Type != ""},
		{"app_id", wire.AppId != ""},
		{"user_id", wire.UserId != ""},
		{"priority", wire.Priority != nil},
		{"ttl", wire.Ttl != nil},
		{"deliver_at", wire.DeliverAt != nil},
		{"produced_at", wire.ProducedAt != nil},
		{"origin", wire.Origin != nil},
	} {
		if field.isSet {
			return field.name
		}
	}
	return ""
}

// requireLevel returns an error if the cluster does not have levelOfMessages, which `field` needs. A positive
// answer is remembered, because levels never decrease.
func (client *Client) requireLevel(ctx context.Context, field string) error {
	if client.level.Load() >= levelOfMessages {
		return nil
	}
	return client.askLevel(ctx, levelOfMessages, field)
}

func (client *Client) noteLevel(level uint32) {
	for known := client.level.Load(); known < level; known = client.level.Load() {
		client.level.CompareAndSwap(known, level)
	}
}

// awaitLevel waits for a broker until the context ends, and returns an error if the cluster is below a level.
func (client *Client) awaitLevel(ctx context.Context, level uint32, field string) error {
	var delays delays
	for client.level.Load() < level {
		err := client.askLevel(ctx, level, field)
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if !isWorthAnotherStream(err) && !errors.Is(err, context.DeadlineExceeded) {
			return err
		}
		delays.wait(ctx, retryAfter(err))
	}
	return nil
}

// askLevel asks the cluster whether it has a level, which is levelOfMessages or higher.
func (client *Client) askLevel(ctx context.Context, level uint32, field string) error {
	ctx, cancel := context.WithTimeout(ctx, client.timeout)
	defer cancel()
	var delays delays
	for {
		state := &pb.RoutingState{}
		err := client.call(ctx, "Routing/Metadata", &pb.RoutingRequest{}, state)
		if err != nil && !isUnimplemented(err) {
			return err
		}
		client.noteLevel(state.GetFeatureLevel())
		switch {
		case state.GetFeatureLevel() >= level:
			return nil
		case state.FeatureLevel == nil || state.GetFeatureLevel() > 0:
			return &Error{
				Reason:   "INVALID_ARGUMENT",
				Message:  fmt.Sprintf("%s needs feature level %d, and the cluster is older", field, level),
				Metadata: map[string]string{"field": field, "feature_level": fmt.Sprint(level)},
			}
		}
		// The level of a new cluster is 0 until all its nodes have reported theirs.
		if !delays.wait(ctx, 0) {
			return ctx.Err()
		}
	}
}
