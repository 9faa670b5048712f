/** The client's view of its cluster: nodes, leaders, and the shards of queues and topics. */

import type { RoutingState } from "./generated/protocol";

/** If more addresses are used, all are forgotten and looked up again. */
const SHARDS_REMEMBERED_MAX = 10_000;
/** Time for which a node is avoided after a failure. It doubles with each further one. */
const AVOID_MS = { min: 1_000, max: 60_000 };

/** A broker of the cluster, and whether this client can reach it. */
export class Node {
  /** `HOST:PORT` */
  readonly address: string;
  /** Whether it has answered at its address, and no call there has failed since. */
  isReady = false;
  /** Failed attempts to connect; missing once the node has answered. */
  failures: number | undefined = 0;
  avoidedUntil = 0;
  #avoidNext = AVOID_MS.min;

  constructor(address: string) {
    this.address = address;
  }

  /** Whether it has only ever failed to answer: its address may not be for this network. */
  get isForeign(): boolean {
    return (this.failures ?? 0) > 0;
  }

  /** Notes that the node has answered at its address. */
  greeted(): void {
    this.isReady = true;
    this.failures = undefined;
  }

  /** Avoids the node for a while, because a call there has failed. */
  avoid(now: number): void {
    this.isReady = false;
    this.avoidedUntil = now + this.#avoidNext;
    this.#avoidNext = Math.min(this.#avoidNext * 2, AVOID_MS.max);
  }

  /** Notes that a call has succeeded, so that the next failure counts as the first. */
  succeeded(): void {
    this.#avoidNext = AVOID_MS.min;
  }
}

/** What two nodes report: the one behind the configured server, and another one. */
export class View {
  cluster = "";
  /** The node behind the configured server, and the index of that server. */
  configured = { node: "", server: 0 };
  nodes = new Map<string, Node>();
  readonly leaders = new Map<number, string>();
  /** The leaders as each of the two nodes reported them last. */
  #reported = { configured: new Map<number, string>(), other: new Map<number, string>() };
  readonly #shards = new Map<string, readonly number[]>();

  /**
   * Takes over the report of the configured server with this index; without one, of the other node.
   * Keeps what is known about nodes whose addresses have not changed.
   */
  update(state: RoutingState, server: number | undefined): void {
    if (server !== undefined) {
      this.cluster = state.clusterId;
      this.configured = { node: state.nodeId, server };
    } else if (state.clusterId !== this.cluster) {
      // A node of another cluster has taken over the address.
      return;
    }
    const old = this.nodes;
    this.nodes = new Map(
      state.nodes.map(({ nodeId, clientAddress }) => {
        const known = old.get(nodeId);
        return [nodeId, known?.address === clientAddress ? known : new Node(clientAddress)];
      }),
    );
    const leaders = new Map(state.leaders.map(({ shard, nodeId }) => [shard, nodeId]));
    this.#merge(server === undefined ? "other" : "configured", leaders);
  }

  /** The nodes that are not behind the configured server and are not avoided. */
  others(now: number): string[] {
    const { node: configured } = this.configured;
    const free = [...this.nodes].filter(([, { avoidedUntil }]) => now >= avoidedUntil);
    return free.map(([name]) => name).filter((name) => name !== configured);
  }

  /** Whether the cluster has other nodes than that of the configured server. */
  get hasSeveralNodes(): boolean {
    return this.nodes.keys().some((name) => name !== this.configured.node);
  }

  /** Returns the shard of a queue, or of a partition of a topic, if it is remembered. */
  shard(address: string, partition: number): number | undefined {
    return this.#shards.get(address)?.[partition];
  }

  /** Remembers the shard of a queue, or the shards of a topic's partitions. */
  remember(address: string, shards: readonly number[]): void {
    if (this.#shards.size >= SHARDS_REMEMBERED_MAX) {
      this.#shards.clear();
    }
    this.#shards.set(address, shards);
  }

  /** Forgets all shards, because a queue or topic was not found. */
  forgetShards(): void {
    this.#shards.clear();
  }

  /**
   * Takes over changes, whichever node reports them first. An unchanged report is ignored, because
   * its node may be behind.
   */
  #merge(source: "configured" | "other", fresh: Map<number, string>): void {
    const old = this.#reported[source];
    const rest = this.#reported[source === "other" ? "configured" : "other"];
    this.#reported[source] = fresh;
    for (const [shard, leader] of old) {
      if (!fresh.has(shard) && this.leaders.get(shard) === leader) {
        // The other node may already know the next leader.
        const next = rest.get(shard);
        if (next === undefined || next === leader) {
          this.leaders.delete(shard);
        } else {
          this.leaders.set(shard, next);
        }
      }
    }
    for (const [shard, leader] of fresh) {
      if (old.get(shard) !== leader || !this.leaders.has(shard)) {
        this.leaders.set(shard, leader);
      }
    }
  }
}
