package millrace

import "context"

// Tracer records spans for a client. Package otelmillrace has the one for OpenTelemetry.
type Tracer interface {
	// Send starts the span of a publish, and returns its W3C trace context. The client calls end when the message
	// is stored or refused; end must not block or use the client.
	Send(ctx context.Context, address string) (traceParent string, end func(error))
	// Process starts the span of a handler, and returns the handler's context. The client calls end with the
	// handler's result.
	Process(ctx context.Context, address, traceParent string) (_ context.Context, end func(error))
}

// Trace makes each publish and each call of a handler a span. A message without a TraceParent gets that of its
// publish.
func Trace(tracer Tracer) Option {
	return func(client *Client) error {
		client.tracer = tracer
		return nil
	}
}

// sendTraced is enqueue with a span, which ends when the message is answered or cannot be added.
func (publisher *Publisher) sendTraced(ctx context.Context, address string, message *Message, next *item) error {
	traceParent, end := publisher.client.tracer.Send(ctx, address)
	message.TraceParent = fallback(message.TraceParent, traceParent)
	decided := next.decided
	next.decided = func(receipt Receipt, err error) {
		end(err)
		decided(receipt, err)
	}
	err := publisher.enqueue(ctx, address, message, next)
	if err != nil {
		end(err)
	}
	return err
}
