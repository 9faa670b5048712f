/** Spreads the streams to one server over as many connections as they need. */

import type * as grpc from "@grpc/grpc-js";

/** Upper bound for the streams of one connection. A broker allows 1000 calls, unary ones included. */
const STREAMS_MAX = 900;

export class Pool {
  readonly #first: grpc.Client;
  readonly #connect: () => grpc.Client;
  readonly #streams: Map<grpc.Client, number>;

  /** The first connection belongs to the caller. Each further one is closed with its last stream. */
  constructor(first: grpc.Client, connect: () => grpc.Client) {
    this.#first = first;
    this.#connect = connect;
    this.#streams = new Map([[first, 0]]);
  }

  /** Returns a connection for a stream, which counts until `release`. */
  take(): grpc.Client {
    const free = [...this.#streams].find(([, streams]) => streams < STREAMS_MAX);
    const [client, streams] = free ?? [this.#connect(), 0];
    this.#streams.set(client, streams + 1);
    return client;
  }

  release(client: grpc.Client): void {
    const left = (this.#streams.get(client) ?? 1) - 1;
    this.#streams.set(client, left);
    if (left === 0 && client !== this.#first) {
      this.#streams.delete(client);
      client.close();
    }
  }
}
