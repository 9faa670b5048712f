/**
 * Decides to which server a call goes. That is the leader of its queue or partition, if it is known
 * and can be reached. Otherwise it is a configured server, which forwards the call. Streams follow
 * their leader, and are replaced before their token ends.
 */

import * as grpc from "@grpc/grpc-js";

import { Backoff } from "./backoff";
import { CONNECTION_LOST, MillraceError, closed, isTransient, unsent } from "./errors";
import { Following, type FollowedStream } from "./following";
import * as protocol from "./generated/protocol";
import type { Logger } from "./log";
import { Pool } from "./pool";
import { ForwardProxy } from "./proxy";
import { type Cancellable, type Method, type Route, ask, connect, probe, recipient } from "./route";
import { type Candidate, ConnectionState, Probes, Watchdog } from "./silence";
import { Stream } from "./stream";
import type { Tls } from "./tls";
import type { Tokens } from "./token";
import { type Node, View } from "./view";

/** Time for which the first call waits to learn the leaders. After that, it is forwarded. */
const LEARN_MS = 1_000;
/** Time for which a call waits for the first connection to a leader. After that, it is forwarded. */
const CONNECT_MS = 1_000;
/** Time limit for this connection, which is opened in the background. */
const GREET_MS = 5_000;
const PROBE_MS = 1_000;
/** Time for which a refusal is no reason to leave a broker that replaces a silent one. */
const REPLACED_MS = 30_000;
/** Pauses between attempts to watch a second node. */
const OTHER_MS = { min: 2_000, max: 60_000 };
/** Pause after which a server without routing is asked again, because it may have been upgraded. */
const UNSUPPORTED_MS = 300_000;
/**
 * Time after the last stream for which the client watches the cluster. The watch would keep a
 * process from ending.
 */
const UNUSED_MS = 1_000;
const METADATA: Method<protocol.RoutingRequest, protocol.RoutingState> = {
  path: "/millrace.v1.Routing/Metadata",
  write: protocol.writeRoutingRequest,
  read: protocol.readRoutingState,
};

const WATCH = { ...METADATA, path: "/millrace.v1.Routing/WatchMetadata" };

const LOCATE: Method<protocol.LocateRequest, protocol.LocateResponse> = {
  path: "/millrace.v1.Routing/Locate",
  write: protocol.writeLocateRequest,
  read: protocol.readLocateResponse,
};

/** Reasons that concern the whole server. */
const AWAY = new Set([CONNECTION_LOST, "DRAINING"]);
/** Transient reasons that another server would have, too. */
const NO_CHANGE = new Set(["OVERLOADED", "CREDENTIAL_EXPIRED", "QUOTA_EXCEEDED"]);

/** What a call is about: a queue, or a partition of a topic. */
export interface Subject {
  readonly address: string;
  readonly partition?: number | undefined;
}

export interface RoutingOptions {
  readonly servers: readonly URL[];
  readonly tls: Tls;
  /** Whether the client connects to the leaders. If not, the configured server forwards all. */
  readonly isDirect: boolean;
  readonly log: Logger;
  readonly tokens: Tokens;
  readonly onConnection: ((isConnected: boolean) => void) | undefined;
}

/** The streams on which nodes report the leaders. */
type Watch = Set<Stream<protocol.RoutingRequest, protocol.RoutingState>>;

/** The connections of a client, and what it knows about its cluster. */
export class Routing {
  /** The highest feature level that the cluster is known to have. */
  level = 0;
  readonly #options: RoutingOptions;
  readonly #proxy = new ForwardProxy();
  readonly #clients = new Map<string, grpc.Client>();
  readonly #pools = new WeakMap<grpc.Client, Pool>();
  readonly #greetings = new Map<Node, Promise<void>>();
  readonly #view = new View();
  readonly #following: Following;
  readonly #probes = new Probes({
    besides: (host) => this.#besides(host),
    probe: async (route) => {
      // A failure may have closed the connection of the route.
      const fresh = { ...route, client: this.#client(route.host) };
      return await ask(fresh, METADATA, {}, PROBE_MS, this.#asking);
    },
    replace: (silent, other) => {
      if (silent.server === this.#server || (silent.node ?? "") === this.#standIn) {
        this.#server = other.server ?? this.#server;
        this.#standIn = other.node;
        this.#staysUntil = performance.now() + REPLACED_MS;
      }
    },
  });
  readonly #state: ConnectionState | undefined;
  #server = 0;
  /** The node that replaces the configured server while that is silent. */
  #standIn: string | undefined;
  #staysUntil = 0;
  /** The calls that report leaders, while the client watches the cluster. */
  #watch: Watch | undefined;
  /** Questions of the client itself, which end with the watch. */
  readonly #asking = new Set<Cancellable>();
  #unused: NodeJS.Timeout | undefined;
  /** Number of calls that wait for their route. They need the watch, as open streams do. */
  #choosing = 0;
  #learnBy = 0;
  #hasLearned = false;
  #news: (() => void)[] = [];
  #isLost = false;
  #isDetourTold = false;
  #isClosed = false;

  constructor(options: RoutingOptions) {
    this.#options = options;
    this.#following = new Following(this.#view, options.tokens, {
      isBehindConfigured: (name) => this.#isBehindConfigured(name),
      greet: (name, node) => void this.#greet(name, node),
    });
    this.#state = options.onConnection && new ConnectionState(this.#probes, options.onConnection);
  }

  /** Whether there is a connection now. If there is none, this call starts to open one. */
  isConnected(): boolean {
    const isReady = (client: grpc.Client, tryToConnect: boolean): boolean =>
      client.getChannel().getConnectivityState(tryToConnect) === grpc.connectivityState.READY;
    return (
      !this.#isClosed &&
      (this.#clients.values().some((client) => isReady(client, false)) ||
        isReady(this.#client(this.#host(this.#server)), true))
    );
  }

  /** The route to a configured server; by default, to that in use. */
  #configured(server = this.#server): Route {
    const host = this.#host(server);
    return { host, client: this.#client(host), token: this.#options.tokens.read(), server };
  }

  /** The route for calls without a leader: to the configured server, or to its stand-in. */
  #given(): Route {
    const name = this.#standIn ?? "";
    const node = this.#view.nodes.get(name);
    return node?.isReady === true ? this.#direct(name, node) : this.#configured();
  }

  #besides(host: string | undefined): Candidate[] {
    const servers = [...this.#options.servers.keys()].filter((one) => this.#host(one) !== host);
    const names = this.#view.others(performance.now());
    const nodes = names.filter((name) => this.#view.nodes.get(name)?.address !== host);
    return [
      ...servers.map((server) => () => this.#configured(server)),
      ...nodes.map(
        (name) => () => this.#reach(name).then((node) => node && this.#direct(name, node)),
      ),
    ];
  }

  /** Returns the watchdog of a call. A call to a leader needs none: it follows the leader. */
  watchdog(route: Route, isWaiting: () => boolean, silent: () => void): Watchdog | undefined {
    const isSilent = (): Promise<boolean> => this.#probes.isSilent(route);
    return route.isLeader === true ? undefined : new Watchdog(isSilent, isWaiting, silent);
  }

  /** Chooses the route to the leader of a queue or partition. */
  async to(subject: Subject | undefined): Promise<Route> {
    if (subject === undefined || !this.#options.isDirect) {
      return this.#given();
    }
    this.#choosing += 1;
    try {
      return await this.#choose(subject);
    } finally {
      this.#choosing -= 1;
      this.#rest();
    }
  }

  async #choose(subject: Subject): Promise<Route> {
    await this.#learn();
    if (!this.#view.hasSeveralNodes) {
      return this.#given();
    }
    const { address, partition = 0 } = subject;
    const shard = this.#view.shard(address, partition) ?? (await this.#locate(address, partition));
    const leader = shard === undefined ? undefined : this.#view.leaders.get(shard);
    const node = leader === undefined ? undefined : await this.#reach(leader);
    const route =
      leader === undefined || node === undefined ? this.#given() : this.#direct(leader, node);
    const isBehind = route.server !== undefined && this.#isBehindConfigured(leader ?? "");
    return { ...route, shard, leader, isLeader: node !== undefined || isBehind };
  }

  /** The connections for the streams of a route. */
  pool({ host, client }: Route): Pool {
    const another = (): grpc.Client =>
      connect(host, this.#isSecure ? this.#options.tls : undefined, this.#proxy);
    const pool = this.#pools.get(client) ?? new Pool(client, another);
    this.#pools.set(client, pool);
    return pool;
  }

  /** Watches over a stream: it is told when it should be replaced. */
  follow(stream: FollowedStream, route: Route): void {
    clearTimeout(this.#unused);
    this.#following.add(stream, route);
  }

  /** Stops to watch over a stream. */
  release(stream: FollowedStream): void {
    this.#following.delete(stream);
    this.#rest();
  }

  /** Notes that a server has answered. */
  succeeded({ node }: Route): void {
    this.#isLost = false;
    this.#state?.answered();
    if (node === undefined) {
      this.#standIn = undefined;
    } else {
      this.#view.nodes.get(node)?.succeeded();
    }
  }

  /**
   * Notes that a call has failed. The next one goes elsewhere if the server may be the cause. Returns
   * whether a leader was left, so that the next attempt need not wait.
   */
  failed(route: Route, error: MillraceError, hasAnswered = false): boolean {
    if (error.reason.startsWith("NO_SUCH_")) {
      this.#view.forgetShards();
    }
    if (!isTransient(error) || NO_CHANGE.has(error.reason) || this.#isClosed) {
      return false;
    }
    if (route.isLeader !== true && !isAway(error) && performance.now() < this.#staysUntil) {
      // The next server in turn might be the silent one.
      return false;
    }
    const node = this.#view.nodes.get(route.node ?? "");
    if (route.server === undefined && (node === undefined || (hasAnswered && !isAway(error)))) {
      return false;
    }
    this.#disconnect(route);
    if (error.reason === CONNECTION_LOST) {
      this.#state?.lost();
    }
    if (isAway(error) && error.reason !== "DRAINING" && !this.#isLost) {
      this.#isLost = true;
      const facts = { server: route.host, cause: error.message };
      this.#options.log.warn("millrace: connecting again", facts);
    }
    if (node?.isReady === true) {
      // Several calls may notice the same failure. It counts once.
      node.avoid(performance.now());
    } else if (route.server === this.#server) {
      this.#server = (this.#server + 1) % this.#options.servers.length;
    }
    return route.server === undefined;
  }

  /** Waits before the next attempt. Resolves early when another node is known to lead. */
  async pause(route: Route | undefined, ms: number): Promise<void> {
    const end = performance.now() + ms;
    for (let left = ms; left > 0 && !this.#isClosed; left = end - performance.now()) {
      const leader = route?.shard === undefined ? undefined : this.#view.leaders.get(route.shard);
      if (leader !== undefined && leader !== route?.leader) {
        return;
      }
      await this.#hearNews(left);
    }
  }

  /** Closes all connections. */
  close(): void {
    this.#isClosed = true;
    this.#state?.stop();
    this.#unwatch();
    for (const client of this.#clients.values()) {
      client.close();
    }
    this.#clients.clear();
  }

  #host(server: number): string {
    const { hostname, port } = this.#options.servers[server];
    return `${hostname}:${port || (this.#isSecure ? "443" : "80")}`;
  }

  get #isSecure(): boolean {
    return this.#options.servers[this.#server].protocol === "https:";
  }

  #client(host: string): grpc.Client {
    if (this.#isClosed) {
      throw closed();
    }
    const tls = this.#isSecure ? this.#options.tls : undefined;
    if (tls?.refresh() === true) {
      // Calls that are under way keep their connections until they end.
      for (const client of this.#clients.values()) {
        client.close();
      }
      this.#clients.clear();
    }
    const client = this.#clients.get(host) ?? connect(host, tls, this.#proxy);
    this.#clients.set(host, client);
    return client;
  }

  /**
   * Opens a new connection for the next calls, which resolves the name again. Calls that are under
   * way keep the old one until they end.
   */
  #disconnect({ host, client }: Route): void {
    if (this.#clients.get(host) === client) {
      this.#clients.delete(host);
      client.close();
    }
  }

  /** The route to a node that the cluster has reported. */
  #direct(name: string, { address: host }: Node): Route {
    const [client, token] = [this.#client(host), this.#options.tokens.read()];
    return { host, client, token, node: name, recipient: recipient(name, this.#view.cluster) };
  }

  // What the cluster looks like.

  /** Starts to watch the cluster, and waits briefly for the first report. */
  async #learn(): Promise<void> {
    clearTimeout(this.#unused);
    if (this.#watch === undefined) {
      this.#watch = new Set();
      this.#hasLearned = false;
      this.#learnBy = performance.now() + LEARN_MS;
      void this.#watchConfigured(this.#watch);
      void this.#watchOther(this.#watch);
    }
    while (!this.#hasLearned && performance.now() < this.#learnBy) {
      await this.#hearNews(this.#learnBy - performance.now());
    }
  }

  /** Stops to watch the cluster soon, unless there are streams that need it. */
  #rest(): void {
    if (this.#following.isEmpty && this.#choosing === 0) {
      clearTimeout(this.#unused);
      this.#unused = setTimeout(() => {
        this.#unwatch();
      }, UNUSED_MS).unref();
    }
  }

  #unwatch(): void {
    clearTimeout(this.#unused);
    const streams = this.#watch ?? [];
    this.#watch = undefined;
    for (const stream of streams) {
      stream.fail(closed());
    }
    for (const call of this.#asking) {
      call.cancel();
    }
    this.#tellNews();
  }

  /** Learns of new leaders from the configured server. */
  async #watchConfigured(watch: Watch): Promise<void> {
    const backoff = new Backoff();
    while (this.#watch === watch) {
      const error = await this.#watchNode(watch, () => this.#configured(), backoff);
      // Calls that wait for the first report use the configured server.
      this.#hasLearned = true;
      this.#tellNews();
      await sleep(error?.reason === "UNIMPLEMENTED" ? UNSUPPORTED_MS : backoff.delay());
    }
  }

  /** Learns of new leaders from another node, in case the configured one stands still. */
  async #watchOther(watch: Watch): Promise<void> {
    let pause = OTHER_MS.min;
    while (this.#watch === watch) {
      const others = this.#view.others(performance.now());
      // A random choice: not all clients should watch the same node.
      const name = others.at(Math.floor(Math.random() * others.length));
      if (name === undefined) {
        await this.#hearNews(pause, false);
        continue;
      }
      const node = await this.#reach(name);
      if (node !== undefined) {
        const error = await this.#watchNode(watch, () => this.#direct(name, node), new Backoff());
        pause = error === undefined ? OTHER_MS.min : pause;
      }
      await sleep(pause);
      pause = Math.min(pause * 2, OTHER_MS.max);
    }
  }

  /**
   * Takes over the reports of a node until the call ends. Resolves to its error, if it has one. Also
   * ends when a second node turns out to be the one behind the configured server.
   */
  #watchNode(
    watch: Watch,
    choose: () => Route,
    backoff: Backoff,
  ): Promise<MillraceError | undefined> {
    return new Promise((resolve) => {
      let route: Route;
      try {
        route = choose();
      } catch (error) {
        // The token cannot be read. The calls of the program report it.
        resolve(error as MillraceError);
        return;
      }
      const heard = (state: protocol.RoutingState): void => {
        backoff.reset();
        this.succeeded(route);
        this.#view.update(state, route.server);
        this.level = Math.max(this.level, state.featureLevel ?? 0);
        this.#hasLearned = true;
        this.#tellNews();
        this.#following.look();
        if (route.node === this.#view.configured.node) {
          stream.cancel();
          resolve(undefined);
        }
      };
      const ended = (error: MillraceError | undefined): void => {
        if (error !== undefined) {
          this.failed(route, error);
        }
        resolve(error);
      };
      const stream = new Stream<protocol.RoutingRequest, protocol.RoutingState>(
        WATCH,
        { heard, ended },
        () => {
          watch.delete(stream);
        },
      );
      watch.add(stream);
      stream.start(route);
      stream.send({});
      stream.finish();
    });
  }

  /** Asks for the shard of a queue or partition. */
  async #locate(address: string, partition: number): Promise<number | undefined> {
    try {
      const request = { addresses: [address] };
      const { located } = await ask(this.#given(), LOCATE, request, LEARN_MS, this.#asking);
      for (const { shards, refused } of located) {
        if (refused === undefined) {
          this.#view.remember(address, shards);
        }
      }
    } catch {
      // The call itself will tell what is wrong.
    }
    return this.#view.shard(address, partition);
  }

  /** Waits for the next report about the cluster, but not longer than this. */
  #hearNews(ms: number, keepsAlive = true): Promise<void> {
    return new Promise((resolve) => {
      const tell = (): void => {
        clearTimeout(timer);
        this.#news = this.#news.filter((other) => other !== tell);
        resolve();
      };
      const timer = setTimeout(tell, ms);
      if (!keepsAlive) {
        timer.unref();
      }
      this.#news.push(tell);
    });
  }

  #tellNews(): void {
    for (const tell of this.#news) {
      tell();
    }
  }

  // Connections to the nodes.

  /**
   * Returns the node if calls can go there directly. Waits briefly for the first connection. Returns
   * nothing if it is the node behind the configured server.
   */
  async #reach(name: string): Promise<Node | undefined> {
    const node = this.#view.nodes.get(name);
    if (node === undefined || this.#isBehindConfigured(name)) {
      return undefined;
    }
    if (!node.isReady && performance.now() >= node.avoidedUntil) {
      const greeting = this.#greet(name, node);
      // If the addresses of the nodes are not for this network, no call waits for them.
      if (!this.#view.nodes.values().some(({ isForeign }) => isForeign)) {
        await Promise.race([greeting, sleep(CONNECT_MS)]);
      }
    }
    return node.isReady ? node : undefined;
  }

  #isBehindConfigured(name: string): boolean {
    const { node, server } = this.#view.configured;
    return name === node && server === this.#server;
  }

  /** Starts to connect to a node, unless this goes on already. */
  #greet(name: string, node: Node): Promise<void> {
    const greeting = this.#greetings.get(node) ?? this.#connect(name, node);
    this.#greetings.set(node, greeting);
    return greeting;
  }

  /** Connects to a node and asks who it is, as a proxy may have its address. */
  async #connect(name: string, node: Node): Promise<void> {
    let route: Route | undefined;
    try {
      route = this.#direct(name, node);
      await probe(this.#proxy.firstHop(route.host), GREET_MS, this.#asking);
      const { nodeId } = await ask(route, METADATA, {}, GREET_MS, this.#asking);
      if (nodeId !== name) {
        throw new MillraceError("NOT_LEADER", "another node answers there");
      }
      node.greeted();
    } catch (error) {
      if (route !== undefined) {
        this.#disconnect(route);
      }
      this.#unreachable(node, unsent(error));
    }
    this.#greetings.delete(node);
    this.#following.look();
  }

  /** Avoids a node. If it has never answered, logs once that its address may be wrong. */
  #unreachable(node: Node, error: MillraceError): void {
    node.avoid(performance.now());
    if (node.failures === undefined) {
      return;
    }
    node.failures += 1;
    // A single failure may be that of a node that has just stopped.
    if (node.failures > 1 && !this.#isDetourTold && !this.#isClosed) {
      this.#isDetourTold = true;
      const facts = {
        leader: node.address,
        cause: error.message,
        server: this.#host(this.#server),
      };
      const text =
        "millrace: a leader cannot be reached from here, so the server forwards its calls";
      this.#options.log.warn(text, facts);
    }
  }
}

function isAway(error: MillraceError): boolean {
  return AWAY.has(error.reason);
}

/** Waits without keeping the process alive. */
function sleep(ms: number): Promise<void> {
  return new Promise((resolve) => {
    setTimeout(resolve, ms).unref();
  });
}
