/** A follower that lags is between the start and the end of the backup's checkpoint when pgBackRest first asks it. */
import { writeFileSync } from "node:fs";
import { sleep } from "@quorate/common";
import { test } from "tap";
import { LoopbackMachines } from "./lib/loopback-machines.ts";

test("a follower whose replay lags makes a backup while clients write", async (t) => {
  const on = await LoopbackMachines.start(t, 2, true);
  await on.until("the first backup", async () => {
    const { backup } = JSON.parse(await on.done(1, "status --json"));
    return backup.count > 0 && backup.running === null;
  });
  // A spread checkpoint takes 100 ms for each dirty page, so it lasts as long as a fast one of a large database.
  const conf = "backup/pgbackrest.conf";
  writeFileSync(on.file(2, conf), on.text(2, conf).replace("start-fast=y", "start-fast=n"));
  await on.sql(1, "create table notes (n int)");
  await on.sql(1, "checkpoint");
  await on.sql(2, "alter system set recovery_min_apply_delay = '2s'");
  await on.sql(2, "select pg_reload_conf()");
  await on.sql(1, "insert into notes select generate_series(1, 6000)");

  let hasEnded = false;
  const backup = on.run(1, "backup now").finally(() => {
    hasEnded = true;
  });
  while (!hasEnded) {
    await on.sql(1, "insert into notes values (0)");
    await sleep(200);
  }
  const { code, stdout, stderr } = await backup;
  t.equal(code, 0, stderr);
  t.match(stdout + stderr, /backup made.*from n2/);
});
