// needs: postgres
/**
 * Two databases become three and two again under random writes, while the runner is killed at random moments. At each
 * switch both sides must have the same rows, by a comparison that shares no code with the Materializer's.
 */
import { poll, sleep } from "@quorate/common";
import { Random } from "@quorate/lab/random.ts";
import type { Side } from "@quorate/sharding/workflow.ts";
import type pg from "pg";
import { test } from "tap";
import { randomRows, randomSchema, randomStatement, randomTables } from "./lib/random-writes.ts";
import { placeOf, tablesMover } from "./lib/tables-mover.ts";
import { ownServer, startLeader, Workbench } from "./lib/workbench.ts";

const seed = Number(process.env["QUORATE_SEED"] ?? 1);
const switches = Number(process.env["QUORATE_SWITCHES"] ?? 3);
const keys = 600;
const copiedBytesPerWrite = 3_000;
const databases = { old: ["a0", "a1"], new: ["b0", "b1", "b2"] } as const;

async function rowsOf(clients: readonly pg.Client[]): Promise<string[]> {
  const sql = randomTables.map((name) => `select '${name}', k, t::text from "${name}" t`).join(" union all ");
  const all = await Promise.all(clients.map((client) => client.query({ text: sql, rowMode: "array" })));
  return all
    .flatMap(({ rows }, at) =>
      rows.map((row) => `${row}${placeOf(row[1], clients.length) === at ? "" : " misplaced"}`),
    )
    .sort();
}

test(`streams under random writes and deaths, seed ${seed}`, async (t) => {
  const random = new Random(seed);
  const leader = await startLeader(t);
  const clients: Record<Side, pg.Client[]> = { old: [], new: [] };
  for (const side of ["old", "new"] as const) {
    for (const [at, name] of databases[side].entries()) {
      await leader.sql(`create database ${name}`);
      const client = await leader.connect("", name);
      await client.query(randomSchema + (side === "old" ? randomRows(keys, `k % 2 = ${at}`) : ""));
      clients[side].push(client);
    }
  }

  let serving: Side | undefined = "old";
  let writing: Promise<unknown> = Promise.resolve();
  let written = 0;
  const write = (side: Side): Promise<unknown> => {
    const places = clients[side].length;
    const place = random.below(places);
    // Few keys, so that rows change several times in a group.
    const key = (): number => random.below(random.chance(0.5) ? 5 : keys / places) * places + place;
    const statements = Array.from({ length: random.whole(1, 8) }, () =>
      randomStatement(random, key(), key()),
    );
    return (clients[side][place] as pg.Client).query(`begin; ${statements.join(";")}; commit`);
  };
  const over = new AbortController();
  t.teardown(() => over.abort());
  // The writes keep pace with the copy. On a slow machine the tables would otherwise grow as fast as they are copied.
  let allowedWrites = 20;
  const load = (async () => {
    for (; !over.signal.aborted; await sleep(2)) {
      if (serving !== undefined && written < allowedWrites) {
        writing = write(serving);
        await writing;
        written++;
      }
    }
  })();

  const serversOf = (side: Side) => databases[side].map((name) => ownServer(leader, name));
  const mover = tablesMover({
    sides: { old: serversOf("old"), new: serversOf("new") },
    tables: randomTables,
    hold: async () => {
      serving = undefined;
      await writing;
    },
    open: (side) => {
      serving = side;
    },
  });
  let deaths = 0;
  let mayDie = true;
  const die = (before: number): void => {
    if (mayDie && deaths === before) {
      deaths++;
      bench.restart();
    }
  };
  // A death waits for this, because the next runner would let writes in between the readings of the two sides.
  let comparing: Promise<unknown> = Promise.resolve();
  const problems = new Set<string>();
  const bench: Workbench = await Workbench.open(t, leader, {
    moverOf: () => mover,
    limits: { chunkBytes: 30_000, snapshotMs: 150, sessions: 2 },
    async beforeStep({ kind }) {
      if (kind === "decide") {
        const reading = Promise.all([rowsOf(clients.new), rowsOf(clients.old)]);
        comparing = reading.catch(() => undefined);
        const [newRows, oldRows] = await reading;
        t.same(newRows, oldRows, "the sides are equal at the switch");
      }
      if (mayDie && random.chance(kind === "copy" && deaths < 6 ? 1 : 0.12)) {
        const of = deaths;
        setTimeout(() => void comparing.then(() => die(of)), random.below(kind === "copy" ? 1500 : 30));
      }
    },
  });
  const until = (what: string, holds: (seen: pg.QueryResultRow) => boolean) =>
    bench.until("w", what, (seen) => {
      problems.add(seen["problem"]);
      allowedWrites = Math.max(allowedWrites, 20 + Number(seen["copied_bytes"]) / copiedBytesPerWrite);
      return holds(seen);
    });

  await bench.start("w", "tables", {});
  t.match(await until("to follow", ({ compared }) => compared !== null), {
    compared: "equal",
    state: "following",
  });
  allowedWrites = Number.POSITIVE_INFINITY;
  for (let round = 0; round < switches; round++) {
    const wanted = written + 200;
    await Promise.race([load, poll(() => written > wanted, { what: "writes", timeoutMs: 120_000 })]);
    const seen = await bench.order("w", round % 2 === 0 ? "switch" : "reverse", { mostPauseMs: 60_000 });
    t.equal(seen["serving"], round % 2 === 0 ? "new" : "old");
  }
  t.match(await bench.order("w", "compare"), { comparison: { tables: randomTables.length } });
  mayDie = false;
  await bench.order("w", switches % 2 === 1 ? "complete" : "cancel");
  over.abort();
  await load;
  t.same([...problems], [null], "no turn has failed");
  t.ok(deaths > 0, `${deaths} deaths, ${written} transactions`);
  t.equal(await leader.value("select count(*) from pg_replication_slots"), "0");
});
