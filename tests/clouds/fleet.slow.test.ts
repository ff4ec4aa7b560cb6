// needs: postgres
// timeout: 60 minutes
/** A fleet of one host gets a second repository, and a copy comes from there while the first one is away. */
import { chmodSync } from "node:fs";
import t from "tap";
import { query, testFleet, until } from "../fleet/lib.ts";

await t.test("a fleet's second repository", async (test) => {
  await using fleet = testFleet(test);
  const { run, dir, net } = fleet;
  type Status = { backup: { second?: { count: number } } };
  const secondOf = async (name: string) => (await run<Status>(`status --tenant ${name}`)).backup.second;
  await run(`fleet up --host h1=${net}.1/a --backup ${dir}/first`);
  await run(`fleet backup ${dir}/second --second`);
  const shop = await run("fleet create shop --nodes 1 --idle 0");
  await query(shop, "create table marks (what text); insert into marks values ('a')");
  await until("a backup of the new database", async () => (await secondOf("shop"))?.count === 1);

  chmodSync(`${dir}/first/${shop.cluster}`, 0);
  await query(shop, "insert into marks values ('b')");
  test.same(await query(await run("branch shop copy --nodes 1 --at now"), "table marks"), ["a", "b"]);
  await run("fleet drop copy --yes");
  await test.rejects(run("fleet backup none --second"), /backups of shop: .*can't be reached/);
  test.ok(await secondOf("shop"), "the only repository that works stays");
  chmodSync(`${dir}/first/${shop.cluster}`, 0o700);
  await run("fleet backup none --second");
  test.equal(await secondOf("shop"), undefined);
});
