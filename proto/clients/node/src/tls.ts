/** The certificates of a client. Files are read again, because they are renewed while it runs. */

import { readFileSync } from "node:fs";
import { isIP } from "node:net";
import { checkServerIdentity } from "node:tls";

import * as grpc from "@grpc/grpc-js";

export interface TlsOptions {
  /**
   * Trusted certificate authorities for `https://` servers, in PEM. The default are those of Node.
   */
  tlsAuthorities?: string | Uint8Array;
  /** A file with these authorities. Unlike `tlsAuthorities`, it can change. */
  tlsAuthoritiesFile?: string;
  /** Files in PEM with a certificate and its key, by which the client proves who it is. */
  tlsIdentity?: { certificateFile: string; keyFile: string };
}

/** Time for which the files are not read again. */
const KEPT_MS = 1_000;

/**
 * The server name for a handshake with an IP address. gRPC always sends a name, and Node refuses
 * an address in its place.
 */
const NO_NAME = "ip-address.invalid";

type Contents = [authorities: Buffer | null, key: Buffer | null, certificate: Buffer | null];

export class Tls {
  readonly #options: TlsOptions;
  #contents: Contents;
  #readAt = performance.now();
  #credentials: grpc.ChannelCredentials | undefined;

  /** Throws if a file cannot be used. */
  constructor(options: TlsOptions) {
    this.#options = options;
    this.#contents = read(options);
    this.#credentials = options.tlsIdentity && grpc.credentials.createSsl(...this.#contents);
  }

  /** The credentials and options of a connection to `HOST:PORT`. */
  settings(host: string): [grpc.ChannelCredentials, grpc.ChannelOptions] {
    const address = host.replace(/^\[|\]?:\d+$/g, "");
    if (isIP(address) === 0) {
      return [(this.#credentials ??= grpc.credentials.createSsl(...this.#contents)), {}];
    }
    const credentials = grpc.credentials.createSsl(...this.#contents, {
      checkServerIdentity: (_, certificate) => checkServerIdentity(address, certificate),
    });
    return [credentials, { "grpc.ssl_target_name_override": NO_NAME }];
  }

  /** Reads the files again. Returns true if they have changed, so that connections are outdated. */
  refresh(): boolean {
    if (performance.now() - this.#readAt < KEPT_MS) {
      return false;
    }
    this.#readAt = performance.now();
    try {
      const contents = read(this.#options);
      if (contents.every((one, at) => one === null || this.#contents[at]?.equals(one))) {
        return false;
      }
      this.#credentials = grpc.credentials.createSsl(...contents);
      this.#contents = contents;
      return true;
    } catch {
      // The files are being replaced, one after the other. The last good ones stay until then.
      return false;
    }
  }
}

function read({ tlsAuthorities, tlsAuthoritiesFile, tlsIdentity }: TlsOptions): Contents {
  const file = (path: string | undefined): Buffer | null =>
    path === undefined ? null : readFileSync(path);
  const given = tlsAuthorities === undefined ? null : Buffer.from(tlsAuthorities);
  return [
    file(tlsAuthoritiesFile) ?? given,
    file(tlsIdentity?.keyFile),
    file(tlsIdentity?.certificateFile),
  ];
}
