/**
 * The load under which faults happen: clients that append to lists and move money, and readers on every node. What
 * they were told is the history that the checkers judge.
 */
import pg, { type ClientConfig } from "pg";
import type { HistoryEvent } from "../checkers/elle.ts";
import type { Append, ListRead, SumRead } from "../checkers/lists.ts";
import type { Random } from "../random.ts";
import { rest } from "./pace.ts";

export type Place = {
  /** Where the clients find each node. */
  readonly nodes: ReadonlyMap<string, string>;
  /** Who leads, as far as one can tell from outside. */
  readonly leader: () => string | null;
  /** The gateways, by node. If there are any, each has an appender, and no writer connects directly. */
  readonly gateways?: ReadonlyMap<string, string>;
};

/** For a run that lasts longer than its process, or than its memory. */
export type Keeper = {
  /** No earlier run has sent this value, or a higher one. */
  readonly firstValue: number;
  readonly appended: (append: Append) => void;
  /** It is told when each append and each read of lists begins and ends. */
  readonly happened?: ((event: HistoryEvent) => void) | undefined;
  /** They are told how each turn of a client has ended. */
  readonly succeeded: (client: string) => void;
  readonly failed: (client: string, error: unknown) => void;
};

export const accounts = 20;
export const startBalance = 100;
export const expectedSum: number = accounts * startBalance;
const valuesPerList = 60;
const parallelLists = 4;
const connectTimeoutMs = 2_000;
/** An answer that takes longer doesn't come; until then a new leader ends the wait. */
const answerTimeoutMs = 8_000;
const readTimeoutMs = 2_000;
const readPauseMs = 300;
/** A login costs both sides far more than a read. */
const reconnectPauseMs = 700;
const appendPauseMs = 75;
const transferPauseMs = 200;
/** What a follower promises to a session that asks for it; one that can't keep it says so soon. */
const maxLagMs = 1_000;
const boundedReads = `-c quorate.max_staleness=${maxLagMs} -c quorate.staleness_timeout=200`;
/** Not covered by that promise is a pause between a snapshot and the look at its age: only quick answers are judged by it. */
const quickMs = 300;
const tooOld = "QR003";
const retryPauseMs = 100;
/** By these a server says that it didn't execute the statement. */
const notExecuted: ReadonlySet<string> = new Set([
  "25006",
  "57P03",
  "53300",
  "3D000",
  "42P01",
  "40001",
  "40P01",
]);

export const schema: readonly string[] = [
  "create table lists (id int primary key, items int[] not null)",
  "create table accounts (id int primary key, balance bigint not null)",
  `insert into accounts select id, ${startBalance} from generate_series(1, ${accounts}) id`,
];

/** Those that are written now, and those before them. */
function listsAt(value: number): number[] {
  const first = Math.floor(value / (valuesPerList * parallelLists)) * parallelLists;
  return Array.from({ length: 2 * parallelLists }, (_, i) => first + i - parallelLists).filter(
    (id) => id >= 0,
  );
}

function listOf(value: number): number {
  return Math.floor(value / (valuesPerList * parallelLists)) * parallelLists + (value % parallelLists);
}

/** pg waits politely for an answer; a connection that hangs has none. */
export function destroy(client: pg.Client): void {
  (client as unknown as { connection: { stream: { destroy(): void } } }).connection.stream.destroy();
}

export async function connect(url: string, timeoutMs: number, options = ""): Promise<pg.Client> {
  const config: ClientConfig = { connectionString: url, connectionTimeoutMillis: connectTimeoutMs, options };
  const client = new pg.Client({ ...config, query_timeout: timeoutMs, keepAlive: true });
  client.on("error", () => undefined);
  try {
    await client.connect();
    return client;
  } catch (error) {
    destroy(client);
    throw error;
  }
}

/** A session on a gateway outlasts its server. Returns whether this one has, and ends its transaction. */
export async function goesOn(client: pg.Client, error: unknown): Promise<boolean> {
  if (!["40001", "08007"].includes((error as { code?: string }).code ?? "")) {
    return false;
  }
  return client.query("rollback").then(
    () => true,
    () => false,
  );
}

function pause(ms: number): Promise<void> {
  return new Promise((resolve) => setTimeout(resolve, ms));
}

abstract class Loop {
  protected readonly workload: Workload;
  /** The lowest list about which a request is on its way. */
  pendingList = Number.POSITIVE_INFINITY;
  #running = true;
  #done: Promise<void> | undefined;

  constructor(workload: Workload) {
    this.workload = workload;
  }

  start(): void {
    this.#done = this.#run();
  }

  async stop(): Promise<void> {
    this.#running = false;
    await this.#done;
    this.drop();
  }

  async #run(): Promise<void> {
    while (this.#running) {
      await this.turn().catch((error: unknown) => {
        this.workload.keeper?.failed(this.name, error);
        return pause(retryPauseMs);
      });
      this.pendingList = Number.POSITIVE_INFINITY;
    }
  }

  protected abstract readonly name: string;
  protected abstract turn(): Promise<void>;
  abstract drop(): void;
}

/** Talks to a gateway, or else to the leader. In that case it hangs up at once when another node leads. */
abstract class Writer extends Loop {
  readonly #place: Place;
  readonly #gateway: string | undefined;
  #client: pg.Client | undefined;
  #of: string | null = null;

  constructor(workload: Workload, place: Place, gateway: string | undefined) {
    super(workload);
    this.#place = place;
    this.#gateway = gateway;
  }

  drop(): void {
    if (this.#client !== undefined) {
      destroy(this.#client);
    }
    this.#client = undefined;
  }

  leaderChanged(leader: string | null): void {
    if (this.#gateway === undefined && leader !== null && leader !== this.#of) {
      this.drop();
    }
  }

  protected async turn(): Promise<void> {
    // A client that is connected doesn't care whether others see a leader.
    if (this.#client === undefined) {
      const leader = this.#place.leader();
      const url = this.#gateway ?? this.#place.nodes.get(leader ?? "");
      if (url === undefined) {
        await pause(retryPauseMs);
        return;
      }
      this.#of = leader;
      this.#client = await connect(url, answerTimeoutMs);
      return;
    }
    const client = this.#client;
    try {
      await this.write(client);
      this.workload.keeper?.succeeded(this.name);
    } catch (error) {
      if (this.#client === client && !(this.#gateway !== undefined && (await goesOn(client, error)))) {
        this.drop();
      }
      throw error;
    }
  }

  protected abstract write(client: pg.Client): Promise<void>;
}

class Appender extends Writer {
  protected readonly name = "appends";
  acknowledged = 0;
  #session: number | undefined;

  protected async write(client: pg.Client): Promise<void> {
    const value = this.workload.nextValue();
    const list = listOf(value);
    this.pendingList = list;
    const text =
      "insert into lists values ($1, array[$2::int]) on conflict (id) do update set items = lists.items || excluded.items";
    this.#session ??= this.workload.nextSession();
    const event = { session: this.#session, accesses: [{ list, appends: value }] };
    const end = (outcome: Append["outcome"]): void => {
      this.workload.keeper?.happened?.({ ...event, kind: outcome });
      this.workload.appended({ list, value, outcome });
    };
    this.workload.keeper?.happened?.({ ...event, kind: "begun" });
    try {
      await client.query(text, [list, value]);
      this.acknowledged += 1;
      end("acknowledged");
    } catch (error) {
      end(notExecuted.has((error as { code?: string }).code ?? "") ? "refused" : "doubtful");
      this.#session = undefined;
      throw error;
    }
    await rest(appendPauseMs);
  }
}

class Banker extends Writer {
  protected readonly name = "transfers";
  readonly #random: Random;

  constructor(workload: Workload, place: Place, gateway: string | undefined, random: Random) {
    super(workload, place, gateway);
    this.#random = random;
  }

  protected async write(client: pg.Client): Promise<void> {
    const from = this.#random.whole(1, accounts);
    const to = 1 + ((from + this.#random.whole(0, accounts - 2)) % accounts);
    const amount = this.#random.whole(1, 10);
    const move = "update accounts set balance = balance + $2 where id = $1";
    const changes: [number, number][] = [
      [from, -amount],
      [to, amount],
    ];
    changes.sort(([a], [b]) => a - b);
    await client.query("begin");
    for (const change of changes) {
      await client.query(move, change);
    }
    await client.query("commit");
    await rest(transferPauseMs);
  }
}

/** Shows the same as a plain read, but is no SELECT to the server. */
const writesNothing = "with none as (update lists set items = items where id < 0 returning id) ";
const readLists = "select id, items from lists where id = any($1)";

class Reader extends Loop {
  protected readonly name = "reads on each node";
  readonly #node: string;
  readonly #url: string;
  /** It asks followers for their promise of freshness. Otherwise it takes what they have, also without a leader. */
  readonly #bounded: boolean;
  #client: pg.Client | undefined;
  #session = 0;
  #turns = 0;
  /** The server had left recovery before this read began, so it answers as a leader. */
  #leads = false;

  constructor(workload: Workload, node: string, url: string, bounded: boolean) {
    super(workload);
    this.#node = node;
    this.#url = url;
    this.#bounded = bounded;
  }

  drop(): void {
    if (this.#client !== undefined) {
      destroy(this.#client);
    }
    this.#client = undefined;
  }

  protected async turn(): Promise<void> {
    try {
      if (this.#client === undefined) {
        this.#leads = false;
        this.#session = this.workload.nextSession();
        this.#client = await connect(this.#url, readTimeoutMs, this.#bounded ? boundedReads : "");
      }
      await this.#read(this.#client);
      this.workload.keeper?.succeeded(this.name);
    } catch (error) {
      this.workload.keeper?.failed(this.name, error);
      if ((error as { code?: string }).code !== tooOld) {
        this.drop();
        await pause(reconnectPauseMs);
      }
    }
    await pause(readPauseMs);
  }

  async #read(client: pg.Client): Promise<void> {
    // A leader that was replaced can't answer this question, but must not answer the next one either.
    if (!this.#leads) {
      const recovery = await client.query<{ leads: boolean }>("select not pg_is_in_recovery() as leads");
      this.#leads = recovery.rows[0]?.leads === true;
    }
    const beganMs = performance.now();
    const ids = this.workload.recentLists();
    const text = this.#leads && this.#turns++ % 2 === 0 ? writesNothing + readLists : readLists;
    this.pendingList = Math.min(...ids);
    const tell = (kind: HistoryEvent["kind"], lists?: ReadonlyMap<number, number[]>): void => {
      const accesses = ids.map((list) => ({ list, reads: lists?.get(list) }));
      this.workload.keeper?.happened?.({ session: this.#session, kind, accesses });
    };
    tell("begun");
    const { rows } = await client
      .query<{ id: number; items: number[] }>(text, [ids])
      .catch((error: unknown) => {
        tell("refused");
        throw error;
      });
    const after = this.#leads ? this.workload.outcomesUntil(beganMs) : this.#promised(beganMs);
    const found = new Map(rows.map(({ id, items }) => [id, items]));
    tell("acknowledged", found);
    for (const list of ids) {
      const values = found.get(list) ?? [];
      this.workload.read({ node: this.#node, session: this.#session, list, values, after });
    }
    const sums = await client.query<{ sum: string }>("select sum(balance) as sum from accounts");
    this.workload.summed({ node: this.#node, sum: Number(sums.rows[0]?.sum) });
  }

  /** How many outcomes a follower must know that has just answered. */
  #promised(beganMs: number): number {
    const quick = performance.now() - beganMs < quickMs;
    return this.#bounded && quick ? this.workload.outcomesUntil(beganMs - maxLagMs) : 0;
  }
}

export class Workload {
  readonly appends: Append[] = [];
  /** performance.now() of each acknowledged append. A long run removes those that it no longer needs. */
  readonly ackTimesMs: number[] = [];
  /** performance.now() when each outcome of an append became known. */
  readonly #outcomeTimesMs: number[] = [];
  readonly listReads: ListRead[] = [];
  readonly #sums = new Map<string, SumRead>();
  /** The counts include what `takeClosed` has removed. */
  acknowledged = 0;
  reads = 0;
  readonly keeper: Keeper | undefined;
  readonly #appenders: Map<string, Appender>;
  readonly #writers: Writer[];
  readonly #readers: Reader[];
  readonly #waiters = new Set<() => void>();
  #value: number;
  #session = 0;

  constructor(place: Place, random: Random, keeper?: Keeper) {
    this.keeper = keeper;
    // A later run begins two generations of lists further on, so that its readers meet no values of an earlier one.
    this.#value = keeper === undefined ? 0 : keeper.firstValue + 2 * valuesPerList * parallelLists;
    const gateways = [...(place.gateways ?? [])];
    const ways: [string, string?][] = gateways.length > 0 ? gateways : [["first"], ["second"]];
    this.#appenders = new Map(ways.map(([name, url]) => [name, new Appender(this, place, url)]));
    this.#writers = [...this.#appenders.values(), new Banker(this, place, ways[0]?.[1], random)];
    this.#readers = [...place.nodes].flatMap(([node, url]) =>
      [false, true].map((bounded) => new Reader(this, node, url, bounded)),
    );
  }

  start(): void {
    for (const loop of [...this.#writers, ...this.#readers]) {
      loop.start();
    }
  }

  async stop(): Promise<void> {
    await Promise.all([...this.#writers, ...this.#readers].map((loop) => loop.stop()));
  }

  leaderChanged(leader: string | null): void {
    for (const writer of this.#writers) {
      writer.leaderChanged(leader);
    }
  }

  nextValue(): number {
    return ++this.#value;
  }

  nextSession(): number {
    return ++this.#session;
  }

  recentLists(): number[] {
    return listsAt(this.#value);
  }

  /** How many appends had their outcome by then. */
  outcomesUntil(timeMs: number): number {
    return this.#outcomeTimesMs.findLastIndex((each) => each <= timeMs) + 1;
  }

  appended(append: Append): void {
    this.appends.push(append);
    this.#outcomeTimesMs.push(performance.now());
    this.keeper?.appended(append);
    if (append.outcome !== "acknowledged") {
      return;
    }
    this.acknowledged += 1;
    this.ackTimesMs.push(performance.now());
    for (const wake of this.#waiters) {
      wake();
    }
  }

  /** By default: the leader has just answered, in the only session with this node. */
  read(read: Omit<ListRead, "session" | "after"> & Partial<ListRead>): void {
    this.reads += 1;
    this.listReads.push({ session: 0, after: this.appends.length, ...read });
  }

  /**
   * Removes and returns the history of the lists that no client will write or read again. It can be judged by itself,
   * so the cost of judging doesn't grow with the length of a run.
   */
  takeClosed(): { appends: Append[]; reads: ListRead[] } {
    const pending = [...this.#writers, ...this.#readers].map(({ pendingList }) => pendingList);
    const firstOpen = Math.min(...this.recentLists(), ...pending);
    const [appends, reads] = [this.appends.splice(0), this.listReads.splice(0)];
    const timesMs = this.#outcomeTimesMs.splice(0);
    const closed: { appends: Append[]; reads: ListRead[] } = { appends: [], reads: [] };
    // For each number of outcomes, how many of them belong to closed lists.
    const closedAmong = [0];
    for (const [index, append] of appends.entries()) {
      if (append.list < firstOpen) {
        closed.appends.push(append);
      } else {
        this.appends.push(append);
        this.#outcomeTimesMs.push(timesMs[index] ?? 0);
      }
      closedAmong.push(closed.appends.length);
    }
    for (const read of reads) {
      const after = closedAmong[read.after] ?? 0;
      if (read.list < firstOpen) {
        closed.reads.push({ ...read, after });
      } else {
        this.listReads.push({ ...read, after: read.after - after });
      }
    }
    return closed;
  }

  summed(read: SumRead): void {
    this.#sums.set(`${read.node}/${read.sum}`, read);
  }

  get sums(): SumRead[] {
    return [...this.#sums.values()];
  }

  /** False when the time is over without that many acknowledgements from now on. */
  acknowledges(count: number, timeoutMs: number): Promise<boolean> {
    const target = this.acknowledged + count;
    return this.#until(() => this.acknowledged >= target, timeoutMs);
  }

  /** Waits until each appender has had an acknowledgement from now on. Returns the gateways of those that had none. */
  async silentAppenders(timeoutMs: number): Promise<string[]> {
    const before = [...this.#appenders].map(([name, each]) => ({ name, each, count: each.acknowledged }));
    const silent = (): string[] =>
      before.filter(({ each, count }) => each.acknowledged === count).map(({ name }) => name);
    await this.#until(() => silent().length === 0, timeoutMs);
    return silent();
  }

  #until(isMet: () => boolean, timeoutMs: number): Promise<boolean> {
    return new Promise((resolve) => {
      const end = (came: boolean): void => {
        clearTimeout(timer);
        this.#waiters.delete(wake);
        resolve(came);
      };
      const wake = (): void => {
        if (isMet()) {
          end(true);
        }
      };
      const timer = setTimeout(() => end(false), timeoutMs);
      this.#waiters.add(wake);
    });
  }
}
