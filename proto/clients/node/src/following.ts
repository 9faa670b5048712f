/**
 * Watches over open streams: each should lead to the leader of its shard, and have a token that
 * does not end soon.
 */

import type { Route } from "./route";
import type { Stream } from "./stream";
import { TIMER_MS_MAX } from "./time";
import { type Tokens, msToRenewal } from "./token";
import type { Node, View } from "./view";

/**
 * Time for which a stream may stay silent after another node became the leader. A node that notices
 * the change ends its streams within this time.
 */
const SILENT_MS = 250;
/** A stream is not replaced sooner than this, so that contradicting reports do no harm. */
const DETOUR_MS_MIN = 1_000;

export type FollowedStream = Pick<
  Stream<never, unknown>,
  "heardAt" | "isOutdated" | "lose" | "openedAt" | "outdate"
>;

interface Followed {
  readonly stream: FollowedStream;
  readonly route: Route;
  /** The node that led when the stream was opened, or the first one that was known later. */
  leader: string | undefined;
  /** When another one was first known to lead. */
  movedAt: number | undefined;
  /** When to look for a newer token. */
  renewAt: number;
}

/** What is known about the connections to nodes. */
interface Connections {
  /** Whether a node is the one behind the configured server in use. */
  isBehindConfigured(name: string): boolean;
  /** Starts to connect to a node. Afterwards, `look` is called. */
  greet(name: string, node: Node): void;
}

export class Following {
  readonly #view: View;
  readonly #tokens: Tokens;
  readonly #connections: Connections;
  readonly #followed = new Map<FollowedStream, Followed>();
  #timer: NodeJS.Timeout | undefined;

  constructor(view: View, tokens: Tokens, connections: Connections) {
    this.#view = view;
    this.#tokens = tokens;
    this.#connections = connections;
  }

  get isEmpty(): boolean {
    return this.#followed.size === 0;
  }

  add(stream: FollowedStream, route: Route): void {
    const renewAt = performance.now() + msToRenewal(route.token);
    const { leader } = route;
    this.#followed.set(stream, { stream, route, leader, movedAt: undefined, renewAt });
    this.look();
  }

  delete(stream: FollowedStream): void {
    this.#followed.delete(stream);
  }

  /** Replaces streams that should be elsewhere, and ends those whose server stands still. */
  look(): void {
    clearTimeout(this.#timer);
    const now = performance.now();
    const times = [...this.#followed.values()].map((followed) => this.#lookAt(followed, now));
    const ms = Math.min(...times) - now;
    if (ms < Infinity) {
      const look = (): void => {
        this.look();
      };
      this.#timer = setTimeout(look, Math.min(ms, TIMER_MS_MAX)).unref();
    }
  }

  /** Looks at one stream. Returns when to look again. */
  #lookAt(followed: Followed, now: number): number {
    const { stream, route } = followed;
    if (now >= followed.renewAt) {
      followed.renewAt = now + msToRenewal(route.token);
      if (this.#hasNewToken(route)) {
        stream.outdate();
      }
    }
    const leader = route.shard === undefined ? undefined : this.#view.leaders.get(route.shard);
    if (leader === undefined) {
      return followed.renewAt;
    }
    let again = followed.renewAt;
    followed.leader ??= leader;
    if (leader !== followed.leader) {
      followed.movedAt ??= now;
      const silentAt = Math.max(followed.movedAt, stream.heardAt) + SILENT_MS;
      if (now >= silentAt) {
        stream.lose("the server stands still, and another one leads");
        return Infinity;
      }
      again = Math.min(again, silentAt);
    }
    if (stream.isOutdated || leader === this.#place(route)) {
      return again;
    }
    return Math.min(again, this.#shorten(stream, leader, now));
  }

  /** Replaces a stream that takes a detour, once its leader can be reached. */
  #shorten(stream: FollowedStream, leader: string, now: number): number {
    const node = this.#view.nodes.get(leader);
    if (node === undefined) {
      return Infinity;
    }
    if (!node.isReady && !this.#connections.isBehindConfigured(leader)) {
      if (now < node.avoidedUntil) {
        return node.avoidedUntil;
      }
      this.#connections.greet(leader, node);
      return Infinity;
    }
    if (now < stream.openedAt + DETOUR_MS_MIN) {
      return stream.openedAt + DETOUR_MS_MIN;
    }
    stream.outdate();
    return Infinity;
  }

  /** The node at the other end of a route, as far as it is known. */
  #place(route: Route): string | undefined {
    const { node, server } = this.#view.configured;
    return route.server === server ? node : route.node;
  }

  #hasNewToken(route: Route): boolean {
    try {
      return this.#tokens.read() !== route.token;
    } catch {
      return false;
    }
  }
}
