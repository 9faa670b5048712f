/** The calls of a client, and its connections. */

import { Backoff } from "./backoff";
import { CONNECTION_LOST, MillraceError, closed, isTransient, unsent } from "./errors";
import type { Logger } from "./log";
import { type Cancellable, type Method, type Route, ask } from "./route";
import { Routing, type RoutingOptions, type Subject } from "./routing";
import { SILENT, type Watchdog } from "./silence";
import { type Listener, Stream } from "./stream";
import type { Draft } from "./wire";

/** A call that takes longer than this ends when another node leads. Most never have to be watched. */
const FOLLOW_MS = 250;

/** Parses URLs that are separated by commas. */
export function servers(urls: string): URL[] {
  return urls.split(",").map((text) => {
    const url = URL.canParse(text.trim()) ? new URL(text.trim()) : undefined;
    if (url === undefined || !/^https?:$/.test(url.protocol) || url.hostname === "") {
      const wrong = JSON.stringify(text.trim());
      throw new TypeError(`server ${wrong}: write http://HOST:PORT or https://HOST:PORT`);
    }
    return url;
  });
}

export class Connection {
  readonly log: Logger;
  readonly #routing: Routing;
  readonly #streams = new Set<{ fail(error: MillraceError): void }>();
  readonly #asking = new Set<Set<Cancellable>>();
  #heardAt: number | undefined;
  #isClosed = false;

  constructor(options: RoutingOptions) {
    this.#routing = new Routing(options);
    this.log = options.log;
  }

  /** The highest feature level that the cluster is known to have. */
  get level(): number {
    return this.#routing.level;
  }

  noteLevel(level: number): void {
    this.#routing.level = Math.max(this.#routing.level, level);
  }

  /** Returns a watchdog for the server of a stream that has started. */
  watchdog(
    { route }: Pick<Stream<never, never>, "route">,
    isWaiting: () => boolean,
    silent: () => void,
  ): Watchdog | undefined {
    return route && this.#routing.watchdog(route, isWaiting, silent);
  }

  get isClosed(): boolean {
    return this.#isClosed;
  }

  /** Whether there is a connection now. If there is none, this call starts to open one. */
  isConnected(): boolean {
    return this.#routing.isConnected();
  }

  /** Time of the last data from a broker, by `performance.now()`. */
  get heardAt(): number | undefined {
    return this.#heardAt;
  }

  /**
   * Opens a call in which the client sends frames and receives replies. It goes to the leader of
   * the subject; without one, to the configured server.
   */
  open<Frame, Reply>(
    method: Method<Frame, Reply>,
    listener: Listener<Reply>,
    subject?: Subject,
  ): Stream<Frame, Reply> {
    if (this.#isClosed) {
      throw closed();
    }
    let isSilent = true;
    let vacate: (() => void) | undefined;
    const stream = new Stream<Frame, Reply>(
      method,
      {
        heard: (reply, bytes) => {
          this.#heardAt = stream.heardAt;
          if (isSilent && stream.route !== undefined) {
            isSilent = false;
            this.#routing.succeeded(stream.route);
          }
          listener.heard(reply, bytes);
        },
        writable: () => listener.writable?.(),
        outdated: () => listener.outdated?.(),
        ended: (error) => {
          if (error !== undefined) {
            this.failed(stream, listener.cause?.(error) ?? error);
          }
          listener.ended(error);
        },
      },
      () => {
        this.#streams.delete(stream);
        this.#routing.release(stream);
        vacate?.();
      },
    );
    this.#streams.add(stream);
    this.#routing
      .to(subject)
      .then((route) => {
        if (this.#streams.has(stream)) {
          const pool = this.#routing.pool(route);
          const client = pool.take();
          vacate = () => {
            pool.release(client);
          };
          stream.start(route, client);
          stream.watchdog = this.watchdog(
            stream,
            () => !stream.hasAnswered,
            () => {
              stream.lose(SILENT);
            },
          );
          this.#routing.follow(stream, route);
        }
      })
      .catch((error: unknown) => {
        stream.fail(unsent(error));
      });
    return stream;
  }

  /**
   * Calls a method and returns the reply. Repeats the call after transient errors, and passes each
   * of these to `repeating`.
   */
  async call<Request, Reply>(
    method: Method<Request, Reply>,
    request: Draft<Request>,
    timeout: number,
    subject?: Subject,
    repeating?: (error: MillraceError) => void,
  ): Promise<Reply> {
    const end = performance.now() + timeout;
    const backoff = new Backoff();
    for (;;) {
      const route = await this.#routing.to(subject);
      try {
        const left = end - performance.now();
        const reply = await this.#attempt(route, method, request, left);
        this.#routing.succeeded(route);
        this.#heardAt = performance.now();
        return reply;
      } catch (failure) {
        const error = unsent(failure);
        // After the failure of a leader, the configured server can forward the call.
        const isDetour = this.#routing.failed(route, error);
        const delay = isDetour ? 0 : backoff.delay(error.retryAfter);
        if (!isTransient(error) || performance.now() + delay >= end) {
          throw error;
        }
        repeating?.(error);
        await this.#routing.pause(route, delay);
      }
    }
  }

  /** Calls a method once. Gives up if the server is silent, or another node has become the leader. */
  async #attempt<Request, Reply>(
    route: Route,
    method: Method<Request, Reply>,
    request: Draft<Request>,
    timeout: number,
  ): Promise<Reply> {
    const running = new Set<Cancellable>();
    let lost: MillraceError | undefined;
    const lose = (cause: string): void => {
      lost = new MillraceError(CONNECTION_LOST, cause, { applied: "unknown" });
      cancelAll(running);
    };
    const now = performance.now();
    const followed = {
      openedAt: now,
      heardAt: now,
      isOutdated: true,
      outdate: () => undefined,
      lose,
    };
    const follow = (): void => {
      this.#routing.follow(followed, route);
    };
    const following = route.shard === undefined ? undefined : setTimeout(follow, FOLLOW_MS);
    const watchdog = this.#routing.watchdog(
      route,
      () => true,
      () => {
        lose(SILENT);
      },
    );
    this.#asking.add(running);
    try {
      return await ask(route, method, request, timeout, running);
    } catch (error) {
      throw lost ?? error;
    } finally {
      this.#asking.delete(running);
      watchdog?.stop();
      if (following !== undefined) {
        clearTimeout(following);
        this.#routing.release(followed);
      }
    }
  }

  /** Notes that the server of a stream fails or stops, so that the next stream goes elsewhere. */
  failed(
    { route, hasAnswered }: Pick<Stream<never, never>, "route" | "hasAnswered">,
    error: MillraceError,
  ): void {
    if (route !== undefined) {
      this.#routing.failed(route, error, hasAnswered);
    }
  }

  /**
   * Waits before a stream is opened again. Resolves early when another node is known to lead, and
   * when the client is closed.
   */
  pause(stream: Pick<Stream<never, never>, "route"> | undefined, ms: number): Promise<void> {
    return this.#routing.pause(stream?.route, ms);
  }

  close(): void {
    this.#isClosed = true;
    for (const stream of this.#streams) {
      stream.fail(closed());
    }
    this.#asking.forEach(cancelAll);
    this.#routing.close();
  }
}

function cancelAll(calls: Set<Cancellable>): void {
  for (const call of calls) {
    call.cancel();
  }
}
