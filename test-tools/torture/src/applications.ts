/** Runs the application loads, each in a session of its own, and checks what they were told. */
import { messageOf, poll, sleep } from "@quorate/common";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import type { LabCluster } from "@quorate/lab/clusters/lab-cluster.ts";
import { connect, destroy, goesOn } from "@quorate/lab/load/lists.ts";
import { Random } from "@quorate/lab/random.ts";
import type pg from "pg";
import { checkedLoads } from "./checked-loads.ts";
import type { Findings } from "./findings.ts";
import type { Journal } from "./journal.ts";
import { column, type Load } from "./load.ts";
import { otherLoads } from "./other-loads.ts";
import { beginUnit, judgeUnits, oldestUnit, type Units } from "./units.ts";

export const allLoads: readonly Load[] = [...checkedLoads, ...otherLoads];

/** A statement may have to wait for the long transactions of other loads. */
const answerTimeoutMs = 30_000;
const restartpointTimeoutMs = 3_000;
const retryPauseMs = 500;

export type Surroundings = {
  readonly lab: LabCluster;
  readonly journal: Journal;
  readonly findings: Findings;
  readonly leader: () => string | null;
  readonly isWalDamaged: () => boolean;
  /** The present fault or the one before it fills a disk. */
  readonly isDiskFull: () => boolean;
};

export async function prepareApplications(lab: LabCluster, leader: string): Promise<void> {
  const { user } = lab.open.file.app;
  await withClient(lab.superuser(leader), (client) =>
    client.query(`alter role ${user} createdb replication; grant pg_checkpoint to ${user}`),
  );
  await withClient(lab.url(leader), async (client) => {
    for (const statement of allLoads.flatMap(({ schema }) => schema)) {
      await client.query(statement);
    }
    if ((await client.query("select from pg_publication")).rowCount === 0) {
      await client.query("create publication torture for table published");
    }
  });
}

class Application {
  readonly load: Load;
  readonly #around: Surroundings;
  readonly #random: Random;
  readonly #units: Units;
  readonly #followers = new Map<string, pg.Client>();
  /** Ends all pauses. */
  readonly #hurry = new AbortController();
  #client: pg.Client | undefined;
  #isRunning = true;
  readonly #done: Promise<void>;

  constructor(load: Load, around: Surroundings) {
    const { state } = around.journal;
    this.load = load;
    this.#around = around;
    this.#units = state.units[load.name] ?? { last: 0, expected: {} };
    state.units[load.name] = this.#units;
    this.#random = Random.stream(state.seed, `${load.name} ${this.#units.last}`);
    this.#done = this.#run();
  }

  /** It ends after the next turn that succeeds, without any more pauses. */
  finish(): void {
    this.#hurry.abort();
  }

  async stop(): Promise<void> {
    this.#isRunning = false;
    this.#hurry.abort();
    this.#hangUp();
    await this.#done;
    this.#hangUp();
  }

  async #run(): Promise<void> {
    const { name, pauseMs, mayFail } = this.load;
    while (this.#isRunning) {
      const isLast = this.#hurry.signal.aborted;
      try {
        await this.#turn();
        this.#around.findings.succeeded(name);
        if (isLast) {
          this.#isRunning = false;
        }
        await this.#linger(pauseMs / 2, pauseMs * 1.5);
      } catch (error) {
        // A statement that waits for a checkpoint, such as DROP DATABASE, isn't told the checkpointer's own error.
        const isForRoom = this.#around.isDiskFull() && messageOf(error) === "checkpoint request failed";
        const found = isForRoom ? Object.assign(new Error(messageOf(error)), { code: "53100" }) : error;
        this.#around.findings.failed(name, found, mayFail);
        if (this.#client === undefined || !(await goesOn(this.#client, error))) {
          this.#hangUp();
        }
        await sleep(retryPauseMs);
      }
    }
  }

  get isFinished(): boolean {
    return !this.#isRunning;
  }

  #linger(leastMs: number, mostMs: number): Promise<void> {
    return sleep(this.#random.between(leastMs, mostMs), this.#hurry.signal).catch(() => undefined);
  }

  async #turn(): Promise<void> {
    const client = this.#client ?? (await this.#connect());
    const { tidy, units, turn } = this.load;
    await tidy?.(client);
    await this.check(client, "the leader");
    const id = beginUnit(this.#units);
    // A later process must not use this id again, or look for the unit that is about to be removed.
    await this.#around.journal.save();
    await units?.removeBelow(client, oldestUnit(this.#units));
    await turn({
      client,
      id,
      random: this.#random,
      linger: (leastMs, mostMs) => this.#linger(leastMs, mostMs),
      onFollowers: (statement) => this.#onFollowers(statement),
      isWalDamaged: this.#around.isWalDamaged,
      expect: (expected) => {
        this.#units.expected[id] = expected;
      },
    });
  }

  async check(client: pg.Client, where: string): Promise<void> {
    const found = await this.load.units?.find(client);
    for (const { isLost, text } of found === undefined ? [] : judgeUnits(this.#units, found)) {
      this.#around.findings.wrongData(isLost ? "lost" : "other", `${this.load.name}, on ${where}: ${text}`);
    }
  }

  /** Like an application with a connection string that has all gateways. */
  async #connect(): Promise<pg.Client> {
    const { lab, leader } = this.#around;
    const gateways = [...lab.gatewayUrls.values()];
    const url = gateways.length > 0 ? this.#random.pick(gateways) : lab.url(leader() ?? lab.ids[0] ?? "");
    const name = `torture_${allLoads.indexOf(this.load)}`;
    const client = await connect(
      `${url}${url.includes("?") ? "&" : "?"}application_name=${name}`,
      answerTimeoutMs,
    );
    this.#client = client;
    // The server may not know yet that the last session's client is gone, and would keep its locks for half a minute.
    const endEarlier = `select pg_terminate_backend(pid) from pg_stat_activity
      where application_name = '${name}' and state <> 'idle' and pid <> pg_backend_pid()`;
    while ((await column(client, endEarlier)).length > 0) {
      await sleep(retryPauseMs / 5);
    }
    return client;
  }

  async #onFollowers(statement: string): Promise<void> {
    const { lab, leader, findings } = this.#around;
    const run = async (id: string): Promise<void> => {
      const client = this.#followers.get(id) ?? (await connect(lab.url(id), restartpointTimeoutMs));
      this.#followers.set(id, client);
      await client.query(statement);
      findings.succeeded(`${statement} on a follower`);
    };
    await Promise.all(
      lab.ids
        .filter((id) => id !== leader())
        .map((id) =>
          run(id).catch((error: unknown) => {
            findings.failed(`${statement} on a follower`, error);
            this.#leave(id);
          }),
        ),
    );
  }

  #leave(id: string): void {
    const client = this.#followers.get(id);
    this.#followers.delete(id);
    if (client !== undefined) {
      destroy(client);
    }
  }

  #hangUp(): void {
    if (this.#client !== undefined) {
      destroy(this.#client);
    }
    this.#client = undefined;
    for (const id of [...this.#followers.keys()]) {
      this.#leave(id);
    }
  }
}

export class Applications {
  readonly #all: readonly Application[];

  constructor(around: Surroundings) {
    this.#all = allLoads.map((load) => new Application(load, around));
  }

  /** Each load must succeed once more. Returns the names of those that didn't in this time. */
  async finish(timeoutMs: number): Promise<string[]> {
    const unfinished = (): string[] =>
      this.#all.filter((each) => !each.isFinished).map(({ load }) => load.name);
    for (const each of this.#all) {
      each.finish();
    }
    await poll(() => unfinished().length === 0, { what: "the loads", timeoutMs }).catch(() => undefined);
    return unfinished();
  }

  async stop(): Promise<void> {
    await Promise.all(this.#all.map((each) => each.stop()));
  }

  /** On the leader, when the loads have stopped. */
  async tidy(client: pg.Client): Promise<void> {
    for (const { load } of this.#all.filter((each) => each.load.units !== undefined)) {
      await load.tidy?.(client);
    }
  }

  async check(client: pg.Client, where: string): Promise<void> {
    for (const each of this.#all) {
      await each.check(client, where);
    }
  }
}
