/** A fake broker that answers as a test tells it, for situations that are rare with a real one. */

import * as grpc from "@grpc/grpc-js";

import * as protocol from "../src/generated/protocol";
import { type Draft, type Reader, type Writer, decode, encode } from "../src/wire";

export interface Call<Frame, Reply> {
  readonly frames: Frame[];
  /** The `authorization` that the client has shown. */
  readonly authorization: unknown;
  /** Address and port of the client's connection. */
  readonly peer: string;
  send(reply: Draft<Reply>): void;
  /** Ends the call normally, or as a lost connection does. */
  end(): void;
  fail(code?: grpc.status): void;
}

type Answer<Frame, Reply> = (frame: Frame, call: Call<Frame, Reply>) => void;

export interface Answers {
  /** The report about the cluster, in which shard 0 has all queues. By default, there is none. */
  routing?: Draft<protocol.RoutingState>;
  publish?: Answer<protocol.PublishFrame, protocol.PublishReply>;
  consume?: Answer<protocol.ConsumeFrame, protocol.ConsumeReply>;
  subscribe?: Answer<protocol.SubscribeFrame, protocol.SubscribeReply>;
  request?: Answer<protocol.OpenAnswersRequest, protocol.AnswersReply>;
  cancel?: Answer<protocol.CancelRequest, protocol.CancelResponse>;
}

export class FakeBroker {
  /** All calls so far, in order. */
  readonly publishing: Call<protocol.PublishFrame, protocol.PublishReply>[] = [];
  readonly consuming: Call<protocol.ConsumeFrame, protocol.ConsumeReply>[] = [];
  readonly reading: Call<protocol.SubscribeFrame, protocol.SubscribeReply>[] = [];
  readonly requesting: Call<protocol.OpenAnswersRequest, protocol.AnswersReply>[] = [];
  readonly watching: Call<protocol.RoutingRequest, protocol.RoutingState>[] = [];
  readonly #server = new grpc.Server();
  #port = 0;

  constructor(answers: Answers) {
    const publish = method(protocol.readPublishFrame, protocol.writePublishReply);
    const consume = method(protocol.readConsumeFrame, protocol.writeConsumeReply);
    const subscribe = method(protocol.readSubscribeFrame, protocol.writeSubscribeReply);
    const request = method(protocol.readOpenAnswersRequest, protocol.writeAnswersReply);
    const cancel = method(protocol.readCancelRequest, protocol.writeCancelResponse);
    this.#server.addService(
      {
        publish: { ...publish, path: "/millrace.v1.Publisher/PublishStream" },
        consume: { ...consume, path: "/millrace.v1.Consumer/Consume" },
        subscribe: { ...subscribe, path: "/millrace.v1.StreamReader/Subscribe" },
        request: { ...request, path: "/millrace.v1.Answers/Open" },
        cancel: { ...cancel, path: "/millrace.v1.Queues/Cancel" },
      },
      {
        publish: serve(this.publishing, answers.publish, {
          credit: { messages: 100_000, bytes: 1 << 30 },
        }),
        consume: serve(this.consuming, answers.consume, undefined),
        subscribe: serve(this.reading, answers.subscribe, undefined),
        request: serve(this.requesting, answers.request, undefined, true),
        cancel: serve([], answers.cancel, undefined, true),
      },
    );
    if (answers.routing !== undefined) {
      this.#addRouting(answers.routing);
    }
  }

  #addRouting(state: Draft<protocol.RoutingState>): void {
    const watch = method(protocol.readRoutingRequest, protocol.writeRoutingState);
    const locate = method(protocol.readLocateRequest, protocol.writeLocateResponse);
    this.#server.addService(
      {
        metadata: { ...watch, path: "/millrace.v1.Routing/Metadata" },
        watch: { ...watch, path: "/millrace.v1.Routing/WatchMetadata" },
        locate: { ...locate, path: "/millrace.v1.Routing/Locate" },
      },
      {
        metadata: serve<unknown, protocol.RoutingState>([], undefined, state),
        watch: serve(this.watching, undefined, state, true),
        locate: serve<unknown, protocol.LocateResponse>([], undefined, {
          located: [{ shards: [0] }],
        }),
      },
    );
  }

  get url(): string {
    return `http://127.0.0.1:${this.#port}`;
  }

  async start(): Promise<this> {
    this.#port = await new Promise((resolve, reject) => {
      const credentials = grpc.ServerCredentials.createInsecure();
      this.#server.bindAsync("127.0.0.1:0", credentials, (error, port) => {
        if (error === null) {
          resolve(port);
        } else {
          reject(error);
        }
      });
    });
    return this;
  }

  stop(): void {
    this.#server.forceShutdown();
  }
}

function method<Frame, Reply>(
  read: (from: Reader, end: number) => Frame,
  write: (to: Writer, message: Draft<Reply>) => void,
): Omit<grpc.MethodDefinition<Frame, Draft<Reply>>, "path"> {
  return {
    requestStream: true,
    responseStream: true,
    requestDeserialize: (bytes) => decode(read, bytes),
    responseSerialize: (reply) => encode(write, reply),
    requestSerialize: () => Buffer.alloc(0),
    responseDeserialize: () => ({}) as Draft<Reply>,
  };
}

function serve<Frame, Reply>(
  calls: Call<Frame, Reply>[],
  answer: Answer<Frame, Reply> | undefined,
  greeting: Draft<Reply> | undefined,
  isOneFrame = false,
): grpc.handleBidiStreamingCall<Frame, Draft<Reply>> {
  return (stream) => {
    const call: Call<Frame, Reply> = {
      frames: [],
      peer: stream.getPeer(),
      authorization: stream.metadata.get("authorization")[0],
      send: (reply) => stream.write(reply),
      end: () => stream.end(),
      fail: (code = grpc.status.UNAVAILABLE) => {
        stream.emit("error", { code, details: "gone" });
      },
    };
    calls.push(call);
    if (greeting !== undefined) {
      call.send(greeting);
    }
    stream.on("data", (frame: Frame) => {
      call.frames.push(frame);
      answer?.(frame, call);
    });
    if (!isOneFrame) {
      stream.on("end", () => stream.end());
    }
  };
}
