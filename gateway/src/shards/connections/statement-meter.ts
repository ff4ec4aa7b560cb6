/**
 * Counts the statements of a sharded session as its client has sent them: once each, with all shards that it has used,
 * whatever texts the gateway has sent there and however often it has tried. On the fast path it allocates nothing.
 */
import type { Pool } from "../../backend/pool.ts";
import type { Settings } from "../../backend/settings.ts";
import { TenantKey, type TenantSettings, withValues } from "../../backend/tenants.ts";
import { fingerprintOf, lookedAt } from "../../facts/fingerprint.ts";
import { type Assignment, tenantAssignmentsIn, tenantValuesOf } from "../../facts/tenant-settings.ts";
import { type Meter, noResult, type ResultSize } from "../../stats/meter.ts";

type Statement = { readonly text: string };

type State =
  /** What a shard runs now counts under its own text. */
  | "idle"
  /** The gateway's own queries let a further shard join the transaction. They don't count. */
  | "widening"
  /** One shard has got the client's own texts. */
  | "passed"
  /** The same, and if that shard finds no row, another one may. */
  | "sought"
  /** The last of those has failed or found nothing, and the general path may try it again. */
  | "undecided"
  /** The general path runs a statement. */
  | "general";

export const commitStatement: Statement = { text: "COMMIT" };

const fingerprints = new WeakMap<Statement, number>();
const assignments = new WeakMap<Statement, readonly Assignment[]>();

const beginningOf = ({ text }: Statement): Buffer => Buffer.from(text.slice(0, lookedAt + 1));

export class StatementMeter implements Meter {
  readonly #pool: Pool;
  readonly #session: { readonly settings: Settings };
  readonly #key = new TenantKey();
  /** "earlier": the key is that of an earlier statement of the transaction, and so also of its COMMIT. */
  #keyIs: "none" | "earlier" | "present" = "none";
  /** The session's settings, with the tenant that the transaction has named. */
  #named: TenantSettings | undefined;
  #state: State = "idle";
  #passedTo = "";
  #own = 0;
  #statement: Statement | undefined;
  #fingerprint = 0;
  #sinceMs = 0;
  #ms = 0;
  #rows = 0;
  #bytes = 0;
  #failed = false;
  #shardCalls = 0;
  /** Only the first `#shardCount` are valid, because emptying an array would free its memory. */
  readonly #shards: string[] = [];
  #shardCount = 0;

  constructor(pool: Pool, session: { readonly settings: Settings }) {
    this.#pool = pool;
    this.#session = session;
  }

  get running(): number {
    return this.#state === "general" ? this.#fingerprint : 0;
  }

  get last(): number {
    return this.#fingerprint;
  }

  get runningSinceMs(): number {
    return this.#sinceMs;
  }

  /** The present statement has one key, which the caller writes into the result. */
  keyToSet(): TenantKey {
    this.#keyIs = "present";
    return this.#key;
  }

  /** No later statement belongs to the key of an earlier one, or to a tenant that it has named. */
  forgetTenant(): void {
    this.#keyIs = "none";
    this.#named = undefined;
  }

  /** The present statement is executed, and may name a tenant by a setting. `bind` is what follows the names in Bind. */
  maySet(statement: Statement, bind: Buffer | undefined): void {
    const found = assignments.get(statement) ?? tenantAssignmentsIn(statement.text);
    assignments.set(statement, found);
    const values = tenantValuesOf(found, bind);
    if (values !== undefined) {
      this.#named = withValues(this.#named ?? this.#session.settings, values);
    }
  }

  /** The present statement ends the transaction, so it belongs to that transaction's last key. */
  keepKey(): void {
    this.#keyIs = this.#keyIs === "none" ? "none" : "present";
  }

  widens(): void {
    this.#state = "widening";
  }

  /** The fast path sends a request to this shard. `own`: the number of the gateway's statements in front of it. */
  passes(shard: string, mayMiss: boolean, own = 0): void {
    this.#own = own;
    this.#state = mayMiss ? "sought" : "passed";
    this.#passedTo = shard;
  }

  /** The general path begins a statement, or takes it over from the fast path. Returns its fingerprint. */
  begins(statement: Statement): number {
    const { account, host } = this.#pool;
    let ofText = fingerprints.get(statement);
    if (ofText === undefined || host.queries.textOf(ofText ^ account.mark) === "") {
      const bytes = beginningOf(statement);
      ofText ??= fingerprintOf(bytes, 0, bytes.length);
      fingerprints.set(statement, ofText);
      host.queries.begins(account, ofText, bytes, 0, bytes.length);
    }
    const fingerprint = ofText ^ account.mark;
    if (this.#state !== "undecided" || this.#fingerprint !== fingerprint) {
      this.#reset();
    }
    this.#state = "general";
    this.#statement = statement;
    this.#fingerprint = fingerprint;
    this.#sinceMs = host.nowMs();
    return fingerprint;
  }

  /** The statement of the general path has ended, and its client has got this much. */
  ends({ rows, bytes }: ResultSize, failed: boolean): void {
    const { account, host } = this.#pool;
    if (host.queries.textOf(this.#fingerprint) === "") {
      const text = beginningOf(this.#statement as Statement); // it was forgotten meanwhile
      host.queries.begins(account, this.#fingerprint ^ account.mark, text, 0, text.length);
    }
    this.#ms += host.nowMs() - this.#sinceMs;
    this.#rows = rows;
    this.#bytes = bytes;
    this.#failed = failed;
    this.#state = "undecided";
    this.settle();
  }

  /** Counts the commit at the end of a pipeline as one COMMIT, because the client waits for it. */
  async commits(commit: () => Promise<void>): Promise<void> {
    let failed = true;
    this.keepKey();
    this.begins(commitStatement);
    try {
      await commit();
      failed = false;
    } finally {
      this.ends(noResult, failed);
    }
  }

  /** The client has its answer. A statement of the general path that hasn't ended was only bound, and doesn't count. */
  settle(): void {
    if (this.#state === "undecided") {
      this.#count();
    }
    this.#reset();
    this.#state = "idle";
    this.#statement = undefined;
    this.#keyIs = this.#keyIs === "none" ? "none" : "earlier";
  }

  /** A function or a trigger of the present statement runs a statement on other shards. */
  called(): void {
    this.#shardCalls++;
  }

  /** How many of those it has made so far, in all its attempts. */
  get shardCalls(): number {
    return this.#shardCalls;
  }

  ran(shard: string, fingerprint: number, ms: number, { rows, bytes }: ResultSize, failed: boolean): void {
    const state = this.#state;
    if (state === "widening" || (state !== "idle" && shard === this.#passedTo && this.#own-- > 0)) {
      return;
    }
    this.#noteShard(shard);
    if (state === "general" || state === "undecided" || (state !== "idle" && shard !== this.#passedTo)) {
      return;
    }
    this.#fingerprint = fingerprint;
    this.#ms = ms;
    this.#rows = rows;
    this.#bytes = bytes;
    this.#failed = failed;
    if (state !== "idle" && (failed || (state === "sought" && rows === 0))) {
      this.#state = "undecided";
    } else {
      this.#count();
      this.#reset();
    }
  }

  #noteShard(shard: string): void {
    for (let at = 0; at < this.#shardCount; at++) {
      if (this.#shards[at] === shard) {
        return;
      }
    }
    this.#shards[this.#shardCount++] = shard;
  }

  #count(): void {
    const { account, host } = this.#pool;
    const tenant = this.#keyIs === "present" ? this.#key : (this.#named ?? this.#session.settings);
    const query = host.queries.count(
      this.#fingerprint,
      account,
      tenant,
      this.#ms,
      this.#rows,
      this.#bytes,
      this.#failed,
    );
    query.madeShardCalls(this.#shardCalls);
    for (let at = 0; at < this.#shardCount; at++) {
      query.used(this.#shards[at] as string);
    }
  }

  #reset(): void {
    this.#ms = this.#shardCalls = this.#shardCount = 0;
  }
}
