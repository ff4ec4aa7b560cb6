// needs: postgres
// timeout: 45 minutes
/** Backups are added to machines and moved while one is off. They are directories on loopback. */
import { test } from "tap";
import { LoopbackMachines } from "../lib/loopback-machines.ts";
import { marksSql, placesFor, valuesAt } from "./lib.ts";

test("add, move, join, branch", async (t) => {
  const place = placesFor(t);
  const on = await LoopbackMachines.start(t, 3, false);
  const uses = (machine: number, name: string) =>
    on.until(`machine ${machine} to use ${name}`, () =>
      on.text(machine, "backup/pgbackrest.conf").includes(place(name)),
    );
  await on.sql(1, "create table marks (what text primary key)");
  await on.sql(1, "insert into marks values ('a')");
  await on.sql(1, "grant select on marks to app");
  const file = on.text(2, "sidecar.json");

  await on.done(1, `backup set ${place("first")}`);
  t.equal(on.text(2, "sidecar.json"), file, "no file is edited");
  t.match(on.text(2, "backup/pgbackrest.conf"), `tls-server-port=${on.port(2) + 5}`);

  await on.powerOff(3);
  await on.done(1, `backup set ${place("second")}`);
  on.boot(3);
  await t.resolves(uses(3, "second"), "a machine that was off follows by itself");

  await on.join(4, 1, JSON.parse(await on.done(1, "node add --json")).token);
  await uses(4, "second");
  await on.until(
    "four nodes",
    async () => JSON.parse(await on.done(1, "status --json")).ruleset.cohort.length === 4,
  );
  await on.done(1, `backup set ${place("third")}`);
  await t.resolves(uses(4, "third"), "what its join wrote into its file doesn't hold it back");

  const { url } = JSON.parse(await on.done(1, `branch --into ${place("copy")} --json`));
  t.same(await valuesAt(url, marksSql), ["a"]);
});
