/** The forward proxy that `MILLRACE_PROXY` names, unless `MILLRACE_IGNORE_PROXY` is set. */

import type * as grpc from "@grpc/grpc-js";

const PROXY_URL = /^http:\/\/((?:[\w.-]+|\[[\da-fA-F:.]+\]):\d{1,5})\/?$/;
const LOCAL = /^(?:localhost|127\.0\.0\.1|\[::1\]):\d+$/;

export class ForwardProxy {
  readonly #isIgnored = Boolean(process.env.MILLRACE_IGNORE_PROXY);
  readonly #address: string | undefined;

  /** Throws if the variable is malformed. */
  constructor() {
    const named = this.#isIgnored ? "" : (process.env.MILLRACE_PROXY ?? "");
    this.#address = PROXY_URL.exec(named)?.[1];
    if (named !== "" && this.#address === undefined) {
      // The value may have a password.
      throw new TypeError("MILLRACE_PROXY: write http://HOST:PORT, without a login");
    }
  }

  /** The `HOST:PORT` that the client dials to reach a server: the proxy, or the server itself. */
  firstHop(host: string): string {
    return this.#address === undefined || LOCAL.test(host) ? host : this.#address;
  }

  /** The options of a connection to the first hop. */
  options(host: string): grpc.ChannelOptions {
    if (this.firstHop(host) === host) {
      return this.#isIgnored ? { "grpc.enable_http_proxy": 0 } : {};
    }
    // gRPC takes a proxy from its own variables only, and then sets this target itself.
    return {
      "grpc.enable_http_proxy": 0,
      "grpc.http_connect_target": `dns:${host}`,
      "grpc.default_authority": host,
    };
  }
}
