package millrace

import (
	"context"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"millrace.dev/client/internal/pb"
)

func TestMessageThatHasExpiredInTheBufferIsReleased(t *testing.T) {
	session := newSession(nil, "queue/test/q", consumeOptions{})
	deliver := func(tag string, left time.Duration) {
		session.delivered(&pb.Delivery{Message: &pb.Message{}, Tag: []byte(tag), TimeLeft: durationpb.New(left)})
	}
	deliver("expired", 0)
	deliver("fresh", time.Hour)

	taken, err := session.take(context.Background())
	if err != nil || taken.tag != "fresh" {
		t.Fatalf("took %v, %v", taken, err)
	}
	if len(session.due) != 1 || session.due[0].outcome != pb.Settlement_RELEASE {
		t.Fatalf("settlements are %v", session.due)
	}
}
