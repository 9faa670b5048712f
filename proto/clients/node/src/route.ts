/** Connections to servers, and calls over them that have a single reply. */

import { createConnection } from "node:net";

import * as grpc from "@grpc/grpc-js";

import { fromStatus } from "./errors";
import type { ForwardProxy } from "./proxy";
import type { Tls } from "./tls";
import { type Draft, type Reader, type Writer, decode, encode } from "./wire";

/** A method of the protocol: its path, and functions that encode requests and decode answers. */
export interface Method<Request, Reply> {
  readonly path: string;
  readonly write: (to: Writer, request: Draft<Request>) => void;
  readonly read: (from: Reader, end: number) => Reply;
}

/** A connection to a server, and why it was chosen. */
export interface Route {
  /** `HOST:PORT` */
  readonly host: string;
  readonly client: grpc.Client;
  readonly token: string | undefined;
  /** Index of a configured server; missing for a node that the cluster has reported. */
  readonly server?: number;
  /** Id of a node that the cluster has reported. */
  readonly node?: string;
  /** Names this node and its cluster: another one may have taken over the address. */
  readonly recipient?: string;
  /** The shard of the queue or partition that the call is about, if it is known. */
  readonly shard?: number | undefined;
  /** The node that led the shard when the route was chosen. */
  readonly leader?: string | undefined;
  /** Whether the server is known to be that node. */
  readonly isLeader?: boolean;
}

const KEEPALIVE_MS = 5_000;

const OPTIONS: grpc.ChannelOptions = {
  // 4 MiB of messages or one message of the largest size, and the overhead.
  "grpc.max_receive_message_length": 20 << 20,
  "grpc.max_send_message_length": -1,
  "grpc.keepalive_time_ms": KEEPALIVE_MS,
  "grpc.keepalive_timeout_ms": KEEPALIVE_MS,
  "grpc.initial_reconnect_backoff_ms": 50,
  "grpc.max_reconnect_backoff_ms": 2_000,
  "grpc-node.flow_control_window": 4 << 20,
  // Otherwise, the clients of a process share connections, and one may close another's.
  "grpc.use_local_subchannel_pool": 1,
  // This client retries calls itself, because it knows which retries are safe.
  "grpc.enable_retries": 0,
};

const ESCAPES = new Map([
  ["\t", "\\t"],
  ["\r", "\\r"],
  ["\n", "\\n"],
]);

/** The name of a node and its cluster, in printable ASCII as a header needs it. */
export function recipient(node: string, cluster: string): string {
  const escaped = cluster.replace(/[^ -~]|['"\\]/gu, (char) => {
    const code = char.codePointAt(0)?.toString(16) ?? "";
    return ESCAPES.get(char) ?? (/[ -~]/.test(char) ? `\\${char}` : `\\u{${code}}`);
  });
  return `${node}@${escaped}`;
}

/** Creates the connection to a server. The first call opens it. */
export function connect(host: string, tls: Tls | undefined, proxy: ForwardProxy): grpc.Client {
  const [credentials, secure] = tls?.settings(host) ?? [grpc.credentials.createInsecure(), {}];
  const options = { ...OPTIONS, ...secure, ...proxy.options(host) };
  return new grpc.Client(`dns:${proxy.firstHop(host)}`, credentials, options);
}

/** An operation that is under way. */
export interface Cancellable {
  cancel(): void;
}

/**
 * Resolves if `HOST:PORT` accepts a TCP connection. gRPC cannot cancel its own attempt, which keeps
 * the process alive for minutes if the address drops packets.
 */
export function probe(address: string, timeout: number, running: Set<Cancellable>): Promise<void> {
  return new Promise((resolve, reject) => {
    const { hostname, port } = new URL(`tcp://${address}`);
    const host = hostname.replace(/^\[|\]$/g, "");
    const socket = createConnection({ host, port: Number(port), timeout });
    const cancel = (): void => {
      socket.destroy(new Error("no answer in time"));
    };
    const attempt = { cancel };
    running.add(attempt);
    socket.on("timeout", cancel);
    socket.on("error", reject);
    socket.on("close", () => running.delete(attempt));
    socket.on("connect", () => {
      socket.destroy();
      resolve();
    });
  });
}

/** The headers of a call. */
export function metadata({ token, recipient }: Route): grpc.Metadata {
  const shown = new grpc.Metadata();
  if (token !== undefined) {
    shown.set("authorization", `Bearer ${token}`);
  }
  if (recipient !== undefined) {
    shown.set("millrace-to", recipient);
  }
  return shown;
}

/** Calls a method, and resolves to the reply. The call is in `running` until it ends. */
export function ask<Request, Reply>(
  route: Route,
  method: Method<Request, Reply>,
  request: Draft<Request>,
  timeout: number,
  running: Set<Cancellable>,
): Promise<Reply> {
  return new Promise((resolve, reject) => {
    const call = route.client.makeUnaryRequest(
      method.path,
      (message: Draft<Request>) => encode(method.write, message),
      (bytes: Buffer) => decode(method.read, bytes),
      request,
      metadata(route),
      { deadline: Date.now() + Math.max(timeout, 1) },
      (failure, reply) => {
        running.delete(call);
        if (reply === undefined) {
          reject(fromStatus(failure as grpc.StatusObject));
        } else {
          resolve(reply);
        }
      },
    );
    running.add(call);
  });
}
