// needs: postgres
/** What an import's mover tells gateways, and how it holds them. A plain session plays the gateway's watch. */
import { codeOf, createLogger, poll } from "@quorate/common";
import { startWithWorkflows } from "@quorate/lab/servers/plain.ts";
import { importLocks, importSettingSql, isClosedSql, watchName } from "@quorate/proto/tables/import-route.ts";
import tap, { type Test, test } from "tap";
import { importMover } from "../src/import/mover.ts";
import type { Turn } from "../src/mover.ts";
import { unpaced } from "../src/pace.ts";
import {
  importerPassword,
  makeRoles,
  makeShop,
  serverOf,
  sessionOf,
  specFor,
  startOldServer,
} from "./lib/shop.ts";

const [old, ours] = await Promise.all([startOldServer(), startWithWorkflows()]);
tap.teardown(() => Promise.all([old.stop(), ours.stop()]));
await makeRoles(old);
await old.sql("grant pg_signal_backend to importer; create role reader login password 'reader'");

async function begin(t: Test, database: string, id: string) {
  await makeShop(old, database);
  const ended = new AbortController();
  t.teardown(() => ended.abort());
  const logger = createLogger({ name: "test", level: "silent" });
  const own = (name: string) => serverOf(ours, name);
  const locks = importLocks(`'${database}'`);
  return {
    mover: importMover(specFor(old, database), { id, own, binDir: ours.build.bin, logger }),
    turn: (number: number, signal = ended.signal): Turn => ({
      number,
      signal,
      doing: () => undefined,
      pacing: unpaced,
    }),
    locks,
    setting: (name: "serves" | "oldServer") => ours.sql(`select ${importSettingSql(name, `'${database}'`)}`),
    isHeld: async () =>
      (await ours.sql(`select quorate.try_workflow_lock_shared(${locks.hold}, false)`)) === "f",
  };
}

const until = (what: string, holds: () => Promise<boolean>) => poll(holds, { what, timeoutMs: 5_000 });

test("the route changes with the decision, and the hold lasts until a side is open", async (t) => {
  const { mover, turn, locks, setting, isHeld } = await begin(t, "shop", "00000000000a");
  await mover.prepare(turn(1));
  await mover.finishCopy(turn(1), async () => undefined);
  const oldServer = await setting("oldServer");
  const moodOf = async (server: typeof old) =>
    Number(await server.sql("select 'sales.mood'::regtype::oid", "shop"));
  t.match(JSON.parse(oldServer), { host: "127.0.0.1", port: old.port, database: "shop" });
  t.equal(new Map(JSON.parse(oldServer).types).get(await moodOf(old)), await moodOf(ours));
  t.notOk(oldServer.includes(importerPassword));
  await mover.ready("new", {}, turn(1));

  const reader = await sessionOf({
    host: "127.0.0.1",
    port: old.port,
    user: "reader",
    password: "reader",
    database: "shop",
  });
  const watch = await sessionOf(await serverOf(ours, "postgres").address());
  t.teardown(() => Promise.all([reader.end(), watch.end()]));
  await reader.query("begin");
  const { pid } = (await reader.query("select pg_backend_pid() as pid")).rows[0];
  await watch.query(
    `set application_name = '${watchName([pid])}'; select quorate.try_workflow_lock_shared(${locks.use}, true)`,
  );
  await t.rejects(
    mover.fence("old", {}, turn(1, AbortSignal.timeout(1_000))),
    new RegExp(`pid ${pid} .reader`),
  );
  await until("a failed hold to end", async () => !(await isHeld()));

  const over = new AbortController();
  const fence = mover.fence("old", { cancelAfterMs: 0 }, turn(2, over.signal));
  await until("the reader to be cancelled", () =>
    reader.query("select").then(
      () => false,
      () => true,
    ),
  );
  await watch.query("select pg_advisory_unlock_all()");
  t.equal(await setting("serves"), "old");
  await (await fence).decide();
  over.abort();
  t.same([await setting("serves"), await isHeld()], ["new", true]);
  const isClosed = () => ours.sql(`select ${isClosedSql("'shop'")}`);
  t.equal(await isClosed(), "t", "gateways would wait without the lock, too");
  await mover.open((await mover.settle(turn(3))).side, turn(3));
  t.equal(await isClosed(), "");
  await watch.query("begin; alter database shop set work_mem = '5MB'");
  await t.resolves(mover.open("new", turn(3)), "locked settings stop no turn");
  await watch.query("rollback");
  await until("the hold to end", async () => !(await isHeld()));

  t.equal(await mover.fence("old", {}, turn(2)).catch(codeOf), "turn_over");
  t.notOk(await isHeld(), "a late turn holds nobody");
  await mover.cleanUp("new", false, turn(4));
  t.same([await setting("serves"), await setting("oldServer")], ["", ""]);
});

test("a database that was there before: its sessions end, and a cancellation keeps gateways off the copy", async (t) => {
  const { mover, turn, setting } = await begin(t, "kept", "00000000000b");
  await ours.sql("create database kept");
  const early = await sessionOf(await serverOf(ours, "kept").address());
  t.teardown(() => early.end());
  await mover.prepare(turn(1));
  await until("the earlier session to end", () =>
    early.query("select").then(
      () => false,
      () => true,
    ),
  );
  const notes = await mover.cleanUp("old", false, turn(2));
  t.equal(await setting("serves"), "old");
  await ours.sql(/To end that: (.*)/.exec(notes.join("\n"))?.[1] ?? "no such note");
  t.equal(await setting("serves"), "");
});
