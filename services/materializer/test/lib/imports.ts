/** An old server and a leader of ours, and small imports between them, with the runner in this process. */
import type { ImportSpec } from "@quorate/config/import-spec.ts";
import type pg from "pg";
import { type Test, test } from "tap";
import { importMover } from "../../src/import/mover.ts";
import { makeRoles, serverOf, sessionOf, specFor, startOldServer } from "./shop.ts";
import { ownServer, startLeader, Workbench, type WorkbenchOptions } from "./workbench.ts";

export type ImportOptions = Pick<WorkbenchOptions, "beforeStep" | "limits"> & {
  /** For CREATE DATABASE on the old server. */
  readonly creation?: string;
  readonly wish?: Partial<ImportSpec>;
};

/** Only the slow size of a test has time for it. */
export function longTest(name: string, work: (t: Test) => Promise<void>): void {
  if (process.env["QUORATE_ALL_IMPORTS"] !== undefined) {
    void test(name, work);
  }
}

export const rowsOf = async (client: pg.Client, relation = "t"): Promise<string[]> =>
  (await client.query(`select t::text from ${relation} t order by 1`)).rows.map((row) => row.t);

export async function startImports(suite: Test, oldSettings: Record<string, string> = {}) {
  const [old, leader] = await Promise.all([startOldServer(oldSettings), startLeader(suite)]);
  suite.teardown(() => old.stop());
  await makeRoles(old);

  /** The role shopkeeper runs `schema`. The sessions are the superuser's. */
  async function begin(t: Test, name: string, schema: string, options: ImportOptions = {}) {
    const { creation = "", wish, ...more } = options;
    await old.sql(`create database ${name} owner shopkeeper ${creation}`);
    const there = await sessionOf(await serverOf(old, name).address());
    await there.query(`set client_encoding = 'UTF8'; set role shopkeeper; ${schema}; reset role`);
    const bench = await Workbench.open(t, leader, {
      ...more,
      moverOf: ({ id, wish }, logger) =>
        importMover(wish, { id, own: (each) => ownServer(leader, each), binDir: old.build.bin, logger }),
    });
    await bench.start(name, "import", { ...specFor(old, name), ...wish });
    const sessions = [there];
    t.after(async () => {
      await Promise.all(sessions.map((session) => session.end()));
      const { state, serving } = await bench.show(name);
      if (state !== "complete" && state !== "cancelled") {
        await bench.order(name, serving === "old" ? "cancel" : "complete");
      }
    });
    const ids = await bench.client.query("select id from quorate.workflow_records where name = $1", [name]);
    return {
      there,
      bench,
      own: `quorate_import_${ids.rows[0].id}`,
      order: (kind: "switch" | "reverse" | "compare") => bench.order(name, kind, { mostPauseMs: 60_000 }),
      /** Until it is compared, or has a problem. */
      settled: () => bench.until(name, "to settle", (seen) => (seen["compared"] ?? seen["problem"]) !== null),
      async sessionHere(): Promise<pg.Client> {
        const here = await sessionOf(await ownServer(leader, name).address());
        sessions.push(here);
        return here;
      },
    };
  }

  /** It follows, and is compared. */
  async function importing(t: Test, name: string, schema: string, options: ImportOptions = {}) {
    const begun = await begin(t, name, schema, options);
    const { compared, problem } = await begun.settled();
    if (compared === null) {
      throw new Error(problem);
    }
    return { ...begun, compared, here: await begun.sessionHere() };
  }

  return { old, leader, begin, importing };
}
