// needs: postgres
// timeout: 60 minutes
/** Shards on machines, managed from afar: they join, grow, shrink, and are restored. */

import { writeFileSync } from "node:fs";
import path from "node:path";
import { poll } from "@quorate/common";
import { postgresPrograms } from "@quorate/control/upgrades/installation.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { quorate } from "@quorate/lab/clusters/cluster.ts";
import { binVariable } from "@quorate/lab/version.ts";
import { test } from "tap";
import { endedAt } from "../lib/interrupted.ts";
import { stepsOf } from "./lib/by-hand.ts";
import { limits, ShardMachines } from "./lib/shard-machines.ts";

const totalSql = "select count(distinct n)::int, sum(credit)::int from accounts";
const refusal = (stderr: RegExp) => ({ code: 1, stderr });

test("shards on machines", async (t) => {
  process.env[binVariable] = await postgresPrograms();
  const site = await ShardMachines.prepare(t);
  site.list("s1", "s2");
  await site.found("s1");
  await site.found("s2");
  t.match(await site.try("shard", "join", "s3"), refusal(/doesn't list the shard s3/));
  t.match(await site.try("psql"), refusal(/set QUORATE_GATEWAY/));
  await site.json("shard", "remove", "s3");
  t.match(await site.json("shard", "join"), { done: true, shards: ["s1", "s2"] });

  site.list("s1", "s2", "s3");
  const sql = await site.gateway("s2", "s3");
  await sql(`create table accounts (id int primary key, n serial, credit int default 0); create table marks (id int primary key);
    select quorate.shard_table('accounts', 'id'), quorate.reference_table('marks')`);
  await sql("insert into accounts (id) select generate_series(1, 100)");
  await sql("update accounts set credit = 1");

  await t.test("a listed shard that doesn't run harms no other", async (t) => {
    t.match(await site.try("shard", "join"), refusal(/no node of s3 answers/));
    t.match(await site.json("status"), {
      shards: [{ leader: "s1n1" }, { leader: "s2n1" }, { leader: null }],
    });
    await site.json("role", "create", "shop");
    await site.json("cluster", "set", "work_mem=7MB");
    t.same(await site.query("s2", "show work_mem"), [{ work_mem: "7MB" }]);
    t.match((await quorate("shard", "list", "--dir", path.join(site.dir, "s2"))).stdout, "not joined: s3");
    t.match(await site.try("psql", "--", "-Atc", totalSql), { code: 0, stdout: "100|100" });
  });

  await t.test("a third one joins, gets rows, and leaves", async (t) => {
    await site.found("s3");
    t.equal(await endedAt(2, [...site.address, "shard", "join"]), "SIGKILL");
    t.match(await site.try("database", "create", "shop"), refusal(/s3 is being added/));
    t.match(await site.json("shard", "join"), { shards: ["s1", "s2", "s3"] });
    await site.json("reshard", "split", "s2", "--into", "s2,s3");
    await site.json("workflow", "switch", "--max-pause", "20s");
    await sql("update accounts set credit = credit + 1");
    t.ok((await site.query("s3", "select from accounts where credit = 2")).length > 0);
    await site.json("workflow", "reverse", "--max-pause", "20s");
    t.match(await site.try("shard", "remove", "s3"), refusal(/workflow/), "a move still needs it");
    await site.json("workflow", "cancel");
    t.match(await site.try("shard", "remove", "s2"), refusal(/has a range/));
    await site.json("shard", "remove", "s3");
    t.match(await site.try("shard", "join"), refusal(/only an empty shard can join/));
    await site.stop("s3");
    t.match(await site.json("shard", "remove", "s3"), { done: true });
    t.same(await sql(totalSql), [{ count: 100, sum: 200 }]);
  });

  await t.test("all are restored, with a move and transactions under way", async (t) => {
    await site.query("s1", "create database shop owner shop");
    await site.json("database", "shard", "shop");
    await poll(async () => (await site.try("backup", "now")).code === 0, { what: "backups", ...limits });
    await sql("create table notes (id int primary key)");
    await site.json("move", "notes", "--key", "id");
    const [decided, undecided] = [await stepsOf(site, "s2", "s1", 1), await stepsOf(site, "s2", "s1", 2)];
    const point = await withClient(site.superuser("s2", "postgres"), async (blind) => {
      // As long as a session locks their view, the resolver doesn't see its prepared transactions.
      await blind.query(
        "set allow_system_table_mods = on; begin; alter view pg_prepared_xacts set (security_barrier)",
      );
      await site.query("s2", `${decided.prepare}; ${undecided.prepare}`);
      await site.query("s1", `${decided.decide}; commit`);
      return await site.json("restore");
    });
    const moment = new Date(Date.parse(point.at) + 1).toISOString();
    t.match(await site.json("restore", "--to-time", moment), { name: /-\d{6}-\d{6}$/, at: moment });
    await sql("insert into marks values (3)");
    const hasFollowed = async () => (await site.json("status")).restorePoint.newest.at > point.at;
    await poll(hasFollowed, { what: "home's leader to make a point", ...limits });
    const fileOf = (shard: string): string => path.join(site.dir, `${shard}.backup.json`);
    writeFileSync(fileOf("all"), (await site.json("secret", "backup")).value);
    for (const shard of ["s1", "s2"]) {
      writeFileSync(fileOf(shard), (await site.json("secret", "backup", "--shard", shard)).value);
      await site.stop(shard); // so --shard s2 works without home
    }

    const copy = await ShardMachines.prepare(t);
    copy.list("s1", "s2");
    await copy.found("s1", { fromBackup: fileOf("s1"), toName: point.name, backupSet: point.backups.s1 });
    await copy.found("s2", { fromBackup: fileOf("all"), toName: point.name });
    const inCopy = await copy.gateway("s2");
    await t.rejects(inCopy("select 1"), { code: "53300" });
    t.equal((await copy.query("s2", "select from pg_prepared_xacts")).length, 2);
    t.match(await copy.try("shard", "remove", "s2"), { code: 1 });
    const rename = (name: string) =>
      copy.query("s2", `update quorate_cluster.restored set point = '${name}'`, "postgres");
    await rename("another");
    t.match(await copy.try("shard", "join"), refusal(/not copies of one restore point/));
    await rename(point.name);
    t.equal(await endedAt(3, [...copy.address, "shard", "join"]), "SIGKILL");
    await copy.json("shard", "join");
    t.same(await copy.query("s2", "select id from marks"), [{ id: 1 }]);
    await inCopy("alter table notes add note text");
    await inCopy("insert into accounts (id) select generate_series(101, 200)");
    t.same(await inCopy(totalSql), [{ count: 200, sum: 200 }]);
  });
});
