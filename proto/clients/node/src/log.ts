/** Receives the client's log entries. `console` and the loggers of most libraries fit. */
export interface Logger {
  info(text: string, facts?: object): void;
  warn(text: string, facts?: object): void;
  error(text: string, facts?: object): void;
}

/** Writes failures to stderr, and nothing to stdout. */
export const STDERR: Logger = {
  info: () => undefined,
  warn: (text, facts) => {
    console.warn(text, facts ?? "");
  },
  error: (text, facts) => {
    console.error(text, facts ?? "");
  },
};
