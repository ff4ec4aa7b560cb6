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
