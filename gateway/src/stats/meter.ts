/** What the parts of a sharded session tell the whole about statements, which it counts as its client has sent them. */
export interface Meter {
  /** The fingerprint of the client's statement, while the shards run other texts for it. Otherwise it is 0. */
  readonly running: number;
  /** The fingerprint of the client's statement that has begun or ended last. */
  readonly last: number;
  readonly runningSinceMs: number;
  /** A shard has executed a text, or tried to. */
  ran(shard: string, fingerprint: number, ms: number, result: ResultSize, failed: boolean): void;
}

export type ResultSize = { readonly rows: number; readonly bytes: number };

export const noResult: ResultSize = { rows: 0, bytes: 0 };

/** For a session in which only the gateway's own statements run. */
export const noMeter: Meter = { running: 0, last: 0, runningSinceMs: 0, ran() {} };

/** A query that the gateway has written outside of any statement of the client. The statistics of queries leave it out. */
export const isGatewaysOwn = (meter: Meter | undefined, isWritten: boolean | undefined): boolean =>
  meter === noMeter || (isWritten === true && meter?.running === 0);
