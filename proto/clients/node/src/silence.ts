/** Notices a server that is frozen or cut off, long before the keepalive would. */

import { CONNECTION_LOST, type MillraceError } from "./errors";
import type { Route } from "./route";

/** A server is probed after two ticks in which it owes a reply and sends none. */
const TICK_MS = 250;

export const SILENT = "the server does not answer, and another broker does";

/** Finds the route to a server, or nothing if it cannot be reached. */
export type Candidate = () => Promise<Route | undefined> | Route;

/** What probes need of the client's connections. */
export interface Servers {
  /** The configured servers and known nodes, except that at `HOST:PORT`. */
  besides(host: string | undefined): Candidate[];
  /** Resolves if the server answers in time. */
  probe(route: Route): Promise<unknown>;
  /** Uses the second server in place of the first, if that gets the calls without a leader. */
  replace(silent: Route, other: Route): void;
}

export class Probes {
  readonly #servers: Servers;
  readonly #verdicts = new Map<string, Promise<boolean>>();

  constructor(servers: Servers) {
    this.#servers = servers;
  }

  /** Whether a server fails a probe that another broker answers. Calls share a probe. */
  isSilent(route: Route): Promise<boolean> {
    const verdict =
      this.#verdicts.get(route.host) ??
      this.#judge(route).finally(() => {
        setTimeout(() => this.#verdicts.delete(route.host), TICK_MS).unref();
      });
    this.#verdicts.set(route.host, verdict);
    return verdict;
  }

  /** Probes servers at the same time. Resolves to nothing if all fail. */
  firstToAnswer(candidates = this.#servers.besides(undefined)): Promise<Route | undefined> {
    const answers = candidates.map(async (find) => {
      const route = await find();
      if (route === undefined) {
        throw new Error("the node cannot be reached");
      }
      await this.#servers.probe(route);
      return route;
    });
    return Promise.any(answers).catch(() => undefined);
  }

  async #judge(route: Route): Promise<boolean> {
    const others = this.#servers.besides(route.host);
    const isUnanswered = ({ reason }: MillraceError): boolean =>
      reason === CONNECTION_LOST || reason === "DEADLINE_EXCEEDED";
    if (
      others.length === 0 ||
      !(await this.#servers.probe(route).then(() => false, isUnanswered))
    ) {
      return false;
    }
    const other = await this.firstToAnswer(others);
    if (other !== undefined) {
      this.#servers.replace(route, other);
    }
    return other !== undefined;
  }
}

/** Tells a call when its server is silent. */
export class Watchdog {
  readonly #isSilent: () => Promise<boolean>;
  readonly #isWaiting: () => boolean;
  readonly #silent: () => void;
  /** Missing while the server owes nothing. */
  #timer: NodeJS.Timeout | undefined;
  #isAsked = false;
  #ticks = 0;
  #isStopped = false;

  /** `isWaiting` says whether the call needs a reply although the server has answered a probe. */
  constructor(isSilent: () => Promise<boolean>, isWaiting: () => boolean, silent: () => void) {
    this.#isSilent = isSilent;
    this.#isWaiting = isWaiting;
    this.#silent = silent;
    this.expect();
  }

  /** Notes that the client has sent something. */
  expect(): void {
    this.#isAsked = true;
    if (this.#timer === undefined) {
      this.#ticks = 0;
      this.#wait();
    }
  }

  heard(): void {
    this.#isAsked = false;
    this.#ticks = 0;
  }

  stop(): void {
    this.#isStopped = true;
    clearTimeout(this.#timer);
  }

  #wait(): void {
    if (!this.#isStopped) {
      this.#timer = setTimeout(() => void this.#tick(), TICK_MS).unref();
    }
  }

  async #tick(): Promise<void> {
    if (!this.#isAsked && !this.#isWaiting()) {
      this.#timer = undefined;
      return;
    }
    this.#ticks += 1;
    if (this.#ticks >= 2) {
      this.#isAsked = false;
      // A reply during the probe counts more than the probe.
      if ((await this.#isSilent()) && this.#ticks > 0 && !this.#isStopped) {
        this.stop();
        this.#silent();
      }
      this.#ticks = 0;
    }
    this.#wait();
  }
}

/** Tells the program whether any broker answers. */
export class ConnectionState {
  readonly #probes: Probes;
  readonly #changed: (isConnected: boolean) => void;
  #isConnected: boolean | undefined;
  /** Set from a failure until a broker answers, or none has. */
  #doubt: object | undefined;

  constructor(probes: Probes, changed: (isConnected: boolean) => void) {
    this.#probes = probes;
    this.#changed = changed;
  }

  answered(): void {
    this.#tell(true);
  }

  /** Notes that a server cannot be reached. The loss of one broker is no loss of the cluster. */
  lost(): void {
    if (this.#isConnected !== false && this.#doubt === undefined) {
      const doubt = (this.#doubt = {});
      void this.#probes.firstToAnswer().then((route) => {
        if (this.#doubt === doubt) {
          this.#tell(route !== undefined);
        }
      });
    }
  }

  stop(): void {
    this.#doubt = undefined;
  }

  #tell(isConnected: boolean): void {
    this.#doubt = undefined;
    if (isConnected !== this.#isConnected) {
      this.#isConnected = isConnected;
      // An error of the program must not look like one of the call that has brought the news.
      queueMicrotask(() => {
        this.#changed(isConnected);
      });
    }
  }
}
