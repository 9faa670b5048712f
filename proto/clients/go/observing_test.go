package millrace_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"go.opentelemetry.io/otel/codes"
	sdk "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"
	"go.opentelemetry.io/otel/trace"

	millrace "millrace.dev/client"
	"millrace.dev/client/otelmillrace"
)

func TestHealthTellsConnectionAndMessagesInHand(test *testing.T) {
	ctx, client, broker := connect(test)
	await := func(isConnected bool) {
		for client.Health().Connected != isConnected {
			check(test, ctx.Err())
			time.Sleep(10 * time.Millisecond)
		}
	}
	await(true) // without any other call
	publish(test, client, "queue/billing", "taken", "buffered")
	for order, err := range client.Consume(ctx, "queue/billing") {
		check(test, err)
		if health := client.Health(); health.InHand != 1 || health.Oldest <= 0 || health.HeardAt.IsZero() {
			test.Errorf("%+v", health)
		}
		order.Accept()
		if health := client.Health(); health.InHand != 0 || health.Oldest != 0 {
			test.Errorf("%+v", health)
		}
		break
	}
	broker.kill()
	await(false)
}

func TestATraceGoesFromThePublisherToTheHandler(test *testing.T) {
	ctx, _, broker := connect(test)
	recorder := tracetest.NewSpanRecorder()
	tracer := sdk.NewTracerProvider(sdk.WithSpanProcessor(recorder)).Tracer("test")
	client := must(millrace.Dial(broker.url(), otelmillrace.Trace(tracer)))
	defer client.Close()

	paying, checkout := tracer.Start(ctx, "checkout")
	must(client.Publish(paying, "queue/billing", millrace.Message{}))
	if _, err := client.Publish(ctx, "queue/missing", millrace.Message{}); !errors.Is(err, millrace.ErrNoSuchQueue) {
		test.Fatal(err)
	}
	working, stop := context.WithCancel(ctx)
	var inHandler trace.SpanContext
	check(test, client.Work(working, "queue/billing", func(ctx context.Context, _ *millrace.Delivery) error {
		inHandler = trace.SpanContextFromContext(ctx)
		stop()
		return millrace.Reject("empty")
	}))

	spans := recorder.Ended()
	if len(spans) != 3 {
		test.Fatalf("%d spans", len(spans))
	}
	sent, refused, handled := spans[0], spans[1], spans[2]
	for what, holds := range map[string]bool{
		"names":           sent.Name() == "send queue/default/billing" && handled.Name() == "process queue/default/billing",
		"parent of send":  sent.Parent().SpanID() == checkout.SpanContext().SpanID(),
		"parent of work":  handled.Parent().SpanID() == sent.SpanContext().SpanID(),
		"link":            len(handled.Links()) == 1,
		"handler context": inHandler.SpanID() == handled.SpanContext().SpanID(),
		"stored":          sent.Status().Code == codes.Unset,
		"errors":          refused.Status().Code == codes.Error && handled.Status().Description == "empty",
	} {
		if !holds {
			test.Errorf("wrong: %s", what)
		}
	}
}
