package millrace

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"millrace.dev/client/internal/pb"
)

// Applied says whether an operation that returned an error has taken effect.
type Applied int

// Values of Applied.
const (
	NotApplied Applied = iota
	WasApplied
	Unknown
)

func (applied Applied) String() string {
	return [...]string{"not applied", "applied", "unknown"}[applied]
}

// Reasons of errors that the client itself reports. docs/errors.md lists those of the broker.
const (
	ConnectionLost = "CONNECTION_LOST"
	Closed         = "CLOSED"
	Protocol       = "PROTOCOL"
	// NoAnswer says that no answer to a request came in time, or that none can come any more.
	NoAnswer = "NO_ANSWER"
	// Cancelled says that the context ended before the broker had answered.
	Cancelled = "CANCELLED"
	// HandlerFailed says that ReadGroup has given up. The metadata `partition` and `offset` name the message.
	HandlerFailed = "HANDLER_FAILED"

	credentialExpired = "CREDENTIAL_EXPIRED"
)

// Errors to compare with: errors.Is(err, millrace.ErrQueueFull). Any other reason can be compared in the same way, with
// &millrace.Error{Reason: "NO_SUCH_TOPIC"}.
var (
	ErrClosed        error = &Error{Reason: Closed, Message: "the client is closed"}
	ErrNoAnswer      error = &Error{Reason: NoAnswer, Message: "no answer came"}
	ErrHandlerFailed error = &Error{Reason: HandlerFailed, Message: "the handler has failed too often"}
	ErrNoSuchQueue   error = &Error{Reason: "NO_SUCH_QUEUE", Message: "there is no such queue"}
	ErrQueueFull     error = &Error{Reason: "QUEUE_FULL", Message: "the queue is full"}
)

// Error is an error from the broker or from the client itself. errors.As finds it, and errors.Is compares reasons. If a
// context has ended, errors.Is finds its error, too.
type Error struct {
	Reason     string // stable code for programs
	Message    string
	Applied    Applied
	RetryAfter time.Duration // 0 if the broker gives no time
	Metadata   map[string]string
	cause      error
}

func (err *Error) Error() string { return fmt.Sprintf("%s (%s)", err.Message, err.Reason) }

// Is reports whether target is an Error with the same reason.
func (err *Error) Is(target error) bool {
	other, ok := target.(*Error)
	return ok && other.Reason == err.Reason
}

// Unwrap returns the error of the context that has ended or of the handler that has failed, if there is one.
func (err *Error) Unwrap() error { return err.cause }

// Retryable reports whether the same call may succeed later.
func (err *Error) Retryable() bool {
	return err.RetryAfter > 0 || isUnavailable(err.Reason)
}

func isUnavailable(reason string) bool {
	switch reason {
	case "SHARD_UNAVAILABLE", "NOT_LEADER", "DRAINING", "AUTHORIZATION_UNAVAILABLE", ConnectionLost:
		return true
	}
	return false
}

// isTransient reports whether the cause is likely to end by itself, so that the client retries the call.
func isTransient(err error) bool {
	refusal, ok := errors.AsType[*Error](err)
	if !ok {
		return false
	}
	switch refusal.Reason {
	case "DRAINING", "OVERLOADED", credentialExpired, ConnectionLost:
		return true
	}
	// A quota for messages in a second passes, and the broker says when. One for bytes does not.
	passes := isUnavailable(refusal.Reason) || refusal.Reason == "QUOTA_EXCEEDED"
	return passes && refusal.RetryAfter > 0
}

// isUnimplemented reports whether the server is too old to support the call.
func isUnimplemented(err error) bool {
	refusal, ok := errors.AsType[*Error](err)
	return ok && refusal.Reason == codes.Unimplemented.String()
}

func retryAfter(err error) time.Duration {
	if refusal, ok := errors.AsType[*Error](err); ok {
		return refusal.RetryAfter
	}
	return 0
}

func withApplied(err error, applied Applied) error {
	refusal, ok := errors.AsType[*Error](err)
	if !ok {
		return err
	}
	changed := *refusal
	changed.Applied = applied
	return &changed
}

func errInvalid(text string) error { return &Error{Reason: "INVALID_ARGUMENT", Message: text} }

func errClosed() error { return &Error{Reason: Closed, Message: "the client is closed"} }

// errOutdated ends a stream that another one replaces at once.
var errOutdated = errors.New("another stream takes over")

func errDraining() error {
	return &Error{Reason: "DRAINING", Message: "the server stops"}
}

func errNoAnswer() error {
	return &Error{Reason: ConnectionLost, Message: "the server does not answer", Applied: Unknown}
}

func fromWire(wire *pb.Error) *Error {
	err := &Error{Reason: wire.GetReason(), Message: wire.GetMessage(), Metadata: wire.GetMetadata()}
	switch wire.GetApplied() {
	case pb.Applied_NOT_APPLIED:
		err.Applied = NotApplied
	case pb.Applied_APPLIED:
		err.Applied = WasApplied
	default:
		err.Applied = Unknown
	}
	if wire.GetRetryAfter() != nil {
		err.RetryAfter = max(wire.GetRetryAfter().AsDuration(), time.Millisecond)
	}
	return err
}

// fromStatus converts the error of a gRPC call to an Error, or to the error of the context if that has
// ended.
func fromStatus(err error) error {
	if err == nil {
		return nil
	}
	told, ok := status.FromError(err)
	if !ok {
		return err
	}
	for _, detail := range told.Proto().GetDetails() {
		wire := &pb.Error{}
		if strings.HasSuffix(detail.GetTypeUrl(), "/millrace.v1.Error") && proto.Unmarshal(detail.GetValue(), wire) == nil {
			return fromWire(wire)
		}
	}
	switch told.Code() {
	case codes.Canceled:
		return context.Canceled
	case codes.DeadlineExceeded:
		return context.DeadlineExceeded
	// A proxy resets the stream when its server dies, which is Internal. The broker's own errors have details.
	case codes.Unavailable, codes.Internal:
		return &Error{Reason: ConnectionLost, Message: told.Message(), Applied: Unknown}
	}
	return &Error{Reason: told.Code().String(), Message: told.Message(), Applied: Unknown}
}

const (
	delayMin = 50 * time.Millisecond
	delayMax = 2 * time.Second
)

// delays computes the delays between attempts. They double up to a limit, with jitter.
type delays struct{ next time.Duration }

func (delays *delays) reset() { delays.next = 0 }

// delay returns the time until the next attempt.
func (delays *delays) delay(atLeast time.Duration) time.Duration {
	whole := max(delays.next, delayMin)
	delays.next = min(whole*2, delayMax)
	return max(whole/2+rand.N(whole/2), atLeast)
}

// wait waits until the next attempt. It returns false if the context ends first.
func (delays *delays) wait(ctx context.Context, atLeast time.Duration) bool {
	timer := time.NewTimer(delays.delay(atLeast))
	defer timer.Stop()
	select {
	case <-timer.C:
		return true
	case <-ctx.Done():
		return false
	}
}
