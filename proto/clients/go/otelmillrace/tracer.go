// Package otelmillrace records the spans of a Millrace client with OpenTelemetry. Programs that do not import it
// contain no code of OpenTelemetry.
//
//	client, err := millrace.Dial("", otelmillrace.Trace(otel.Tracer("billing")))
package otelmillrace

import (
	"context"
	"fmt"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/trace"

	millrace "millrace.dev/client"
)

const header = "traceparent"

// Trace records a span `send` for each message that is published, and `process` for each call of a handler. The
// sender's span is the parent of the handler's, and is linked.
func Trace(tracer trace.Tracer) millrace.Option { return millrace.Trace(spans{tracer}) }

type spans struct{ tracer trace.Tracer }

func (spans spans) Send(ctx context.Context, address string) (string, func(error)) {
	ctx, end := spans.start(ctx, "send", address, trace.WithSpanKind(trace.SpanKindProducer))
	carrier := propagation.MapCarrier{}
	propagation.TraceContext{}.Inject(ctx, carrier)
	return carrier[header], end
}

func (spans spans) Process(ctx context.Context, address, traceParent string) (context.Context, func(error)) {
	// A span in the worker's own context has nothing to do with this message.
	ctx = trace.ContextWithSpanContext(ctx, trace.SpanContext{})
	ctx = propagation.TraceContext{}.Extract(ctx, propagation.MapCarrier{header: traceParent})
	options := []trace.SpanStartOption{trace.WithSpanKind(trace.SpanKindConsumer)}
	if sender := trace.LinkFromContext(ctx); sender.SpanContext.IsValid() {
		options = append(options, trace.WithLinks(sender))
	}
	return spans.start(ctx, "process", address, options...)
}

func (spans spans) start(
	ctx context.Context, operation, address string, options ...trace.SpanStartOption,
) (context.Context, func(error)) {
	options = append(options, trace.WithAttributes(
		attribute.String("messaging.system", "millrace"),
		attribute.String("messaging.operation.name", operation),
		attribute.String("messaging.operation.type", operation),
		attribute.String("messaging.destination.name", address),
	))
	ctx, span := spans.tracer.Start(ctx, operation+" "+address, options...)
	return ctx, func(err error) {
		if err != nil {
			span.SetStatus(codes.Error, fmt.Sprint(err))
		}
		span.End()
	}
}
