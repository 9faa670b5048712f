/** A call in which the client sends frames and receives replies. */

import * as grpc from "@grpc/grpc-js";

import { CONNECTION_LOST, MillraceError, PROTOCOL, fromStatus } from "./errors";
import { type Method, type Route, metadata } from "./route";
import type { Watchdog } from "./silence";
import { type Draft, decode, encode } from "./wire";

const OPEN_MS = 10_000;

export interface Listener<Reply> {
  /** Called with each reply. `bytes` is its encoded size. */
  heard(reply: Reply, bytes: number): void;
  /** Called when the stream accepts frames again after `isFull`. */
  writable?(): void;
  /**
   * Called when a new stream should replace this one, on another server or with a newer token. What
   * was sent still gets its answers.
   */
  outdated?(): void;
  /** An earlier error that explains the stream's end, and decides where the next stream goes. */
  cause?(error: MillraceError): MillraceError | undefined;
  /** Called once, after the last reply. Without an error if the server ended the call normally. */
  ended(error: MillraceError | undefined): void;
}

interface Heard<Reply> {
  readonly reply: Reply;
  readonly bytes: number;
}

export class Stream<Frame, Reply> {
  /**
   * Whether frames wait because the server does not read them. More frames are accepted, but use
   * memory.
   */
  isFull = false;
  isOutdated = false;
  hasAnswered = false;
  /** The server of the stream, once it was chosen. */
  route: Route | undefined;
  watchdog: Watchdog | undefined;
  openedAt = performance.now();
  heardAt = this.openedAt;
  readonly #method: Method<Frame, Reply>;
  #listener: Listener<Reply> | undefined;
  /** Called at the end, whoever ends the stream. */
  readonly #released: () => void;
  #call: grpc.ClientDuplexStream<Draft<Frame>, Heard<Reply>> | undefined;
  #opening: NodeJS.Timeout | undefined;
  /** Frames that wait for the choice of the server. */
  #early: Draft<Frame>[] = [];
  #isWritable = true;

  constructor(
    method: Method<Frame, Reply>,
    listener: Listener<Reply>,
    released = (): void => undefined,
  ) {
    this.#method = method;
    this.#listener = listener;
    this.#released = released;
  }

  /** Opens the call. Does nothing if the stream has ended already. */
  start(route: Route, client = route.client): void {
    if (this.#listener === undefined) {
      return;
    }
    this.route = route;
    this.openedAt = this.heardAt = performance.now();
    const call = client.makeBidiStreamRequest(
      this.#method.path,
      (frame: Draft<Frame>) => encode(this.#method.write, frame),
      (bytes: Buffer) => ({ reply: decode(this.#method.read, bytes), bytes: bytes.length }),
      metadata(route),
    );
    this.#call = call;
    this.#opening = setTimeout(() => {
      // If a server accepts the call but does not answer, the client tries another one.
      this.lose("the server does not answer");
    }, OPEN_MS);
    call.on("data", (heard: Heard<Reply>) => {
      this.#heard(heard);
    });
    call.on("drain", () => {
      this.isFull = false;
      this.#listener?.writable?.();
    });
    this.#listenForEnd(call);
    for (const frame of this.#early.splice(0)) {
      this.isFull = !call.write(frame);
    }
    if (!this.#isWritable) {
      call.end();
    }
  }

  /** Sends a frame. Does nothing after the end of the call, which the listener is told. */
  send(frame: Draft<Frame>): void {
    if (!this.#isWritable) {
      return;
    }
    if (this.#call === undefined) {
      this.#early.push(frame);
    } else {
      this.watchdog?.expect();
      this.isFull = !this.#call.write(frame);
    }
  }

  /** Tells the server that no more frames follow. */
  finish(): void {
    if (this.#isWritable) {
      this.#isWritable = false;
      this.#call?.end();
    }
  }

  /** Asks the owner of the stream to replace it. */
  outdate(): void {
    this.isOutdated = true;
    this.#listener?.outdated?.();
  }

  /** Ends the call at once, without telling the listener. */
  cancel(): void {
    this.#release();
    this.#call?.cancel();
  }

  /** Ends the call at once, and passes the error to the listener. */
  fail(error: MillraceError): void {
    const listener = this.#listener;
    this.cancel();
    listener?.ended(error);
  }

  /** Ends the call at once, as if its connection was lost. */
  lose(cause: string): void {
    this.fail(new MillraceError(CONNECTION_LOST, cause, { applied: "unknown" }));
  }

  #release(): void {
    clearTimeout(this.#opening);
    this.watchdog?.stop();
    this.#isWritable = false;
    if (this.#listener !== undefined) {
      this.#listener = undefined;
      this.#released();
    }
  }

  #heard({ reply, bytes }: Heard<Reply>): void {
    clearTimeout(this.#opening);
    this.watchdog?.heard();
    this.hasAnswered = true;
    this.heardAt = performance.now();
    try {
      this.#listener?.heard(reply, bytes);
    } catch (cause) {
      const text = `the server's answer makes no sense: ${String(cause)}`;
      this.fail(new MillraceError(PROTOCOL, text, { applied: "unknown", cause }));
    }
  }

  /** Waits for the status and the last reply, which may arrive in any order. */
  #listenForEnd(call: grpc.ClientDuplexStream<Draft<Frame>, Heard<Reply>>): void {
    let status: grpc.StatusObject | undefined;
    let isRead = false;
    const end = (): void => {
      if (status !== undefined && isRead) {
        const error = status.code === grpc.status.OK ? undefined : fromStatus(status);
        const listener = this.#listener;
        this.#release();
        listener?.ended(error);
      }
    };
    const read = (): void => {
      isRead = true;
      end();
    };
    call.on("status", (told: grpc.StatusObject) => {
      status = told;
      end();
    });
    call.on("end", read);
    call.on("close", read);
    // The status has the same error.
    call.on("error", () => undefined);
  }
}
