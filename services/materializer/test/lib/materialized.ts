/** Materialised tables on the workbench, and whether they equal their queries. */
import { codeOf, poll } from "@quorate/common";
import type { Server as RawServer } from "@quorate/lab/servers/cluster.ts";
import type pg from "pg";
import type { Test } from "tap";
import type { Surroundings } from "../../src/mover.ts";
import { connect } from "../../src/server.ts";
import { moversOn, ownServer, Workbench, type WorkbenchOptions } from "./workbench.ts";

export type Wish = {
  readonly table: string;
  readonly query: string;
  readonly key?: string;
  readonly shard?: string;
};

export const nameOf = ({ table }: Pick<Wish, "table">): string => `materialize-${table}`;

export function openBench(
  t: Test,
  home: RawServer,
  shard: Surroundings["shard"],
  more: Omit<WorkbenchOptions, "moverOf"> = {},
): Promise<Workbench> {
  return Workbench.open(t, home, {
    ...more,
    moverOf: moversOn(shard),
  });
}

/** A session as an application has it. */
export async function sessionAs(
  t: Test,
  leader: RawServer,
  user: string,
  database = "app",
): Promise<pg.Client> {
  const over = new AbortController();
  t.teardown(() => over.abort());
  const server = ownServer(leader, database);
  const address = async () => ({ ...(await server.address()), user, options: "" });
  const session = await connect({ ...server, address }, over.signal);
  await session.query("set search_path = public");
  return session;
}

export async function begin(bench: Workbench, ...wishes: readonly Wish[]): Promise<void> {
  for (const { table, query, key, shard } of wishes) {
    await bench.client.query("select quorate.materialize('app', $1, $2, $3, $4)", [table, query, key, shard]);
  }
  bench.restart();
}

/** PostgreSQL's own answer to the query is the judge. Nobody may write meanwhile. */
export async function untilEqual(client: pg.Client, { table, query }: Wish): Promise<void> {
  const { rows, fields } = await client.query(query);
  const lines = (some: readonly object[]): string[] => some.map((row) => JSON.stringify(row)).sort();
  const wanted = lines(rows);
  let stored: string[] = [];
  const probe = async (): Promise<boolean> => {
    const read = await client
      .query(`select ${fields.map(({ name }) => `"${name}"`)} from ${table}`)
      .catch((error: unknown) => (codeOf(error) === "55000" ? undefined : Promise.reject(error)));
    stored = lines(read?.rows ?? []);
    return read !== undefined && stored.join("\n") === wanted.join("\n");
  };
  const only = (some: string[], others: string[]): string =>
    some
      .filter((line) => !others.includes(line))
      .join()
      .slice(0, 500);
  const seen = (): string => `lacks ${only(wanted, stored)}, has ${only(stored, wanted)}`;
  await poll(probe, { what: `${table} to equal its query`, timeoutMs: 60_000, seen });
}
