import { hostname } from "node:os";

import { type Kind, complete } from "./address";
import { span, text, wrong } from "./arguments";
import { cancel } from "./cancel";
import { Commit } from "./commit";
import { Connection, servers } from "./connection";
import type { Delivery } from "./delivery";
import { called, closed } from "./errors";
import { type GroupHandler, type GroupOptions, groupSettings } from "./group";
import { checkHandler, checkResult } from "./handler";
import { type Logger, STDERR } from "./log";
import { type Taking, each } from "./mailbox";
import { Member } from "./member";
import type { Event, Fields, Message, Payload, Receipt } from "./message";
import { Publisher } from "./publisher";
import { type Position, Reader } from "./reader";
import { type Publish, Requester } from "./requester";
import { Session } from "./session";
import { Tls, type TlsOptions } from "./tls";
import { type TokenOptions, Tokens } from "./token";
import type { Tracing } from "./tracing";
import {
  type BatchHandler,
  type BatchOptions,
  type Handler,
  type Plan,
  type WorkOptions,
  Worker,
} from "./worker";

/** Node runs a longer timer at once. */
const TIMER_MS_MAX = 2 ** 31 - 1;

export interface ClientOptions extends TlsOptions, TokenOptions {
  /** Namespace for addresses without one. The default is `MILLRACE_NAMESPACE`, or `default`. */
  namespace?: string;
  /** Time in milliseconds for which a publish or call is retried while no server accepts it. */
  timeout?: number;
  /** Logger for the client's reports. By default, failures go to stderr. */
  logger?: Logger;
  /**
   * With `false`, the client connects to the given server only, which forwards its calls. By
   * default, it connects to the broker that leads a queue or partition, if that can be reached.
   */
  direct?: boolean;
  /**
   * Makes each publish and each call of a handler a span; see `millrace-client/opentelemetry`. A
   * message without a `traceparent` gets that of its publish.
   */
  tracing?: Tracing;
  /**
   * Called with `true` when a broker answers, and with `false` when calls fail and no broker
   * answers. It is called only for changes.
   */
  onConnection?: (isConnected: boolean) => void;
}

export interface PublisherOptions {
  /** For topics: sends all messages to this partition, regardless of their keys. */
  partition?: number;
}

export interface ConsumeOptions extends Taking {
  /**
   * Number of messages that the client buffers. By default, as many as are handled within 0.2 s;
   * they return to the queue if one has waited for 0.5 s.
   */
  prefetch?: number;
  /** Takes only the messages that fulfil this condition. Needs feature level 5. */
  selector?: string;
  /**
   * Name that `describe` shows for the consumer. By default, it has the host name and the process
   * id.
   */
  name?: string;
}

export interface ReadOptions extends Taking {
  /** Position at which reading starts. The default is the oldest stored message. */
  from?: Position;
  /** Reads only this partition. */
  partition?: number;
  /** With `false`, the loop ends after the newest message at the time of the call. */
  follow?: boolean;
}

export interface RequestOptions extends Omit<Fields, "correlationId" | "replyTo"> {
  /** Time in milliseconds to wait for the answer. The default is 10 000. */
  timeout?: number;
  signal?: AbortSignal;
}

export interface Health {
  readonly connected: boolean;
  /** Milliseconds since the last data from a broker; missing if there never was any. */
  readonly silentMs: number | undefined;
  /**
   * Number of messages that the program has taken and not settled, and the age of the oldest in
   * milliseconds.
   */
  readonly inHand: number;
  readonly oldestMs: number;
  /**
   * The longest time in milliseconds by which a blocked event loop has delayed the extension of a
   * lease.
   */
  readonly blockedMs: number;
}

/**
 * Publishes, consumes and reads messages. A program needs only one client, which connects when it
 * is first used. Addresses are `queue/NAME`, `topic/NAME`, and `queue/NAME/dead` for the dead
 * letters of a queue. In another namespace than the client's, they are `queue/NAMESPACE/NAME` and
 * so on.
 */
export class Client {
  readonly #connection: Connection;
  readonly #namespace: string;
  readonly #timeout: number;
  readonly #tracing: Tracing | undefined;
  readonly #publishers = new Map<string, Publisher>();
  /** Publishers with unanswered messages, or with refusals that `flush` has not reported. */
  readonly #busy = new Set<Publisher>();
  readonly #sessions = new Set<Session>();
  readonly #requester: Requester;
  #blockedMs = 0;
  #isClosing = false;

  /**
   * `server` is `http://HOST:PORT`, or `https://HOST:PORT` with TLS; several servers are separated
   * by commas. The default is `MILLRACE_SERVER`, or `http://127.0.0.1:7070`.
   */
  constructor(server?: string, options: ClientOptions = {}) {
    const { MILLRACE_SERVER, MILLRACE_NAMESPACE } = process.env;
    const urls = servers(server || MILLRACE_SERVER || "http://127.0.0.1:7070");
    const { logger = STDERR, timeout = 60_000 } = options;
    if (options.tlsIdentity !== undefined && urls.some((url) => url.protocol !== "https:")) {
      throw new TypeError("tlsIdentity needs a server with https://");
    }
    const tls = new Tls(options);
    this.#namespace = options.namespace || MILLRACE_NAMESPACE || "default";
    this.#timeout = timeout;
    this.#tracing = options.tracing;
    const isDirect = options.direct ?? true;
    this.#connection = new Connection({
      servers: urls,
      tls,
      isDirect,
      log: logger,
      tokens: new Tokens(options),
      onConnection: options.onConnection,
    });
    this.#requester = new Requester(this.#connection);
  }

  /**
   * Publishes a message, and resolves when it is stored. A payload of `null` means that the value
   * of the key was deleted. Messages that are published at the same time share a batch.
   */
  async publish(address: string, payload: Payload | null, fields: Fields = {}): Promise<Receipt> {
    return await called(this.#shared(address).publish(payload, fields));
  }

  /**
   * Removes a message that was never delivered, such as a delayed one, or that is parked. Takes the
   * receipt of its publish to this queue, or the offset in it, and needs the right `manage`.
   * Resolves to `false` if the message was delivered or removed before, or does not exist.
   *
   * If the reply to an attempt is lost and the next attempt finds no message, the error has
   * `applied: "unknown"`. The receipt of a topic does not name the copies in its queues: the same
   * offset is another message there.
   */
  async cancel(queue: string, message: Receipt | bigint): Promise<boolean> {
    this.#checkOpen();
    const whole = this.#address(queue, "queue");
    return await called(cancel(this.#connection, whole, message, this.#timeout));
  }

  /** Returns an empty commit, whose parts take effect together. Sending it needs feature level 5. */
  commit(): Commit {
    this.#checkOpen();
    const settings = { namespace: this.#namespace, timeout: this.#timeout, tracing: this.#tracing };
    return new Commit(this.#connection, settings);
  }

  /** Returns a publisher for many messages. Its `flush` waits for all of them. */
  publisher(address: string, { partition }: PublisherOptions = {}): Publisher {
    this.#checkOpen();
    const kinds: Kind[] = partition === undefined ? ["queue", "topic"] : ["topic"];
    const whole = this.#address(address, ...kinds);
    const settings = { timeout: this.#timeout, partition, tracing: this.#tracing };
    return new Publisher(this.#connection, whole, this.#busy, settings);
  }

  /**
   * Yields messages of a queue. Each is leased to this client until it is settled, even after the
   * end of the loop.
   */
  consume(address: string, options: ConsumeOptions = {}): AsyncGenerator<Delivery, void, void> {
    positive({ limit: options.limit, prefetch: options.prefetch });
    const whole = this.#address(address, "queue");
    return each(() => this.#session(whole, options), options);
  }

  /**
   * Calls `handler` for each message of a queue until the signal is aborted. Then running handlers
   * have some time to finish, and all other messages return to the queue.
   */
  async work(address: string, handler: Handler, options: WorkOptions = {}): Promise<void> {
    checkHandler(handler);
    // The delivery is also the context, because it has the property `signal`.
    const single: BatchHandler = (batch) => handler(batch[0], batch[0]);
    await this.#work(address, single, { ...options, size: 1, wait: 0 });
  }

  /** Like `work`, but calls `handler` with up to `size` messages. */
  async workBatches(
    address: string,
    handler: BatchHandler,
    options: BatchOptions = {},
  ): Promise<void> {
    checkHandler(handler);
    const { size = 100, orderBy }: BatchOptions & WorkOptions = options;
    positive({ size });
    if (orderBy !== undefined) {
      throw wrong("orderBy", orderBy, "not for batches");
    }
    const wait = Math.min(span("wait", options.wait) ?? 50, TIMER_MS_MAX);
    // The handler may sort or empty its array.
    const copied: BatchHandler = (batch, context) => handler([...batch], context);
    await this.#work(address, copied, { ...options, size, wait });
  }

  async #work(address: string, handler: BatchHandler, plan: Plan): Promise<void> {
    positive({ concurrency: plan.concurrency });
    span("timeout", plan.timeout);
    span("grace", plan.grace);
    const { prefetch = 0, concurrency = 1, size } = plan;
    if (!Number.isInteger(prefetch) || prefetch < 0) {
      throw wrong("prefetch", prefetch, "a whole number, at least 0");
    }
    const session = this.#session(this.#address(address, "queue"), plan, concurrency * size);
    const tracing = this.#tracing;
    const traced: BatchHandler =
      tracing === undefined
        ? handler
        : (batch, context) => {
            const parent = batch.length === 1 ? batch[0].traceparent : "";
            return tracing.process(session.address, parent, async () => {
              checkResult(await handler(batch, context));
            });
          };
    await called(new Worker(session, traced, this.#connection.log, plan).run());
  }

  /**
   * Yields messages of a topic, which stay in the topic. Messages of one partition are in order.
   */
  read(address: string, options: ReadOptions = {}): AsyncGenerator<Event, void, void> {
    positive({ limit: options.limit });
    const whole = this.#address(address, "topic");
    return each(() => this.#reader(whole, options), options);
  }

  /**
   * Calls `handler` for each message in the partitions that the broker assigns to this member of a
   * consumer group, until the signal is aborted. The group is `NAME`, in the namespace of the topic,
   * or `group/NAMESPACE/NAME`.
   *
   * The messages of a partition are handled one after the other, and none is skipped: one that
   * fails is repeated with pauses from 100 ms to 10 s, up to `attemptsMax` times. At the end, the
   * member commits and leaves, so that the next owner begins with the first unhandled message.
   */
  async readGroup(
    address: string,
    group: string,
    handler: GroupHandler,
    options: GroupOptions = {},
  ): Promise<void> {
    this.#checkOpen();
    positive({ concurrency: options.concurrency, prefetch: options.prefetch });
    checkHandler(handler);
    const settings = groupSettings(this.#address(address, "topic"), group, options);
    await called(new Member(this.#connection, handler, settings).run(options.signal));
  }

  /**
   * Publishes a request, and resolves to its answer. Fails with the reason `NO_ANSWER` if none comes
   * in time, or none can come any more. A request that was not sent by then is dropped, and workers
   * skip one whose deadline has passed.
   */
  async request(address: string, payload: Payload, options: RequestOptions = {}): Promise<Message> {
    this.#checkOpen();
    positive({ timeout: options.timeout });
    const { timeout = 10_000, signal, ...fields } = options;
    const publish: Publish = (body, all, isWanted) =>
      this.#shared(address).publish(body, all, isWanted);
    return await called(this.#requester.ask(publish, payload, fields, { timeout, signal }));
  }

  /** State of the client, for readiness probes and metrics. */
  health(): Health {
    const { heardAt } = this.#connection;
    const sessions = [...this.#sessions];
    const held = sessions.map(({ inHand }) => inHand);
    return {
      connected: this.#connection.isConnected(),
      silentMs: heardAt === undefined ? undefined : performance.now() - heardAt,
      inHand: held.reduce((sum, { messages }) => sum + messages, 0),
      oldestMs: Math.max(0, ...held.map(({ oldestMs }) => oldestMs)),
      blockedMs: Math.max(this.#blockedMs, ...sessions.map(({ lateMs }) => lateMs)),
    };
  }

  /**
   * Waits up to `timeout` until the broker has answered all publishes and settlements. Releases
   * messages that are not settled, and disconnects. Throws `PublishError` if messages of a
   * publisher were refused and `flush` has not reported that.
   */
  async close(): Promise<void> {
    this.#isClosing = true;
    this.#requester.stop();
    const publishers = [...this.#busy].map((publisher) => publisher.flush());
    const sessions = [...this.#sessions].map((session) => session.close());
    const disconnect = (): void => {
      this.#connection.close();
    };
    const limit = setTimeout(disconnect, this.#timeout);
    const ends = await Promise.allSettled([...publishers, ...sessions]);
    clearTimeout(limit);
    disconnect();
    const failed = ends.find((end) => end.status === "rejected");
    if (failed !== undefined) {
      throw failed.reason;
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.close();
  }

  /** The publisher that single messages to an address share. */
  #shared(address: string): Publisher {
    const whole = this.#address(address, "queue", "topic");
    const publisher = this.#publishers.get(whole) ?? this.publisher(whole);
    this.#publishers.set(whole, publisher);
    return publisher;
  }

  #reader(address: string, options: ReadOptions): Reader {
    this.#checkOpen();
    return new Reader(this.#connection, address, {
      from: options.from ?? "earliest",
      partition: options.partition,
      isFollowing: options.follow ?? true,
      timeout: this.#timeout,
    });
  }

  #session(
    address: string,
    options: Pick<ConsumeOptions, "limit" | "prefetch" | "name" | "selector">,
    handlers?: number,
  ): Session {
    this.#checkOpen();
    const { limit, prefetch, name = `${hostname()}/${process.pid}` } = options;
    const selector = text("selector", options.selector ?? "");
    const settings = { name, limit, prefetch, selector, handlers };
    const session = new Session(this.#connection, address, settings);
    this.#sessions.add(session);
    void session.ended.then(() => {
      this.#sessions.delete(session);
      this.#blockedMs = Math.max(this.#blockedMs, session.lateMs);
    });
    return session;
  }

  #address(address: string, ...kinds: Kind[]): string {
    return complete(address, this.#namespace, kinds);
  }

  #checkOpen(): void {
    if (this.#isClosing) {
      throw closed();
    }
  }
}

function positive(options: Record<string, number | undefined>): void {
  for (const [name, value] of Object.entries(options)) {
    if (value !== undefined && !(Number.isInteger(value) && value > 0)) {
      throw new RangeError(`${name} ${value}: a whole number, at least 1`);
    }
  }
}
