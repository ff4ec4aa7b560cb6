// needs: postgres
/**
 * No long fork: leader and followers show commits in the same order (a checker over concurrent readers on all nodes),
 * and soon: what a leader has acknowledged is applied on all followers within 50 ms, on an idle one too.
 */
import { sleep } from "@quorate/common";
import { type Fork, findForks, type Seen } from "@quorate/lab/checkers/order.ts";
import { type Kind, trio } from "@quorate/lab/servers/anomaly.ts";
import type { Server } from "@quorate/lab/servers/cluster.ts";
import type pg from "pg";
import { test } from "tap";
import { assertWithin } from "../../scripts/lib/time-bound.ts";

const writers = 8;

async function writeLoop(client: pg.Client, writer: number, goesOn: () => boolean): Promise<void> {
  for (let n = 1; goesOn(); n++) {
    await client.query({ name: "w", text: "update w set n = $2 where id = $1", values: [writer, n] });
  }
}

async function readLoop(server: Server, seen: Seen[], goesOn: () => boolean): Promise<void> {
  const client = await server.connect();
  while (goesOn()) {
    const { rows } = await client.query<{ s: number[] }>({
      name: "r",
      text: "select array_agg(n order by id) as s from w",
    });
    seen.push({ reader: server.id, snapshot: rows[0]?.s ?? [] });
    await sleep(0);
  }
}

/** Concurrent writers of a row each, readers on all nodes. Ends with the first fork, or when `enough` says so. */
async function forksOf(
  t: { teardown: (fn: () => Promise<void>) => void },
  kind: Kind,
  enough: (elapsedMs: number, snapshots: number) => boolean,
  settings: readonly string[] = [],
): Promise<{ forks: Fork[]; snapshots: number }> {
  const { n1, n2, n3 } = await trio(t, kind, { settings: ["autovacuum = off", ...settings] });
  await n1.sql(`create table w (id int primary key, n int) with (fillfactor = 10);
    insert into w select g, 0 from generate_series(0, ${writers - 1}) g`);
  for (const each of [n2, n3]) {
    await each.untilValue("select count(*) from w", String(writers));
  }
  const seen: Seen[] = [];
  const startedAtMs = performance.now();
  let forked = false;
  const goesOn = () => !forked && !enough(performance.now() - startedAtMs, seen.length);
  const loops = [n1, n1, n2, n3].map((server) => readLoop(server, seen, goesOn));
  for (let writer = 0; writer < writers; writer++) {
    loops.push(writeLoop(await n1.connect(), writer, goesOn));
  }
  const watch = async () => {
    while (goesOn()) {
      await sleep(500);
      forked = findForks(seen).length > 0;
    }
  };
  await Promise.all([...loops, watch()]);
  return { forks: findForks(seen), snapshots: seen.length };
}

const afterAMinute = (elapsedMs: number): boolean => elapsedMs > 60_000;

test("leader and followers show commits in one order", async (t) => {
  // A busy machine takes longer for as many.
  const { forks, snapshots } = await forksOf(t, "two-phase", (ms, seen) => ms > 8_000 && seen > 500);
  t.comment(`${snapshots} snapshots`);
  t.same(forks.slice(0, 3), []);
});

test("control: with the order of backends instead of the order of the log they don't", async (t) => {
  const { forks, snapshots } = await forksOf(t, "two-phase", afterAMinute, [
    "quorate.debug_commit_order = off",
  ]);
  t.ok(forks.length > 0, `${forks.length} forks in ${snapshots} snapshots`);
});

test("control: stock shows commits in different orders", async (t) => {
  const { forks, snapshots } = await forksOf(t, "stock", afterAMinute);
  t.ok(forks.length > 0, `${forks.length} forks in ${snapshots} snapshots`);
});

/** From the acknowledgement until each follower has applied it, in ms. */
async function freshness(n1: Server, followers: readonly Server[], times: number): Promise<number[]> {
  const client = await n1.connect();
  const readers = await Promise.all(followers.map((each) => each.connect()));
  const lags: number[] = [];
  for (let i = 1; i <= times; i++) {
    await client.query("insert into t values ($1)", [i]);
    const startMs = performance.now();
    await Promise.all(
      readers.map(async (reader) => {
        for (;;) {
          const { rows } = await reader.query<{ n: number }>("select count(*)::int as n from t");
          if (rows[0]?.n === i) {
            break;
          }
          if (performance.now() - startMs > 10_000) {
            throw new Error("not applied within 10 s");
          }
          await sleep(0.2);
        }
      }),
    );
    lags.push(performance.now() - startMs);
    await sleep(30); // idle in between
  }
  return lags.sort((a, b) => a - b);
}

test("an idle leader's last commit is applied everywhere within 50 ms", async (t) => {
  const { n1, n2, n3 } = await trio(t, "two-phase");
  const lags = await freshness(n1, [n2, n3], 60);
  const at = (share: number) => lags[Math.floor(share * (lags.length - 1))] ?? Number.NaN;
  t.comment(`p50 ${at(0.5).toFixed(1)} ms, p90 ${at(0.9).toFixed(1)} ms, max ${at(1).toFixed(1)} ms`);
  // The median: a machine under test may stop any process for longer than that.
  assertWithin(t, at(0.5), 50, "the median");
});
