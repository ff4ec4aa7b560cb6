// needs: postgres
/** A snapshot as of a stamp shows exactly the distributed transactions up to it, or it is late (S4). */
import { hash } from "node:crypto";
import { poll } from "@quorate/common";
import type { Server } from "@quorate/lab/servers/cluster.ts";
import { untilApplied } from "@quorate/lab/servers/dropped-tail.ts";
import { freezeReceiver, majority, threeNodes } from "@quorate/lab/servers/three-nodes.ts";
import { test } from "tap";
import { keyOn, startShards } from "../lib/shards.ts";
import { Branch, put, putInParts } from "../lib/stamps.ts";

test("snapshots as of a stamp", async (t) => {
  const { server, everywhere } = await startShards(t);
  await everywhere(`create table t (v text) with (autovacuum_enabled = off);
    create table parts (k int); select quorate.shard_table('parts', 'k');
    create table slow (n int);
    create function wait() returns trigger language plpgsql as 'begin perform pg_advisory_xact_lock(7); return null; end';
    create constraint trigger wait after insert on slow initially deferred for each row execute function wait()`);
  const open = () => Branch.open(server);
  const [reader, writer, other, third] = [await open(), await open(), await open(), await open()];
  const soon = async () => (await writer.clock()) + 100n;
  const commit = (name: string, suffix: string) => writer.run(`commit prepared 'quorate:${name}${suffix}'`);
  t.afterEach(async () => {
    await Promise.all([reader, other, third].map((each) => each.run("rollback; reset all")));
    await writer.run("delete from t");
  });

  await t.test("a prepared transaction is waited for, and its stamp decides", async (t) => {
    for (const [end, offset, seen] of [
      ["at", 0n, "a"],
      ["at", 1n, ""],
      ["by", 0n, "a"],
      ["by", 1n, "late"],
      ["without a stamp", 0n, "late"],
      ["rollback", 0n, ""],
    ] as const) {
      await writer.run("delete from t");
      await writer.prepare("a", put("a"));
      const stamp = await soon();
      const isOpen = await reader.openDuring(stamp, async () => {
        await other.run(put("committed meanwhile"));
        await (end === "rollback"
          ? writer.run("rollback prepared 'quorate:a'")
          : commit("a", end.length === 2 ? `:${end}:${stamp + offset}` : ""));
      });
      t.equal(isOpen ? await reader.sees() : "late", seen, `${end} T + ${offset}`);
    }
  });

  await t.test("whatever draws after a reader is above its stamp, and isn't waited for", async (t) => {
    const stamp = await soon();
    await other.openAt(stamp);
    t.equal(await writer.prepare("a", put("a")), stamp + 1n);
    t.equal((await reader.openAt(stamp)) ? await reader.sees() : "", "", "on a slow machine it is late");
    t.equal(await writer.decide(stamp + 50n, put("b")), stamp + 51n, "a stamp is above the bounds");
    t.equal(await writer.decide(0n, put("c")), stamp + 52n, "and above the clock");
    await commit("a", `:at:${stamp + 90n}`);
    t.equal((await writer.tell("select quorate.confirm()")).clock, stamp + 90n, "a stamp raises the clock");
  });

  await t.test("a commit tells its stamp in the packet of its answer", async (t) => {
    let packets = 0;
    const count = () => packets++;
    writer.client.connection.stream.on("data", count);
    const stamp = await writer.decide(await writer.prepare("a", put("a")), put("b"));
    writer.client.connection.stream.off("data", count);
    t.equal(packets, 2);
    await commit("a", `:at:${stamp}`);
  });

  await t.test("a reader whose clock is behind doesn't pass a part that a gateway has left", async (t) => {
    const stamp = await soon();
    await other.openAt(stamp);
    await writer.prepare("a", put("a"));
    const isLate = async () => !(await reader.openAt(stamp));
    await t.resolves(poll(isLate, { what: "a late reader", timeoutMs: 30_000 }));
    const warnings: unknown[] = [];
    writer.client.on("notice", ({ severity, message }) => severity === "WARNING" && warnings.push(message));
    await commit("a", "");
    await writer.prepare("b", put("b"));
    await commit("b", `:by:${await soon()}`);
    t.match(warnings, { length: 1, 0: /has no stamp/ }, "a commit by hand warns, unless it has a stamp");
  });

  await t.test("a reader is late after a higher stamp, and its transaction goes on", async (t) => {
    const stamp = await writer.decide(await soon(), put("a"));
    t.equal(await reader.openAt(stamp - 1n), false);
    await writer.prepare("b", put("b"));
    await commit("b", `:at:${stamp + 5n}`);
    t.same(await reader.tell(`set local quorate.stamp = 'open ${stamp}'`), { late: true, clock: stamp + 5n });
    t.has(await reader.tell(`set local quorate.stamp = 'open ${stamp + 5n}'`), { late: false });
    t.equal(await reader.sees(), "a b");
    await writer.run(put("c"));
    t.equal((await reader.openAt(stamp + 5n)) && (await reader.sees()), "a b c", "others have no stamp");
  });

  await t.test("a stamp or a bound is drawn after deferred triggers", async (t) => {
    for (const decides of [true, false]) {
      await other.run("select pg_advisory_lock(7)");
      const work = "insert into slow values (1)";
      const drawn = decides ? writer.decide(0n, work) : writer.prepare("a", work);
      await writer.untilWaiting("advisory");
      const stamp = (await other.clock()) + 100n;
      t.ok(await reader.openAt(stamp));
      await other.run("select pg_advisory_unlock(7)");
      t.equal(await drawn, stamp + 1n);
    }
    await writer.run("rollback prepared 'quorate:a'");
  });

  for (const [what, parts, older] of [
    ["without subtransactions", 0, false],
    ["with subtransactions", 5, false],
    ["with subtransactions below xmax", 5, true],
    ["with more subtransactions than a server lists", 100, false],
    ["with so many below xmax", 100, true],
    ["with more subtransactions than a snapshot has room for", 12_000, false],
  ] as const) {
    await t.test(`only the awaited transaction is added, ${what}`, async (t) => {
      const write = (value: string) => `${put(value)}; ${putInParts(value, parts)}`;
      await other.run(`begin; ${write("open")}`);
      await third.run(`begin; ${write("early")}`);
      await writer.prepare("a", `${put("a")}; ${putInParts("a", Math.min(parts, 100))}`);
      await (older && writer.run("select pg_current_xact_id()"));
      const stamp = await soon();
      t.ok(await reader.openDuring(stamp, () => third.run("commit").then(() => commit("a", `:at:${stamp}`))));
      const count = String(Math.min(parts, 100) + 1);
      t.same(await reader.run("select v, count(*) from t group by v"), [["a", count]]);
      await reader.run("set local debug_parallel_query = on");
      t.match((await reader.run("explain analyze select count(*) from t")).join(), /Workers Launched: 1/);
      t.equal(await reader.value("select count(*) from t"), count, "also for a parallel worker");
      await other.run("commit");
      t.equal(await reader.sees(), "a");
      t.equal(await writer.sees(), "a early open", "the reader has marked no row as aborted");
    });
  }

  await t.test("VACUUM keeps what a transaction above the stamp deletes during the wait", async (t) => {
    await writer.run(put("old"));
    await writer.prepare("a", "delete from t");
    await writer.prepare("b", put("b"));
    const stamp = await soon();
    await reader.openDuring(stamp, async () => {
      await commit("a", `:at:${stamp + 1n}`);
      await writer.run("vacuum t");
      await commit("b", `:at:${stamp}`);
      await writer.run("vacuum t");
    });
    t.equal(await reader.sees(), "b old");
    t.equal(await writer.sees(), "b", "control");
  });

  await t.test("the wait is seen and has an end; local and other databases don't wait", async (t) => {
    await writer.prepare("a", put("a"));
    const stamp = await soon();
    await other.run("set lock_timeout = '20ms'");
    await t.rejects(other.openAt(stamp), { code: "55P03", message: /in doubt on shard "s1"/ });
    await third.run("set quorate.snapshot = local");
    t.ok(await third.openAt(stamp));
    const neighbour = await Branch.open(server, "", "s2");
    t.ok(await neighbour.openAt(stamp));
    await neighbour.run("rollback");
    await reader.openDuring(stamp, async () => {
      t.same(await writer.run("select holder_pid from quorate.waits()"), [["0"]]);
      await writer.run("rollback prepared 'quorate:a'");
    });
  });

  await t.test("what has failed isn't in flight, and leaves the others there", async (t) => {
    await t.rejects(writer.prepare("a", "create temp table x ()"), { code: "0A000" });
    await writer.prepare("a", put("a"));
    await t.rejects(writer.prepare("a", put("twin")), { code: "42710" });
    await writer.run("begin; savepoint s");
    await t.rejects(commit("a", ""), { code: "25001" });
    await writer.run("rollback to s; commit");
    const stamp = await soon();
    t.ok(await reader.openDuring(stamp, () => commit("a", `:at:${stamp}`)));
    t.equal(await reader.sees(), "a");
  });

  await t.test("COPY takes the snapshot that is held for it, once", async (t) => {
    const copied = async () => (await reader.client.query("copy t to '/dev/null'")).rowCount;
    const hold = async (verb: string) => {
      await reader.tell(`set local quorate.stamp = '${verb} ${await soon()}'`);
      await writer.run(put("a"));
    };
    await reader.run("begin");
    await hold("copy");
    t.same([await copied(), await copied()], [0, 1]);
    await hold("hold");
    t.equal(await copied(), 2, "not one for another statement");
    await reader.run("savepoint s");
    await hold("copy");
    await reader.run("rollback to s");
    t.equal(await copied(), 3, "nor one of a statement that has failed");
    await hold("hold");
    await reader.run("commit");
    t.notMatch(await server.log(), /not closed|leak|still active/);
  });

  await t.test("a table that is truncated or rewritten after the snapshot is refused", async (t) => {
    for (const change of ["truncate parts", "alter table parts add random float default 1; cluster parts"]) {
      await everywhere("create index if not exists sorted on parts (k); alter table parts cluster on sorted");
      await writer.run(`insert into parts values (${keyOn.s1})`);
      await reader.openAt(await soon());
      await third.tell(`rollback; begin; set local quorate.stamp = 'copy ${await soon()}'`);
      await other.run("rollback; begin isolation level repeatable read; select");
      await everywhere(change);
      await t.rejects(reader.run("select from parts"), { code: "40001" }, change);
      await t.rejects(third.run("copy parts to '/dev/null'"), { code: "40001" }, "COPY");
      await t.resolves(other.run("select from parts; rollback"), "control: an ordinary snapshot");
    }
    await reader.openAt(await soon());
    await t.resolves(reader.run("truncate t; select from t"), "not after its own TRUNCATE");
  });

  await t.test("COMMIT PREPARED passes a quiesced server, even with a new ceiling", async (t) => {
    await writer.prepare("a", put("a"));
    const [fresh, stamp] = [await open(), (await soon()) + 2n ** 40n];
    t.has(await server.ask({ cmd: "quiesce", on: true, timeoutMs: 60_000 }), { ok: true });
    await fresh.run(`commit prepared 'quorate:a:at:${stamp}'`);
    await server.ask({ cmd: "quiesce", on: false });
    t.equal(await writer.clock(), stamp);
  });

  await t.test("only a gateway can raise the clock", async (t) => {
    const key = hash("sha256", "secret");
    await server.sql(`alter system set quorate.gateway_key_hash = '${key}'`);
    await server.sql("select pg_reload_conf()");
    await server.untilValue("show quorate.gateway_key_hash", key);
    const [gateway, direct] = [await Branch.open(server, "-cquorate.gateway_key=secret"), await open()];
    const [before, order] = [await writer.clock(), `hold ${await soon()}`];
    for (const session of [gateway, direct]) {
      await session.run("set session authorization app");
      for (const text of [
        `select set_config('quorate.stamp', '${order}', true)`,
        `do $$ begin set local quorate.stamp = '${order}'; end $$`,
        `create function pg_temp.f() returns int set quorate.stamp = '${order}' return 1`,
        "update quorate.clock set ceiling = 1e18",
      ]) {
        t.equal(await session.attempt(text), "42501", text);
      }
    }
    t.equal(await direct.attempt(`set local quorate.stamp = '${order}'`), "42501");
    await t.rejects(direct.run(`commit prepared 'quorate:x:at:${before + 9n}'`), { code: "42501" });
    await t.rejects(server.connect(`-cquorate.stamp=hold\\ ${before + 9n}`, "s1"), { code: "42501" });
    t.equal(await gateway.attempt("set local quorate.stamp = 'hold 9000000000000000000'"), "22023");
    t.equal(await writer.clock(), before);
    t.equal(await gateway.attempt(`set local quorate.stamp = '${order}'`), "ok", "control");
    t.equal(await writer.clock(), before + 100n);
  });
});

test("stamps survive a change of the leader", async (t) => {
  const cluster = await threeNodes(t);
  const [n1, n2, n3] = ["n1", "n2", "n3"].map((id) => cluster.node(id)) as [Server, Server, Server];
  await n1.sql("create database s1");
  const old = await Branch.open(n1);
  await old.run(`create extension quorate;
    select quorate.init_shard('s1', 's1', '{s1}', array[system_identifier::text]) from pg_control_system()`);
  await old.run("set local quorate.everywhere = on; create table t (v text)");
  await old.prepare("a", `${put("a")}; ${putInParts("a", 3)}`);
  const [served, visible] = [2n ** 50n, await old.decide(2n ** 45n, put("b"))];
  await old.run("set lock_timeout = 1");
  await t.rejects(old.openAt(served), { code: "55P03" }, "a reader has raised the clock");

  await n2.untilValue("select count(*) from pg_database where datname = 's1'", "1");
  const follower = await Branch.open(n2);
  await poll(
    () =>
      follower.sees().then(
        (seen) => seen === "b",
        () => false,
      ),
    { what: "the follower", timeoutMs: 20_000 },
  );
  await t.rejects(follower.openAt(served), { code: "0A000", message: /follower/ });

  await untilApplied(n1, n2);
  for (const each of [n2, n3]) {
    freezeReceiver(each);
  }
  await old.run("rollback; reset lock_timeout");
  const unserved = old.openAt(2n ** 55n).catch(() => "lost");
  await old.untilWaiting("QuorumWait");
  await n1.kill9();
  t.equal(await unserved, "lost", "no reader is served above the ceiling that the quorum has");
  for (const each of [n2, n3]) {
    await each.kill9();
    await each.start();
  }
  await cluster.lead("n2", 9, majority, ["n3"]);

  const [reader, writer] = [await Branch.open(n2), await Branch.open(n2)];
  const ofGateway = await Branch.open(
    n2,
    `-cquorate.map=${await reader.value("select quorate.map_version()")}`,
  );
  await ofGateway.run("set lock_timeout = 1");
  await t.rejects(
    ofGateway.sees(),
    { code: "55P03" },
    "a statement on this shard waits for the old leader's part",
  );
  t.equal(await reader.openAt(visible - 1n), false, "a reader below a visible stamp is late");
  const bound = await writer.prepare("c", put("c"));
  t.ok(bound > served, "a new bound is above the readers of the old leader");
  await writer.run("rollback prepared 'quorate:c'");
  t.ok(await reader.openDuring(bound, () => writer.run(`commit prepared 'quorate:a:at:${served}'`)));
  t.same(await reader.run("select v, count(*) from t group by v order by v"), [
    ["a", "4"],
    ["b", "1"],
  ]);
});
