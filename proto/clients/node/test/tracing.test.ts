import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate as nextTurn } from "node:timers/promises";

import { SpanStatusCode, trace } from "@opentelemetry/api";
import {
  InMemorySpanExporter,
  NodeTracerProvider,
  SimpleSpanProcessor,
} from "@opentelemetry/sdk-trace-node";

import { Client, Reject } from "../src/index";
import { openTelemetry } from "../src/opentelemetry";
import { Broker, WITH_BROKER } from "./broker";

test("a trace goes from the publisher to the handler", WITH_BROKER, async (context) => {
  const exporter = new InMemorySpanExporter();
  const provider = new NodeTracerProvider({ spanProcessors: [new SimpleSpanProcessor(exporter)] });
  provider.register();
  const tracer = provider.getTracer("test");
  const { broker } = await Broker.connect(context);
  const client = new Client(broker.url, { tracing: openTelemetry(tracer) });

  const checkout = await tracer.startActiveSpan("checkout", async (span) => {
    await client.publish("queue/billing", "");
    return span.spanContext();
  });
  await assert.rejects(client.publish("queue/missing", ""));
  const stop = new AbortController();
  let inHandler: string | undefined;
  const handler = async (): Promise<void> => {
    await nextTurn();
    inHandler = trace.getActiveSpan()?.spanContext().spanId;
    stop.abort();
    throw new Reject("empty");
  };
  await client.work("queue/billing", handler, { signal: stop.signal });
  await client.close();
  await provider.forceFlush();

  const spans = exporter.getFinishedSpans();
  const [sent, , handled] = spans;
  assert.deepEqual(
    spans.map(({ name, status }) => [name, status.code]),
    [
      ["send queue/default/billing", SpanStatusCode.UNSET],
      ["send queue/default/missing", SpanStatusCode.ERROR],
      ["process queue/default/billing", SpanStatusCode.ERROR],
    ],
  );
  assert.equal(sent.parentSpanContext?.spanId, checkout.spanId);
  assert.equal(handled.parentSpanContext?.spanId, sent.spanContext().spanId);
  assert.equal(handled.links[0].context.spanId, sent.spanContext().spanId);
  assert.equal(inHandler, handled.spanContext().spanId);
});
