/**
 * Transactions read lists on several shards and append to others, so that cycles.ts can tell whether they have a serial
 * order. Their shapes provoke write skew, the read-only anomaly, and readers that see two commits in opposite orders.
 */
import { sleep } from "@quorate/common";
import type pg from "pg";
import { type Told, toldBy } from "../lib/books.ts";
import { rowsOf, type Sessions, serializable, tenants, unless } from "./sessions.ts";

/** The list of tenant 0 is in a single table. Each generation begins with empty lists, so that they stay short. */
export const listsSql = `
  create table lists (tenant int, generation int, writers int[] not null default '{}', primary key (tenant, generation));
  create table single_lists (like lists including all);
  select quorate.shard_table('lists', 'tenant');
  insert into lists select t, g from generate_series(1, ${tenants.length}) t, generate_series(0, 49) g;
  insert into single_lists select 0, g from generate_series(0, 49) g`;

const generations = 50;
const transactionsPerGeneration = 200;

type Shape = { readonly reads: number; readonly appends: number; readonly atOnce?: true };

const shapes: Readonly<Record<string, Shape>> = {
  "an append to one list": { reads: 0, appends: 1 },
  "an append after a read": { reads: 1, appends: 1 },
  "two appends after a read": { reads: 1, appends: 2 },
  "a read of two lists": { reads: 2, appends: 0 },
  "a read of several lists in one statement": { reads: 3, appends: 0, atOnce: true },
};

/** They count only when they have committed. */
export const listWays: readonly string[] = Object.keys(shapes);

const tableOf = (tenant: number): string => (tenant === 0 ? "single_lists" : "lists");

/** `modes`: of BEGIN. `keys`: the tenants to use, of which the first is 0. Fewer of them conflict more often. */
export function startLists(
  sessions: Sessions,
  modes = serializable,
  keys = [0, ...tenants.slice(0, 7)],
): void {
  const { random } = sessions;
  let newest = 0;

  const transact = async (client: pg.Client, way: string): Promise<void> => {
    const shape = shapes[way] as Shape;
    const [id, began] = [++newest, sessions.tick()];
    const generation = Math.floor(id / transactionsPerGeneration) % generations;
    const chosen = random.shuffle(shape.atOnce ? keys.slice(1) : keys);
    const reads: [string, number[]][] = [];
    const note = (tenant: number, writers: unknown) =>
      reads.push([`${tenant}/${generation}`, writers as number[]]);
    const where = "where tenant = $1 and generation = $2";

    await client.query(`begin ${modes}${shape.appends === 0 && random.chance(0.5) ? " read only" : ""}`);
    if (shape.atOnce) {
      const text = `select tenant, writers from lists where tenant in (${chosen.slice(0, shape.reads)}) and generation = $1`;
      for (const { tenant, writers } of (await client.query(text, [generation])).rows) {
        note(tenant, writers);
      }
    }
    for (const tenant of chosen.splice(0, shape.atOnce ? 0 : shape.reads)) {
      const read = rowsOf(client, `select writers from ${tableOf(tenant)} ${where}`, tenant, generation);
      note(tenant, (await read)[0]);
      await sleep(random.between(0, 15));
    }
    // In one order, because a deadlock over shards takes a second to find.
    for (const tenant of chosen.slice(0, shape.appends).sort()) {
      const append = `update ${tableOf(tenant)} set writers = writers || ${id} ${where} returning writers`;
      if (random.chance(0.15)) {
        await client.query("savepoint undone");
        await rowsOf(client, append, tenant, generation);
        await client.query("rollback to undone");
      }
      note(tenant, ((await rowsOf(client, append, tenant, generation))[0] as number[]).slice(0, -1));
    }
    let told: Told = "committed";
    try {
      await client.query("commit");
      sessions.count(way);
    } catch (error) {
      told = toldBy(error);
      throw error;
    } finally {
      sessions.history.push({ kind: "lists", began, ended: sessions.tick(), id, way, told, reads });
    }
  };

  sessions.start("a transaction on lists", 6, 10, async (client) => {
    const done = transact(client, random.pick(listWays)).then(() => true);
    void ((await unless(client, /^40001$/, done)) ?? sessions.count("a serialization failure"));
  });
}

/** After all sessions have stopped. */
export async function recordFinalLists(sessions: Sessions, client: pg.Client): Promise<void> {
  const lists = new Map<string, number[]>();
  for (const table of ["lists", "single_lists"]) {
    for (const { tenant, generation, writers } of (await client.query(`table ${table}`)).rows) {
      lists.set(`${tenant}/${generation}`, writers);
    }
  }
  const now = sessions.tick();
  sessions.history.push({ kind: "final lists", began: now, ended: now, lists });
}
