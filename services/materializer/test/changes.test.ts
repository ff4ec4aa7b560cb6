// needs: postgres
/** What src/stream/changes.ts assumes about the confirmations of pg-logical-replication. If a control fails, the package has changed. */
import { poll } from "@quorate/common";
import { LogicalReplicationService, PgoutputPlugin } from "pg-logical-replication";
import { test } from "tap";
import { connect, scoped } from "../src/server.ts";
import { Changes } from "../src/stream/changes.ts";
import { formatLsn, type Lsn, parseLsn } from "../src/stream/lsn.ts";
import { createSlot, freeSlot, mark, slotStart } from "../src/stream/slots.ts";
import { ownServer, startLeader } from "./lib/workbench.ts";

const patiently = { timeoutMs: 60_000 };

test("what a source is told", async (t) => {
  const leader = await startLeader(t, ["wal_sender_timeout = 3s"]);
  const over = new AbortController();
  const { signal } = over;
  t.teardown(() => over.abort());
  const plan = { source: ownServer(leader, "postgres"), publication: "p" };
  const [a, b] = [await connect(plan.source, signal), await connect(plan.source, signal)];
  await a.query("create table public.t (n int primary key); create publication p for table public.t");
  const slots = ["ours", "told", "automatic"];
  for (const slot of slots) {
    await createSlot(a, slot);
  }
  const confirmed = async (slot: string) => (await slotStart(a, slot)) as Lsn;
  const start = await mark(a);
  // The second commit record follows the first one directly.
  await a.query("begin; insert into public.t values (1)");
  await b.query("begin; insert into public.t values (2)");
  await a.query("commit");
  await b.query("commit");

  /** Each row, and where its transaction ends. */
  async function read(changes: Changes): Promise<Map<unknown, Lsn>> {
    const ends = new Map<unknown, Lsn>();
    const end = await mark(a);
    for (let row: unknown; ;) {
      for (const news of await changes.next()) {
        if (news.kind === "begin" && news.lsn >= end) {
          return ends;
        }
        row = news.kind === "insert" ? news.row[0] : row;
        if (news.kind === "commit" && row !== undefined) {
          ends.set(row, news.lsn);
        }
      }
    }
  }
  const rowsFrom = async (slot: string, lsn: Lsn): Promise<unknown[]> => {
    await freeSlot(a, slot, signal);
    return scoped(signal, async (signal) => [...(await read(new Changes(plan, slot, lsn, signal))).keys()]);
  };
  const subscribe = async (
    slot: string,
    options: ConstructorParameters<typeof LogicalReplicationService>[1],
  ) => {
    const service = new LogicalReplicationService(await plan.source.address(), options).on(
      "error",
      () => undefined,
    );
    const started = new Promise((resolve) => service.once("start", resolve));
    service
      .subscribe(new PgoutputPlugin({ protoVersion: 1, publicationNames: ["p"] }), slot)
      .catch(() => undefined);
    t.teardown(() => service.destroy());
    await started;
    return service;
  };

  const first = await scoped(signal, async (signal) => {
    const changes = new Changes(plan, "ours", start, signal);
    const ends = await read(changes);
    const sql = `select flush_lsn from pg_stat_replication where reply_time > backend_start + interval '4 s'`;
    const row = await poll(async () => (await a.query(sql)).rows[0], { what: "a late report", ...patiently });
    t.equal(
      parseLsn(row.flush_lsn),
      start,
      "what has only arrived isn't confirmed, and the source doesn't hang up",
    );
    const lsn = ends.get("1") as Lsn;
    changes.confirm(lsn);
    await poll(async () => (await confirmed("ours")) > start, { what: "the confirmation", ...patiently });
    t.equal(await confirmed("ours"), lsn, "exactly what was applied is confirmed");
    return lsn;
  });
  t.same(await rowsFrom("ours", first), ["2"], "so the next transaction comes after a restart");

  await subscribe("automatic", { acknowledge: { auto: false, timeoutSeconds: 1 } });
  await poll(async () => (await confirmed("automatic")) > first, {
    what: "the package's timer",
    ...patiently,
  });
  t.same(
    await rowsFrom("automatic", start),
    [],
    "control: with its timer, the package confirms what nobody has applied",
  );

  const service = await subscribe("told", { acknowledge: { auto: false, timeoutSeconds: 0 } });
  await service.acknowledge(formatLsn(first + 1n));
  await poll(async () => (await confirmed("told")) > start, { what: "the confirmation", ...patiently });
  t.equal(
    await confirmed("told"),
    first + 1n,
    "control: the package confirms what it is told, here one byte too many",
  );
  t.same(await rowsFrom("told", first), [], "control: which loses the next transaction");
});
