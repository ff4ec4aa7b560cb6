// needs: postgres
/** Two of three machines are lost, the leader among them. The third goes on alone, and the lost ones come back. */
import { existsSync, readdirSync, rmSync } from "node:fs";
import { livePid } from "@quorate/common";
import t from "tap";
import { LoopbackMachines } from "../lib/loopback-machines.ts";

t.test("recovery from one machine", async (test) => {
  const on = await LoopbackMachines.start(test, 3, true);
  const refusal = async (line: string): Promise<string> => {
    const { code, stdout, stderr } = await on.run(3, line);
    test.equal(code, 1, line);
    return stdout + stderr;
  };
  const archive = () => readdirSync(`${on.root}/backups`, { recursive: true }).map(String);
  const fullBackups = (): number =>
    archive().filter((name) => /\/\d{8}-\d{6}F\/backup\.manifest$/.test(name) && !name.includes("history"))
      .length;
  await on.until("the first backup", () => fullBackups() === 1);
  await on.sql(1, "create table kept as select 'before' as what");
  await on.until("n3 to have it", async () => (await on.sql(3, "select what from kept")).length === 1);
  await on.makeSlot(1, 3);
  test.match(await refusal("cluster recover --accept-loss"), /n1 leads and can commit/);

  await on.powerOff(3);
  await on.sql(1, "insert into kept values ('lost')");
  const beforeDisaster = new Date(Date.now() + 1).toISOString();
  const [segment] = await on.sql(1, "select pg_walfile_name(pg_switch_wal() - 1)");
  await on.until("the archive to have more than n3", () =>
    archive().some((name) => name.includes(`${segment}-`)),
  );
  await Promise.all([on.powerOff(1), on.powerOff(2)]);
  on.boot(3);
  await on.until("n3 to run", async () => (await on.sql(3, "select 1")).length === 1);
  const status = await on.done(3, "status");
  test.match(status, /NO WRITE IS POSSIBLE[\s\S]*quorate cluster recover/);
  test.notMatch(status, /quorate up/);
  const before = on.text(3, "state/record.json");
  test.match(
    await refusal("cluster recover"),
    /No answer from n1, n2[\s\S]*MAY BE LOST[\s\S]*THE ARCHIVE HAS MORE[\s\S]*no terminal.*--accept-loss/,
  );
  test.equal(on.text(3, "state/record.json"), before, "nothing was changed");

  const interrupted = on.run(3, "cluster recover --accept-loss");
  await on.until("the decision", () => on.text(3, "state/record.json").includes('"recovery"'));
  await on.powerOff(3);
  on.boot(3);
  test.match(
    (await interrupted).stdout,
    /commits again, with n3[\s\S]*Add 2 more\. .*quorate node add/,
    "after a power cut",
  );
  test.match(await on.done(3, "cluster recover"), /is done[\s\S]*quorate node add/, "it can be repeated");
  test.same(await on.logicalSlots(3), [], "its consumer may have read the lost commit");
  await on.sql(3, "insert into kept values ('after')");
  await on.until("a backup of the new history", () => fullBackups() === 2);
  test.match(await on.done(3, `restore --to-time ${beforeDisaster}`), /has abandoned/);

  const isOut = (machine: number) => () =>
    existsSync(on.file(machine, "state/removed.json")) &&
    livePid(on.file(machine, "data/postmaster.pid")) === undefined;
  await on.powerOff(3);
  on.boot(1);
  await on.until("n1 to learn it from the archive", isOut(1));
  test.match(on.text(1, "state/removed.json"), /The archive shows/);
  on.boot(3);
  await on.until(
    "n3 to commit again",
    async () => (await on.sql(3, "insert into kept values ('restarted') returning 1")).length === 1,
  );
  on.boot(2);
  await on.until("n2 to be told", isOut(2));
  test.match(await on.done(2, "status"), /removed from its cluster.*n3 says that its certificate is revoked/);
  test.ok(existsSync(on.file(2, "data/PG_VERSION")), "its data stays");
  await Promise.all([on.powerOff(1), on.powerOff(2)]);

  await on.join(4, 3, JSON.parse(await on.done(3, "node add --json")).token);
  await on.cohortIs(3, 2);
  await on.done(3, "switchover --to n4");
  test.same(await on.sql(4, "select what from kept"), ["before", "after", "restarted"]);
  test.match(await on.done(4, "restore latest --dry-run"), /backup/);

  await on.powerOff(3);
  rmSync(on.file(3), { recursive: true });
  test.match(
    await on.done(4, "cluster recover --accept-loss"),
    /No acknowledged commit is lost[\s\S]*commits again, with n4/,
    "from a leader",
  );
  await on.sql(4, "insert into kept values ('again')");
});
