/** The token that proves who the client is. Kubernetes replaces its file before the token ends. */

import { existsSync, readFileSync } from "node:fs";

import { wrong } from "./arguments";
import { MillraceError } from "./errors";

/** Token file in pods that mount a token for Millrace. */
const PATH = "/var/run/secrets/millrace.dev/token";
/**
 * Part of a token's remaining life after which streams are replaced, and the shortest such time. It
 * is chosen at random, so that clients that started together do not return together.
 */
export const RENEWAL = { from: 0.8, to: 0.95, msMin: 10_000 };

const TOKEN = /^[\x21-\x7e]+$/;

export interface TokenOptions {
  /** The client's token, or a function that returns the current one for each call. */
  token?: string | (() => string);
  /**
   * File with the client's token, which is read for each call. The default is
   * `MILLRACE_TOKEN_FILE`, or the file that the pod mounts.
   */
  tokenFile?: string;
}

/** The source of a client's tokens. */
export class Tokens {
  readonly #options: TokenOptions;
  #last: string | undefined;

  constructor({ token, tokenFile }: TokenOptions = {}) {
    if (token !== undefined && tokenFile !== undefined) {
      throw wrong("tokenFile", tokenFile, "a client has `token` or `tokenFile`, not both");
    }
    this.#options = token === undefined ? { ...(tokenFile && { tokenFile }) } : { token };
  }

  /** Returns the current token, if the client has one. */
  read(): string | undefined {
    const { token } = this.#options;
    if (token === undefined) {
      return this.#readFile();
    }
    let cause: unknown;
    try {
      const current: unknown = typeof token === "function" ? token() : token;
      if (typeof current === "string" && TOKEN.test(current.trim())) {
        return current.trim();
      }
    } catch (error) {
      cause = error;
    }
    throw new MillraceError("UNAUTHENTICATED", "the option `token` gives no token", { cause });
  }

  /** If the file cannot be read any more, returns the last token. */
  #readFile(): string | undefined {
    const named = this.#options.tokenFile ?? process.env.MILLRACE_TOKEN_FILE ?? "";
    if (named === "" && !existsSync(PATH)) {
      return this.#last;
    }
    const path = named === "" ? PATH : named;
    let cause: unknown;
    try {
      const token = readFileSync(path, "utf8").trim();
      if (TOKEN.test(token)) {
        this.#last = token;
      }
    } catch (error) {
      cause = error;
    }
    if (this.#last === undefined) {
      const why = cause instanceof Error ? cause.message : "it has no token";
      const text = `cannot use the token file ${path}: ${why}`;
      throw new MillraceError("UNAUTHENTICATED", text, { cause });
    }
    return this.#last;
  }
}

/**
 * Returns the time in milliseconds until streams with this token should be replaced. It is infinite
 * without a token, and for tokens without an end.
 */
export function msToRenewal(token: string | undefined): number {
  const end = token === undefined ? Infinity : endOf(token);
  const part = RENEWAL.from + Math.random() * (RENEWAL.to - RENEWAL.from);
  return Math.max((end - Date.now()) * part, RENEWAL.msMin);
}

/** Returns the end of a JSON Web Token, in milliseconds since 1970; infinite for other tokens. */
function endOf(token: string): number {
  try {
    const claims = Buffer.from(token.split(".")[1], "base64url").toString();
    const { exp } = JSON.parse(claims) as { exp?: unknown };
    return typeof exp === "number" ? exp * 1_000 : Infinity;
  } catch {
    return Infinity;
  }
}
