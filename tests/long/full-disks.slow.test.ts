// needs: postgres
/** Three machines whose disks fill, by the data and by other programs, and whose inodes run out (docs/production.md). */
import { existsSync, rmSync } from "node:fs";
import path from "node:path";
import { poll, run } from "@quorate/common";
import { paths } from "@quorate/control/providers/local/files.ts";
import { quorate } from "@quorate/lab/clusters/cluster.ts";
import { LabCluster } from "@quorate/lab/clusters/lab-cluster.ts";
import t from "tap";
import { createFiller, leaveFree, mb, patience, sqlAt, untilItSays, untilItWorks } from "../lib/filling.ts";
import { removeBallast, useUpInodes } from "../lib/shortages.ts";

/** Ordinary rows, which take about as much WAL as data. */
const endlessInsert =
  "insert into bulk select repeat('x', 1500) from (select generate_series(1, 100000000)) rows";
const nextSegment = "select pg_log_standby_snapshot(), pg_switch_wal()";

await t.test("disks that fill", { timeout: 1_200_000 }, async (t) => {
  const lab = await LabCluster.start(t, { asMachines: true });
  const disk = (id: string): string => paths.node(lab.open.dir, id);
  const sql = sqlAt(lab.url("n2").replace(`:${lab.postgresPort("n2")}/`, ":5432/"));
  const cli = (...words: string[]) => quorate(...words, "--dir", disk("n1"));
  const status = async (): Promise<string> => (await cli("status")).stdout;
  const postmasters = (): number[] => lab.ids.map((id) => lab.postmaster(id));
  const followers = async (): Promise<string[]> => {
    const leader = await lab.leader();
    return lab.ids.filter((id) => id !== leader);
  };
  const untilAll = (what: string, holds: (id: string) => boolean) =>
    poll(() => lab.ids.every(holds), { what, ...patience });
  const hasReserve = (id: string): boolean => existsSync(path.join(disk(id), "reserve/space"));
  let acknowledged = 0;
  const writeAgain = async (): Promise<void> => {
    await untilItWorks(sql, `insert into kept values (${++acknowledged}) on conflict do nothing`);
  };
  const makeRoom = async (): Promise<void> => {
    for (const id of lab.ids) {
      await removeBallast(disk(id));
    }
    await lab.waitUntilWhole(patience.timeoutMs);
    await writeAgain();
    await untilItSays(/^(?!.*DISK)/s, status);
  };
  /** Nodes give up WAL when they lack room, which lets writes in for a while. */
  const growUntil = (pattern: RegExp): Promise<string> =>
    untilItSays(pattern, async () => {
      const error = await sql(endlessInsert).catch((error: unknown) => error);
      return `${error}\n${await status()}`;
    });
  const untilReplayed = async (): Promise<void> => {
    await writeAgain();
    for (const id of lab.ids) {
      await untilItWorks(sqlAt(lab.superuser(id)), `select 1 / count(*) from kept where n = ${acknowledged}`);
    }
  };
  /** Crash recovery starts at a node's last checkpoint, so after this it doesn't replay what earlier cases wrote. */
  const checkpointEverywhere = async (): Promise<void> => {
    await sqlAt(lab.superuser(await lab.leader()))("checkpoint");
    await untilReplayed();
    for (const id of await followers()) {
      await sqlAt(lab.superuser(id))("checkpoint");
    }
  };
  const losePowerOnFullDisks = async (): Promise<void> => {
    await untilAll("the reserves", hasReserve);
    // The reserve is smaller than the new rows, so it couldn't make up for a follower that has yet to replay them.
    await untilReplayed();
    const halted = lab.ids.map((id) => lab.pid(id));
    // Or they would give up their reserves while the disks are being filled.
    lab.signal(halted, "SIGSTOP");
    await Promise.all(lab.ids.map((id) => leaveFree(disk(id), 0)));
    await run("sync", ["--file-system", ...lab.ids.map(disk)]);
    for (const powerOn of await Promise.all(lab.ids.map((id) => lab.powerOff(id)))) {
      await powerOn();
    }
  };
  await untilItWorks(
    sql,
    `${createFiller}; create table bulk (t text); create table kept (n int primary key)`,
  );
  await untilAll("the reserves", hasReserve);

  await t.test("the data outgrows all disks together", async (t) => {
    const before = postmasters();
    await Promise.all(lab.ids.map((id) => leaveFree(disk(id), 220 * mb)));
    t.match(await growUntil(/WRITES ARE REFUSED/), /^error: writes are refused because/);
    await t.resolves(sql("select count(*) from kept"));
    t.match(await cli("cluster", "set", "work_mem=6MB"), { code: 0 });
    await sql("truncate bulk");
    await writeAgain();
    t.same(postmasters(), before, "no Postgres has ended");
    await makeRoom();
  });

  await t.test("the followers' disks are smaller than the leader's", async (t) => {
    const [before, [one = "", other = ""]] = [postmasters(), await followers()];
    await Promise.all([leaveFree(disk(one), 260 * mb), leaveFree(disk(other), 300 * mb)]);
    await untilItSays(/DISK LOW.*DISK LOW/s, status);
    t.match(
      await growUntil(/WRITES ARE REFUSED/),
      /^error: writes are refused because disks of followers are nearly full/,
    );
    await sql("truncate bulk");
    await writeAgain();
    t.same(postmasters(), before, "no Postgres has ended");
    await makeRoom();
  });

  await t.test("other programs take the last byte, and then all machines lose their power", async (t) => {
    await checkpointEverywhere();
    await sql("insert into filler select generate_series(1, 20000), repeat('x', 500)");
    await losePowerOnFullDisks();
    await lab.waitUntilWhole(patience.timeoutMs);
    t.notOk(lab.ids.some(hasReserve), "the reserves are given up");
    await untilItWorks(sql, `drop table if exists filler`);
    await writeAgain();
    await makeRoom();
    await sql(createFiller);
    await untilAll("the reserves to be taken again", hasReserve);
  });

  await t.test("crash recovery writes a truncated table again, and the reserve is too small", async (t) => {
    await checkpointEverywhere();
    await sql("insert into filler select generate_series(1, 30000), repeat('x', 500)");
    await sql("truncate filler");
    await losePowerOnFullDisks();
    const said = await untilItSays(/NO WRITE IS POSSIBLE.*(DISK FULL: n\d has no room in .*){2}/s, status);
    t.match(said, /Free some space, then the node continues by itself/);
    await makeRoom();
    t.same(await sql("select count(*)::int from kept"), [{ count: acknowledged }]);
    await untilAll("the reserves to be taken again", hasReserve);
  });

  await t.test("the inodes run out", async (t) => {
    await sql(
      "do $$ begin for n in 1..400 loop execute format('create table many%s (t text)', n); end loop; end $$",
    );
    await untilReplayed();
    const before = postmasters();
    // Postgres ends if it needs a file for WAL while there is no inode at all. The next case is about that.
    await Promise.all(lab.ids.map((id) => useUpInodes(disk(id), 16)));
    await untilAll("the reserves to be given up", (id) => !hasReserve(id));
    t.match(await untilItSays(/WRITES ARE REFUSED/, status), /DISK FULL: n\d has only \d+ free inodes/);
    await t.rejects(sql("create table another (n int)"), { code: "53100", detail: /free inodes/ });
    await untilItWorks(sql, `drop table ${Array.from({ length: 400 }, (_, at) => `many${at + 1}`).join()}`);
    await writeAgain();
    t.same(postmasters(), before, "no Postgres has ended");
    await makeRoom();
  });

  await t.test("other programs take the last inode, and then those of the reserves too", async (t) => {
    await untilAll("the reserves to be taken again", hasReserve);
    // Otherwise the order in which the disks fill would decide who leads.
    t.match(await cli("leader", "pause-failover", "1h"), { code: 0 });
    const leader = await lab.leader();
    const before = lab.postmaster(leader);
    const logLength = lab.sidecarLog(leader).length;
    const takeAll = () => Promise.all(lab.ids.map((id) => useUpInodes(disk(id))));
    await takeAll();
    await untilAll("the reserves to be given up", (id) => !hasReserve(id));
    await untilItSays(/DISK FULL: n\d has only \d+ free inodes/, status);
    const hasEnded = async (): Promise<boolean> => {
      await takeAll();
      // Postgres needs a new file only when it has used up its recycled segments.
      await sqlAt({ ...lab.superuser(leader), query_timeout: 2_000 })(nextSegment).catch(() => undefined);
      return !lab.postgresPids(leader).includes(before);
    };
    await poll(hasEnded, { what: "the leader's Postgres to end", ...patience });
    await untilItSays(/No space left on device.*Postgres died/, async () =>
      lab.sidecarLog(leader).slice(logLength),
    );
    await Promise.all(lab.ids.map((id) => removeBallast(disk(id))));
    t.match(await cli("leader", "resume-failover"), { code: 0 });
    await makeRoom();
    t.same(await sql("select count(*)::int from kept"), [{ count: acknowledged }]);
    await untilAll("the reserves to be taken again", hasReserve);
  });

  await t.test("one follower fills its disk, and the commands of status bring it back", async (t) => {
    const [id = ""] = await followers();
    await sql("insert into filler select generate_series(1, 20000), repeat('x', 500)");
    await leaveFree(disk(id), 40 * mb);
    const advice = new RegExp(`"quorate node replace ${id}", and meanwhile "quorate node clear ${id}"`);
    await untilItSays(advice, async () => {
      await sql("insert into filler select generate_series(1, 5000), repeat('x', 500)");
      return status();
    });
    await sql("truncate filler");
    const replaced = cli("node", "replace", id);
    await untilItSays(new RegExp(`quorate node clear ${id}"$`, "m"), status);
    t.match(await cli("node", "clear", id), { code: 0 });
    t.match(await replaced, { code: 0 });
    await lab.waitUntilWhole(patience.timeoutMs);
    rmSync(path.join(disk(id), "ballast"));
  });

  t.same(await sql("select count(*)::int from kept"), [{ count: acknowledged }]);
});
