// needs: postgres
/** A follower whose replay is behind reads its log while it streams, so that a fence has little left to read. */
import { closeSync, openSync, readFileSync, writeSync } from "node:fs";
import path from "node:path";
import { poll } from "@quorate/common";
import { expectOk, type Server } from "@quorate/lab/servers/cluster.ts";
import { majority, threeNodes } from "@quorate/lab/servers/three-nodes.ts";
import { type Test, test } from "tap";

const megabyte = 1024 * 1024;
const settings = ["autovacuum = off", "max_wal_size = 4GB", "wal_keep_size = 1GB"];
const messages = (count: number, bytes: number): string =>
  `select count(pg_logical_emit_message(true, 'filler', repeat('x', ${bytes}))) from generate_series(1, ${count})`;

function bytesRead(server: Server): number {
  const io = readFileSync(`/proc/${server.child(/quorate control/)}/io`, "utf8");
  return Number(/^rchar: (\d+)/m.exec(io)?.[1]);
}

async function pause(server: Server): Promise<void> {
  await server.sql("select pg_wal_replay_pause()");
  await server.untilValue("select pg_get_wal_replay_pause_state()", "paused");
}

/** n3 replays nothing of what `write` does, and has read ahead as far as it will. n1 is dead. */
async function behind(t: Test, write: (leader: Server) => Promise<void>) {
  const cluster = await threeNodes(t, majority, settings);
  const [n1, n2, n3] = ["n1", "n2", "n3"].map((id) => cluster.node(id)) as [Server, Server, Server];
  await pause(n3);
  const before = bytesRead(n3);
  await write(n1);
  await n1.sql("insert into t values (1)");
  const end = await n1.value("select pg_current_wal_flush_lsn()");
  for (const each of [n2, n3]) {
    await each.untilValue(`select pg_last_wal_receive_lsn() >= '${end}'`, "t");
  }
  await n1.kill9();
  // Each answer is a turn of the worker's loop, in which it reads a portion if it has any.
  const rests = async (): Promise<boolean> => {
    const read = bytesRead(n3);
    await n3.status();
    await n3.status();
    return read - before > 40 * megabyte && bytesRead(n3) - read < 4_096;
  };
  await poll(rests, { what: "n3 to have read ahead", timeoutMs: 60_000 });
  return { cluster, n3 };
}

test("a fence reads little, and reports what a whole scan reports", async (t) => {
  const { n3 } = await behind(t, async (n1) => {
    await n1.sql(messages(200, 100_000));
    expectOk(await n1.ask({ cmd: "ruleset", term: 2, version: 3, rule: majority, text: "{}" }));
    await n1.sql(messages(100, 100_000));
    await n1.sql("select pg_switch_wal()");
    await n1.sql(messages(300, 100_000));
    await n1.sql(messages(1, 7_000_000)); // it ends too near the end to be read ahead
  });
  const before = bytesRead(n3);
  const report = expectOk(await n3.ask({ cmd: "fence", term: 3 }));
  t.ok(bytesRead(n3) - before < 16 * megabyte, `it has read ${bytesRead(n3) - before} of 67,000,000 bytes`);
  t.match(report.status, { upMs: /^[1-9]/ }, "by this a coordinator knows that it is consistent");
  t.match(report.tailRulesets, [{ version: 3 }]);
  await n3.kill9();
  await n3.start();
  t.same(expectOk(await n3.ask({ cmd: "fence", term: 3 })).position, report.position, "as a whole scan");
});

for (const damaged of [false, true]) {
  test(`a paused candidate whose log was ${damaged ? "damaged" : "left alone"} after it was read`, async (t) => {
    let file = "";
    const { cluster, n3 } = await behind(t, async (n1) => {
      await n1.sql(messages(250, 100_000));
      file = (await n1.value("select pg_walfile_name(pg_current_wal_lsn())")) ?? "";
      await n1.sql(messages(300, 100_000));
    });
    if (!damaged) {
      await cluster.lead("n3", 3, majority, ["n2"]);
      t.equal(await n3.value("select count(*) from t"), "1");
      return;
    }
    const segment = openSync(path.join(n3.data, "pg_wal", file), "r+");
    writeSync(segment, "damage", megabyte + 1_000);
    closeSync(segment);
    const { position } = expectOk(await n3.ask({ cmd: "fence", term: 3 }));
    const elect = { cmd: "elect", term: 3, rule: majority, ruleset: { version: 3, text: "{}" } };
    t.match(await n3.ask(elect), { ok: false, message: /no longer reaches the position that was reported/ });
    t.notSame(expectOk(await n3.ask({ cmd: "fence", term: 4 })).position, position, "then it reports less");
    await cluster.lead("n2", 4, majority, ["n3"]);
    t.equal(await cluster.node("n2").value("select count(*) from t"), "1", "the other one leads with all");
  });
}

test("a scan between a fetch and the election doesn't hide the damage", async (t) => {
  let place = "";
  const { cluster, n3 } = await behind(t, async (n1) => {
    await n1.sql(messages(10, 100_000));
    const where = "select file_name || ' ' || file_offset from pg_walfile_name_offset(pg_current_wal_lsn())";
    place = (await n1.value(where)) ?? "";
    await n1.sql(messages(540, 100_000));
  });
  const { position } = expectOk(await n3.ask({ cmd: "fence", term: 3 }));
  const [file = "", offset] = place.split(" ");
  const segment = openSync(path.join(n3.data, "pg_wal", file), "r+");
  writeSync(segment, "damage", Number(offset) + 1_000);
  closeSync(segment);
  // It makes the node forget its scan. The next one is short, and ends before the election is first looked at.
  const conninfo = cluster.node("n1").conninfoFor("n3");
  const target = { ...position, lsn: "1/0" };
  t.match(await n3.ask({ cmd: "fetch", term: 3, from: "n1", conninfo, target, timeoutMs: 1 }), { ok: false });
  const elect = { cmd: "elect", term: 3, rule: majority, ruleset: { version: 3, text: "{}" } };
  t.match(await n3.ask(elect), { ok: false, message: /no longer reaches the position that was reported/ });
});

test("a node whose replay waits for a higher setting refuses to lead, and names it", async (t) => {
  const cluster = await threeNodes(t, majority, settings);
  const [n1, n2, n3] = ["n1", "n2", "n3"].map((id) => cluster.node(id)) as [Server, Server, Server];
  await n1.kill9();
  await n3.kill9();
  await n3.configure("max_locks_per_transaction = 300");
  await n3.start();
  await cluster.lead("n3", 3, majority, ["n2"]);
  await n2.untilValue("select pg_get_wal_replay_pause_state()", "paused");
  const elect = { cmd: "elect", term: 4, rule: majority, ruleset: { version: 4, text: "{}" } };
  t.match(await n2.ask(elect), { code: "not_consistent", message: /max_locks_per_transaction = 300/ });
});
