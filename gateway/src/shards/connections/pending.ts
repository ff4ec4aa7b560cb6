/** A request of a shard session, and its answer. */
import type { Route } from "../../transport/transport.ts";
import { asFailure, type Failure } from "./messages.ts";

export type Hear = (message: Buffer) => void;

export type Answer = {
  /** The last CommandComplete, PortalSuspended or EmptyQueryResponse. */
  readonly end: Buffer | undefined;
  readonly error: Failure | undefined;
  readonly told?: Told | undefined;
};

/** A shard's clock, or the bound or stamp that it has drawn. `late` and `repeats` are of a snapshot, see snapshots.ts. */
type Told = { readonly clock: bigint; readonly late: boolean; readonly repeats: number };

export type Options = {
  readonly route?: Route | undefined;
  readonly hear?: Hear | undefined;
  /** The client can't cancel it. */
  readonly firm?: boolean;
  /** It is a simple query that the gateway has written, so further statements can be put in front of its text. */
  readonly isOwn?: boolean;
  /** See `Link.settlesLosses`. */
  readonly settlesLosses?: boolean;
  /** Who hears has no room for more, until `readOn`. */
  readonly isFull?: (() => boolean) | undefined;
};

/** Takes the answer to a request as it comes, without copies or promises. */
export interface Taker extends Pick<Options, "isFull"> {
  readonly firm: boolean;
  /** Takes the whole messages at the start of the range that it knows. Returns the offset of the first byte that it has not taken. */
  skim(bytes: Buffer, start: number, end: number): number;
  /** A message that it has left. */
  hear(message: Buffer): void;
  /** The shard session is still in the middle of its answer: it takes no request now. */
  done(error: Failure | undefined): void;
}

export type Pending = Options & {
  readonly taker?: Taker;
  /** See `Link.hasWrittenQuery`. */
  readonly isWrittenQuery?: boolean;
  readonly resolve?: (answer: Answer) => void;
  end?: Buffer;
  error?: Failure;
  told?: Told;
  /** So many statements at its beginning have yet to end. They were put off, so their answers are dropped. */
  unheard?: number;
  /** It went in an envelope, so its answer comes inside notices. See waiting.ts. */
  readonly isWrapped?: boolean;
  /** Ends the watch for deadlocks that its first call has begun. */
  ended?: () => void;
};

/** The request ends with this error, whatever its shard answers. */
export function failAnyway(pending: Pending | undefined, error: unknown): void {
  if (pending !== undefined) {
    pending.error ??= asFailure(error);
  }
}
