/**
 * A database in the production layout grows unattended from one shard to four, under load, while leaders are killed and
 * migrations run. `npm run bench -- growth` prints the figures, and tests/long/automatic-growth.slow.test.ts judges the outcome.
 */

import { readFileSync } from "node:fs";
import { messageOf, poll, sleep } from "@quorate/common";
import { paths, shardsOf } from "@quorate/control/providers/local/files.ts";
import { TestCluster } from "@quorate/lab/clusters/cluster.ts";
import type { Teardown } from "@quorate/lab/told.ts";
import pg from "pg";
import { GrowingLoad, type Period, rowBytes, rowsAt, schemaSql } from "./growth-load.ts";
import { command, startProduction } from "./lib/production.ts";

export type StoryOptions = {
  /** Of each shard. A single node that is killed has to restart. */
  readonly nodes: number;
  /** The limit of a shard. */
  readonly megabytes: number;
  /** A busy host needs more than the default of "2s". */
  readonly maxPause: string;
  readonly say: (line: string) => void;
};

const wantedShards = 4;
const patience = { timeoutMs: 15 * 60_000, intervalMs: 200 };

type Workflow = { id: string; state: string; pause_ms: number | null; problem: string | null };

/** Keeps a superuser's session to each leader, and notes what the workflows do. */
class Observer {
  readonly workflows = new Map<string, Workflow & Period>();
  /** The rows written into each shadow table, by each run of a leader's Postgres. */
  readonly #copied = new Map<
    string,
    { readonly rows: number; readonly move: string; readonly isSource: boolean }
  >();
  /** The moves that have copied the rows that stay, too. */
  readonly #wholeCopies = new Set<string>();
  readonly #sessions = new Map<string, pg.Client>();
  readonly #home: TestCluster;
  readonly #say: StoryOptions["say"];

  constructor(home: TestCluster, say: StoryOptions["say"]) {
    this.#home = home;
    this.#say = say;
  }

  /** The shadow of a carried table's source gets rows only from the switch on, for the way back. */
  get written(): { readonly copiedRows: number; readonly wayBackRows: number } {
    const all = [...this.#copied.values()];
    const sum = (some: typeof all): number => some.reduce((total, { rows }) => total + rows, 0);
    return {
      copiedRows: sum(all),
      wayBackRows: sum(all.filter(({ move, isSource }) => isSource && !this.#wholeCopies.has(move))),
    };
  }

  get shards(): TestCluster[] {
    this.#home.reopen();
    return shardsOf(this.#home.open).map(({ dir }) => TestCluster.at(dir, 0));
  }

  count(state: RegExp): number {
    return [...this.workflows.values()].filter((each) => state.test(each.state)).length;
  }

  /** Returns no rows while that shard has no leader. */
  async ask(shard: TestCluster, database: string, sql: string): Promise<pg.QueryResultRow[]> {
    const key = `${shard.dir} ${database}`;
    try {
      let client = this.#sessions.get(key);
      if (client === undefined) {
        client = new pg.Client(shard.superuser((await shard.picture()).leader ?? "", database));
        this.#sessions.set(
          key,
          client.on("error", () => undefined),
        );
        await client.connect();
      }
      return (await client.query(sql)).rows;
    } catch {
      void this.#sessions.get(key)?.end();
      this.#sessions.delete(key);
      return [];
    }
  }

  async watch(signal: AbortSignal): Promise<void> {
    const recordsSql = "select id, state, pause_ms, problem from quorate.workflow_records";
    // Home's plan says what is carried, also if home has no shadow.
    const shadowsSql = `select concat(pg_postmaster_start_time(), shadow::oid) as shadow, move,
        coalesce(pg_stat_get_tuples_inserted(shadow), 0)::int as rows, places #>> '{old,rows}' <> 'false' as "isSource",
        coalesce(plan->'carried', '[]') = '[]' as "isWhole"
      from quorate.held join quorate.moves on id = move`;
    while (!signal.aborted) {
      for (const now of (await this.ask(this.#home, "postgres", recordsSql)) as Workflow[]) {
        const before = this.workflows.get(now.id);
        if (before?.state !== now.state || before.problem !== now.problem) {
          const toMs = performance.now();
          this.workflows.set(now.id, { ...now, fromMs: before?.fromMs ?? toMs, toMs });
          this.#say(
            `workflow ${this.workflows.size} is ${now.state}${now.problem ? `: ${now.problem}` : ""}`,
          );
        }
      }
      for (const shard of this.count(/ing$|switched/) > 0 ? this.shards : []) {
        for (const { shadow, rows, move, isSource, isWhole } of await this.ask(shard, "app", shadowsSql)) {
          this.#copied.set(shadow, {
            rows: Math.max(rows, this.#copied.get(shadow)?.rows ?? 0),
            move,
            isSource,
          });
          if (isWhole) {
            this.#wholeCopies.add(move);
          }
        }
      }
      await sleep(patience.intervalMs);
    }
    await Promise.allSettled([...this.#sessions.values()].map((client) => client.end()));
  }
}

/** What happens to the cluster, with the times at which clients may notice it. */
class Disturbances {
  readonly kills: Period[] = [];
  readonly migrations: Period[] = [];
  readonly errors: string[] = [];
  readonly #url: string;
  readonly #say: StoryOptions["say"];

  constructor(url: string, say: StoryOptions["say"]) {
    this.#url = url;
    this.#say = say;
  }

  /** As migration tools do, it writes before its first definition, so that no gateway could repeat it. */
  async migrate(when: string): Promise<void> {
    const [fromMs, number] = [performance.now(), this.migrations.length];
    const steps = [`insert into migrations values (${number})`, `alter table events add extra_${number} int`];
    await rowsAt(this.#url, "begin", ...steps, "commit").catch((error: unknown) =>
      this.errors.push(`the migration ${when}: ${messageOf(error)}`),
    );
    this.migrations.push({ fromMs, toMs: performance.now() });
    this.#say(`a migration ${when} took ${Math.round(performance.now() - fromMs)} ms`);
  }

  /** It lasts until the shard is whole again. */
  async killLeader(shard: TestCluster): Promise<void> {
    const [leader, { term }] = [await shard.leader(), await shard.picture()];
    const fromMs = performance.now();
    shard.killPostgres(leader);
    shard.killSidecar(leader);
    this.#say(`killed Postgres and the sidecar of the leader ${leader}`);
    await shard.waitForPicture("another term", (now) => now.leader !== null && now.term > term, patience);
    await shard.waitUntilWhole(patience.timeoutMs);
    await poll(() => rowsAt(this.#url, "select count(*) from events").catch(() => false), {
      what: "all shards",
      ...patience,
    });
    this.kills.push({ fromMs, toMs: performance.now() });
  }
}

const addingSql =
  "select from pg_locks where relation = 'quorate.moves'::regclass and mode = 'ExclusiveLock'";

export async function growthStory(test: Teardown, { nodes, megabytes, maxPause, say }: StoryOptions) {
  const home = await startProduction(test, { shards: wantedShards, args: ["--nodes", String(nodes)] });
  const url = (await command(home, ["url"])).trim().replace(/(@[^,/]+)[^/]*/, "$1");
  await command(home, ["database", "shard", "app", "--accept-limits"]);
  await rowsAt(url, schemaSql);
  const limits = `--max-size ${megabytes}MB --max-shards ${wantedShards} --for 4s --max-pause ${maxPause}`;
  say(await command(home, `reshard auto on ${limits} --accept-limits`.split(" ")));

  const over = new AbortController();
  const [load, observer, trouble] = [
    new GrowingLoad(url),
    new Observer(home, say),
    new Disturbances(url, say),
  ];
  const running = Promise.all([load.run(over.signal), observer.watch(over.signal)]);
  const stop = async (): Promise<void> => {
    over.abort();
    await running;
  };
  test.teardown(stop);
  const seen = (): string => readFileSync(paths.supervisorLog(home.dir), "utf8").slice(-4_000);
  const until = (what: string, holds: () => unknown) => poll(holds, { what, ...patience, seen });
  const untilCount = (state: RegExp, count: number) =>
    until(`${count} workflows to match ${state}`, () => observer.count(state) >= count);
  // The data grows in stages, so that the sizes at which shards are split don't depend on the machine's speed.
  const growTo = (limits: number) => load.growTo((limits * megabytes * 2 ** 20) / rowBytes);

  await growTo(1.1);
  await until(
    "a new shard",
    async () => observer.workflows.size + (await observer.ask(home, "app", addingSql)).length > 0,
  );
  await trouble.migrate("while a shard is added");
  await untilCount(/following|switched|complet/, 1);
  await trouble.migrate("before a switch");
  await untilCount(/^(cancelled|complete)$/, 1);
  await untilCount(/copying|indexing|following|switched|complet/, 1);
  await trouble.killLeader(home);
  await untilCount(/^complete$/, 1);

  await growTo(2.2);
  await untilCount(/switched|complet/, 2);
  await trouble.migrate("after a switch");
  await untilCount(/copying|indexing|following|switched|complet/, 3);
  await trouble.killLeader(observer.shards.at(-1) as TestCluster);
  await untilCount(/^complete$/, 3);
  const rowsAtLastSplit = load.rows;
  await growTo(3.5);
  await trouble.migrate("on four shards");

  const counts = observer.shards.map(({ open }) =>
    rowsAt(url, `set quorate.shard = ${open.file.cluster}`, "select count(*) from events"),
  );
  const rowsByShard = (await Promise.all(counts)).map(([row]) => Number(row?.["count"]));
  await stop();
  const workflows = [...observer.workflows.values()];
  const disturbed = [...trouble.kills, ...trouble.migrations];
  return {
    ...(await load.audit()),
    rowsByShard,
    rowsAtLastSplit,
    ...observer.written,
    cancelled: observer.count(/cancelled/),
    errors: [...trouble.errors, ...load.errorsOutside(trouble.kills)],
    errorsOfKills: load.errorsOutside([]).length - load.errorsOutside(trouble.kills).length,
    longestPauseMs: Math.max(...workflows.map(({ pause_ms }) => pause_ms ?? 0)),
    slowestMs: load.slowestMs(workflows, disturbed),
    status: await command(home, ["status"]),
  };
}

export function figuresOf(story: Awaited<ReturnType<typeof growthStory>>): string[] {
  const { rows, copiedRows } = story;
  const sentRows = copiedRows - story.wayBackRows;
  return [
    `rows by shard: ${story.rowsByShard.join(", ")}`,
    `acknowledged rows lost: ${story.lost}; stored twice: ${story.duplicates}`,
    `client errors: ${story.errorsOfKills} during the kills, and ${story.errors.length} others`,
    ...story.errors.slice(0, 10).map((error) => `  ${error}`),
    `splits cancelled by migrations: ${story.cancelled}`,
    `rows copied ÷ final rows: ${copiedRows} ÷ ${rows} = ${(copiedRows / rows).toFixed(2)} (${(copiedRows / story.rowsAtLastSplit).toFixed(2)} right after the last split)`,
    `  without the rows that a source keeps for the way back: ${sentRows} ÷ ${rows} = ${(sentRows / rows).toFixed(2)} (${(sentRows / story.rowsAtLastSplit).toFixed(2)} right after the last split)`,
    `longest pause of a switch: ${story.longestPauseMs} ms; slowest request during a split: ${story.slowestMs.toFixed(0)} ms`,
  ];
}
