/** The budget of this node's Postgres, from its own settings, and the leases on it. */
import type { LeaseFile } from "./lease-file.ts";
import {
  continuedTable,
  type Kept,
  type LeaseTable,
  newLeaseTable,
  type Renewal,
  release,
  renew,
} from "./lease-table.ts";

export type ConnectionBudgetOptions = {
  /** This many connections are reserved for operators, monitoring and direct connections. */
  readonly reserved: number;
  /** This is what sidecar.json says. It is used for as long as Postgres can't be asked. */
  readonly configured: number;
  /** Returns the number of the present run of Postgres, or null if Postgres can't be asked now. */
  readonly run: () => number | null;
  /** Asks Postgres how many connections it has for roles without privileges. */
  readonly ask: () => Promise<number>;
  readonly nowMs?: () => number;
  readonly leaseMs?: number;
  /** Without it a restarted sidecar knows no leases. */
  readonly file?: LeaseFile;
  readonly onError: (error: unknown) => void;
};

export type Leased = { readonly share: number; readonly expiresMs: number; readonly budget: number };

/** If Postgres didn't answer, it is asked again after this time. */
const retryMs = 1_000;

export class ConnectionBudget {
  readonly #options: ConnectionBudgetOptions;
  readonly #nowMs: () => number;
  #table: LeaseTable;
  #knownOfRun: number | null = null;
  #connections: number;
  /** These are the leases as the file has them. */
  #saved: ReadonlyMap<string, number> = new Map();
  readonly #slowPaths = new Map<string, string>();
  readonly #loaded: Promise<void>;
  #askAtMs = Number.NEGATIVE_INFINITY;

  constructor(options: ConnectionBudgetOptions) {
    this.#options = options;
    this.#nowMs = options.nowMs ?? (() => performance.now());
    this.#connections = options.configured;
    this.#table = newLeaseTable(this.#nowMs(), options.leaseMs);
    this.#loaded = this.#load();
  }

  async #load(): Promise<void> {
    const { file, leaseMs } = this.#options;
    const kept = await file?.load();
    if (kept === undefined || kept === null) {
      return;
    }
    this.#table = continuedTable(kept, this.#nowMs(), leaseMs);
  }

  get budget(): number {
    return Math.max(0, this.#connections - this.#options.reserved);
  }

  /** What is given away now. */
  get leased(): number {
    const nowMs = this.#nowMs();
    return [...this.#table.holders.values()].reduce(
      (sum, { held, expiresAtMs }) => sum + (expiresAtMs > nowMs ? held : 0),
      0,
    );
  }

  /** The connections that gateways had open when they last renewed, and those that they must leave to others. */
  get use(): { readonly pooled: number; readonly reserved: number } {
    const open = this.holders.map((holder) => this.#table.holders.get(holder)?.open ?? 0);
    return { pooled: open.reduce((sum, each) => sum + each, 0), reserved: this.#options.reserved };
  }

  /** The gateways that have a lease. */
  get holders(): string[] {
    return [...this.#table.holders].flatMap(([name, { expiresAtMs }]) =>
      expiresAtMs > this.#nowMs() ? [name] : [],
    );
  }

  /** For `quorate status`: the gateways with a lease that have fallen back to Node's sockets. */
  get warnings(): string[] {
    return this.holders.flatMap((holder) => {
      const reason = this.#slowPaths.get(holder);
      return reason === undefined
        ? []
        : [`the gateway ${holder} is slower than it should be, because ${reason}`];
    });
  }

  async lease({ slowPath, ...renewal }: Renewal & { readonly slowPath?: string }): Promise<Leased> {
    await this.#loaded;
    this.#askSometimes();
    const nowMs = this.#nowMs();
    this.#table = renew(this.#table, renewal, this.budget, nowMs);
    if (slowPath) {
      this.#slowPaths.set(renewal.holder, slowPath);
    }
    for (const name of this.#slowPaths.keys()) {
      if (!this.#table.holders.has(name)) {
        this.#slowPaths.delete(name);
      }
    }
    const holder = this.#table.holders.get(renewal.holder);
    const expiresAtMs = holder?.expiresAtMs ?? nowMs;
    const answer = { share: holder?.share ?? 0, budget: this.budget };
    // Written before the gateway gets its answer: the next run of the sidecar must know at least as much.
    if ((holder?.held ?? 0) > (this.#saved.get(renewal.holder) ?? 0)) {
      await this.#save();
    }
    return { ...answer, expiresMs: Math.max(0, Math.floor(expiresAtMs - this.#nowMs())) };
  }

  async #save(): Promise<void> {
    const saved = await this.#options.file?.save(() => {
      const kept: Kept[] = [...this.#table.holders].map(([holder, { held }]) => ({ holder, held }));
      this.#saved = new Map(kept.map(({ holder, held }) => [holder, held]));
      return kept;
    });
    if (saved === false) {
      this.#saved = new Map(); // so that the next renewal tries again
    }
  }

  end(holder: string): void {
    this.#table = release(this.#table, holder);
  }

  /** Postgres is asked once in each run, because these settings change only with a restart. */
  #askSometimes(): void {
    const { run, ask, onError } = this.#options;
    const now = run();
    if (now === null || now === this.#knownOfRun || this.#nowMs() < this.#askAtMs) {
      return;
    }
    this.#askAtMs = this.#nowMs() + retryMs;
    ask().then(
      (connections) => {
        this.#connections = connections;
        this.#knownOfRun = now;
      },
      (error: unknown) => onError(error),
    );
  }
}
