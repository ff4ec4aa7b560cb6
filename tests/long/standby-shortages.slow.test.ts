// needs: postgres
// timeout: 30 minutes
/** A standby region runs out of space, inodes and memory. Both regions lose their power, and transaction ids run out. */
import { rmSync } from "node:fs";
import path from "node:path";
import { paths } from "@quorate/control/providers/local/files.ts";
import { formatPicture } from "@quorate/control/status/cluster-status.ts";
import { quorate } from "@quorate/lab/clusters/cluster.ts";
import { LabCluster } from "@quorate/lab/clusters/lab-cluster.ts";
import { whyNoLab } from "@quorate/lab/clusters/netlab.ts";
import t, { type Test } from "tap";
import { createFiller, leaveFree, mb, sqlAt, untilItSays, untilItWorks } from "../lib/filling.ts";
import { beginAt, endOfJob } from "../lib/jobs.ts";
import { LabWriter, limits } from "../lib/lab-writer.ts";
import {
  createSkippers,
  exhaustMemory,
  prepareMemoryLimit,
  removeBallast,
  useUpInodes,
  whyNoMemoryLimit,
} from "../lib/shortages.ts";

const skip = (await whyNoLab()) ?? whyNoMemoryLimit;

/** This id is the first of its page in every log, and about 15,000 before the one at which PostgreSQL stops. */
const nearlyLastXid = 65_444 * 32_768;
const useUpXids = `do $$ begin for n in 1..1000000 loop
  begin insert into marks values (n); raise division_by_zero; exception when division_by_zero then null; end;
end loop; end $$`;

t.test("shortages with a standby region", { skip, timeout: 1_200_000 }, async (test) => {
  prepareMemoryLimit(test);
  const lab = await LabCluster.start(test, {
    asMachines: true,
    strain: true,
    nodes: 2,
    regions: ["eu", "us"],
  });
  const [where, standbyDisk] = [["--dir", paths.node(lab.open.dir, "n1")], paths.node(lab.open.dir, "n2")];
  const run = async (test: Test, ...words: string[]): Promise<void> => {
    const [verb = "", ...rest] = words;
    const ran = await quorate(...(verb === "psql" ? [verb, ...where, ...rest] : [...words, ...where]));
    test.match(ran, { code: 0 }, words.join(" "));
  };
  await run(test, "policy", "set", "standby-region:primary=eu");
  const writer = await LabWriter.start(test, lab);
  const [sql, asSuperuser] = [sqlAt(lab.url("n1")), sqlAt(lab.superuser("n1"))];
  const status = async (): Promise<string> => formatPicture(await lab.picture());
  await sql(`${createFiller}; create table marks (n int)`);
  let marks = 0;
  const standbyCatchesUp = async (test: Test): Promise<void> => {
    await untilItWorks(sql, `insert into marks values (${--marks})`);
    await untilItWorks(sqlAt(lab.url("n2")), `select 1 / count(*) from marks where n = ${marks}`);
    await writer.statusSays(test, /1 of 1 nodes stream/);
    await writer.hasLostNothing(test);
  };
  /** The primary region writes until `status` says that the standby has stopped for this reason. */
  const stopsOnlyTheStandby = async (test: Test, statement: () => string, reason: RegExp): Promise<void> => {
    // Either replay finds the disk full, and PostgreSQL ends, or the WAL receiver does, and PostgreSQL runs on.
    const said = await untilItSays(/DISK FULL: n2.*NO STANDBY/s, async () => {
      await sql(statement());
      return status();
    });
    test.notMatch(said, /WRITES ARE REFUSED/);
    await writer.statusSays(test, reason);
    await writer.writes(test, "in the primary region");
    await removeBallast(standbyDisk);
    await standbyCatchesUp(test);
  };

  await test.test("the standby's disk fills", async (test) => {
    await leaveFree(standbyDisk, 0);
    const grow = "insert into filler select generate_series(1, 3000), repeat('x', 500)";
    await stopsOnlyTheStandby(test, () => grow, /DISK FULL: n2 has no room .* Free some space/);
    await sql("truncate filler");
  });

  await test.test("the standby's inodes run out", async (test) => {
    await useUpInodes(standbyDisk);
    let round = 0;
    const createTables = (): string =>
      `do $$ begin for n in 1..40 loop execute format('create table many${++round}_%s (t text)', n); end loop; end $$`;
    await stopsOnlyTheStandby(test, createTables, /DISK FULL: n2 has only \d+ free inodes.* Remove files/);
  });

  await test.test("the standby's machine runs out of memory", async (test) => {
    await exhaustMemory(test, lab.postgresPids("n2"), sqlAt(lab.url("n2")));
    await standbyCatchesUp(test);
    test.match((await lab.picture()).nodes[1]?.lastExit, /as by the kernel's OOM killer/);
  });

  await test.test("both regions lose their power at once", async (test) => {
    for (const powerOn of await Promise.all(lab.ids.map((id) => lab.powerOff(id)))) {
      await powerOn();
    }
    await writer.writes(test, "when the power is back");
    await standbyCatchesUp(test);
  });

  await test.test("the disk of a synchronous standby is nearly full", async (test) => {
    await run(test, "policy", "set", "standby-region:primary=eu,sync");
    const said = await untilItSays(/WRITES ARE REFUSED until there is room on n2/, async () => {
      await leaveFree(standbyDisk, 90 * mb);
      return status();
    });
    test.comment(said);
    await removeBallast(standbyDisk);
    await writer.writes(test, "when it has room");
    await run(test, "policy", "set", "standby-region:primary=eu");
  });

  await test.test("transaction ids run out during a job", async (test) => {
    await createSkippers(lab.open.file.binDir, lab.open.dir, asSuperuser);
    await asSuperuser("select pg_create_logical_replication_slot('forgotten', 'pgoutput')");
    // The standby gets a new copy, because it can't replay a jump of the ids.
    await lab.halt("n2");
    lab.signal(lab.postgresPids("n2"), "SIGKILL");
    await asSuperuser(`select skip_xids(${nearlyLastXid})`);
    await asSuperuser("select pg_current_xact_id()");
    for (const lost of ["data", "state"]) {
      rmSync(path.join(standbyDisk, lost), { recursive: true, maxRetries: 50 });
    }
    lab.startSidecar("n2");
    await standbyCatchesUp(test);
    await lab.waitUntilWhole(limits.timeoutMs);

    test.match(await beginAt(test, 1, "kill", ["cluster", "restart", ...where]).ended, { code: "SIGKILL" });
    await test.rejects(sql(useUpXids), { code: "54000" });
    const said = await untilItSays(
      /so WRITES FAIL\. Vacuum is held back by the replication slot 'forgotten' on n1/,
      status,
    );
    test.comment(said);
    await test.resolves(untilItWorks(sqlAt(lab.url("n2")), "select from marks"), "the standby serves reads");
    const [, drop = ""] = /"quorate psql --superuser --node n1": (SELECT .*?;)/.exec(said) ?? [];
    await run(test, "psql", "--superuser", "--node", "n1", "--", "-c", drop);
    const [, vacuum = "", database] =
      /Then run (VACUUM .*?;) as a superuser in database "(\w+)"/.exec(said) ?? [];
    await sqlAt(lab.superuser("n1", database))(vacuum);
    await writer.writes(test, "after the commands that status names");
    // A job notes its steps in the database, so it has had to wait too.
    const job = await endOfJob(where);
    test.match(job, { state: "done" }, `a controller finishes the job: ${JSON.stringify(job)}`);
    await standbyCatchesUp(test);
  });
});

t.teardown(() => setTimeout(() => process.exit(), 500).unref());
