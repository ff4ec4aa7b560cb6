/** What the restore of a table and that of a database have in common. */
import { randomBytes } from "node:crypto";
import type { LocalServer } from "@quorate/common/postgres/local-sql.ts";
import type pg from "pg";
import { bad, cliErrors } from "../../error-codes.ts";
import { Sessions } from "../../shards/sessions.ts";

/** One attempt to bring a part into the cluster. */
export type Attempt = {
  readonly leader: LocalServer;
  readonly signal: AbortSignal;
  /** The copy's comment. By it, the attempt after a leader change sees whether the commit of the one before has arrived. */
  readonly comment: string;
  readonly sent: (bytes: number) => void;
};

/** A table or a database that the private server has, and that can be copied. */
export interface PastPart {
  readonly bytes: number;
  /** What a node's disk must hold until the copy is committed. */
  readonly peakBytes: number;
  /** Returns the sentences that tell how the copy differs from the original. */
  copy(attempt: Attempt): Promise<readonly string[]>;
}

/** A part whose new name is free. */
export interface Part {
  /** For messages, such as "the table public.orders". */
  readonly original: string;
  readonly name: string;
  open(past: LocalServer & { readonly binDir: string }): Promise<PastPart>;
  commentOn(leader: LocalServer): Promise<string | undefined>;
  /** Removes what a failed attempt has left in the cluster. Without it, the copy is one transaction. */
  cleanUp?(leader: LocalServer): Promise<void>;
}

export const refused = (why: string): Error => cliErrors.error("refused", why);

export const otherWay =
  "Restore a new cluster instead, and take the rows from there (docs/backup.md#restore)";

export const withShards = (why: string): Error =>
  refused(`${why}, and the backup of one shard has only a part of the rows. ${otherWay}`);

export const withTimescale = (what: string): Error =>
  refused(`${what} uses TimescaleDB, whose compressed rows this command can't read. ${otherWay}`);

export const nameTaken = (what: string): Error =>
  refused(`${what} already exists, and a restore overwrites nothing: choose another name with --name`);

export function checkedName(name: string): string {
  if (name === "" || Buffer.byteLength(name) > 63) {
    throw bad(`"${name}" can't be a name in PostgreSQL: give one of 1 to 63 bytes with --name`);
  }
  return name;
}

/** The name of a database or a schema while it is filled. */
export const unfinishedName = (): string => `quorate_restoring_${randomBytes(8).toString("hex")}`;
export const unfinishedPattern = "^quorate_restoring_[0-9a-f]{16}$";

/** A statement ends when its client is gone, and none leaves out rows because of row security. */
export const copySession = "-c lock_timeout=1min -c client_connection_check_interval=1s -c row_security=off";

/** The superuser's sessions, which `signal` cuts off. */
export class CopySessions implements AsyncDisposable {
  readonly #sessions = new Sessions();
  readonly #signal: AbortSignal | undefined;

  constructor(signal?: AbortSignal) {
    this.#signal = signal;
  }

  async open(server: LocalServer, database: string): Promise<pg.Client> {
    const client = await this.#sessions.open(server, database, copySession);
    this.#signal?.throwIfAborted();
    this.#signal?.addEventListener("abort", () => client.connection.stream.destroy());
    return client;
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#sessions[Symbol.asyncDispose]();
  }
}
