// needs: postgres
/** A recovery counts the rulesets that a node has received, and not only those that it has replayed. Then rarer cases. */
import { run, runAsPostgres, writeCheckedJson } from "@quorate/common";
import { connectControl } from "@quorate/lab/servers/control.ts";
import t from "tap";
import { LoopbackMachines } from "../lib/loopback-machines.ts";

t.test("a ruleset that needs a lost machine is still in the log", async (test) => {
  const on = await LoopbackMachines.start(test, 1, false);
  await on.sql(1, "create table kept as select 'before' as what");

  // As if n2 had burnt just when it was to be counted.
  const control = await connectControl(on.file(1, "run/control.sock"));
  const applied = (await control.request({ cmd: "status" })).status;
  const before = JSON.parse(applied?.ruleset?.text ?? "");
  const [n1] = before.cohort;
  const properties = JSON.parse(
    JSON.stringify(n1.properties).replace(/\d{4,5}/g, (port) => `${Number(port) + 10}`),
  );
  const [rule, version] = ["2(n1,n2)", before.version + 1];
  const cohort = [n1, { ...n1, id: "n2", properties }];
  const text = JSON.stringify({ ...before, version, cohort, leaders: { n1: rule, n2: rule } });
  const answer = await control.request({
    cmd: "ruleset",
    term: applied?.term,
    version,
    rule,
    text,
    timeoutMs: 500,
  });
  test.match(answer, { code: "timeout" });
  control.close();
  await on.powerOff(1);
  // And just before the cluster's founding was complete, which the sidecar therefore repeats.
  await writeCheckedJson(on.file(1, "state/founding.json"), []);
  await run("chown", ["--reference", on.file(1, "state"), on.file(1, "state/founding.json")]);
  on.boot(1);
  await on.until("n1 to run", async () =>
    /"role": ?"fenced"/.test((await on.run(1, "status --json")).stdout),
  );

  test.match(
    await on.done(1, "cluster recover --accept-loss"),
    /No answer from n2[\s\S]*No acknowledged commit is lost[\s\S]*commits again, with n1/,
  );
  await on.sql(1, "insert into kept values ('after')");
  test.same(await on.sql(1, "select what from kept"), ["before", "after"]);
});

t.test("the remaining node has not replayed the rules under which the others went on", async (test) => {
  const on = await LoopbackMachines.start(test, 2, false);
  await on.cohortIs(2, 2);
  await on.sql(2, "select pg_wal_replay_pause()");
  await on.join(3, 1, JSON.parse(await on.done(1, "node add --json")).token);
  await on.cohortIs(1, 3);
  await Promise.all([on.powerOff(1), on.powerOff(3)]);
  const plan = await on.done(2, "cluster recover --dry-run");
  test.match(plan, /MAY BE LOST/);
  test.notMatch(plan, /No acknowledged commit is lost/);
});

t.test("a machine is copied while its former data has the source's tablespace directory", async (test) => {
  const on = await LoopbackMachines.start(test, 1, false);
  // As after a restore, on machines whose directories have the same path.
  const place = on.file(1, "tablespaces/fast");
  await runAsPostgres("mkdir", ["-p", place]);
  await on.sql(1, `create tablespace fast location '${place}'`);
  await on.sql(1, "create table far tablespace fast as select 7 as n");
  await on.join(2, 1, JSON.parse(await on.done(1, "node add --json")).token);
  await on.cohortIs(2, 2);
  test.same(await on.sql(2, "select n from far"), [7]);
  const where = "select pg_tablespace_location(oid) from pg_tablespace where spcname = 'fast'";
  test.match(await on.sql(2, where), [on.file(2, "tablespaces/pg_")]);
});
