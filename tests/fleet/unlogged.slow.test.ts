// needs: postgres, other-majors
import t from "tap";
import { query, testFleet } from "./lib.ts";

await t.test("an upgrade of a fleet empties no unlogged table without consent", async (test) => {
  await using fleet = testFleet(test);
  await fleet.run(`fleet up --host h1=${fleet.net}.1/a --no-backup`);
  const shop = await fleet.run("fleet create shop --idle 0");
  await query(shop, "create unlogged table cache as select 1 as n");
  for (const command of ["fleet upgrade", "fleet upgrade shop --major 18 --without-backup"]) {
    await test.rejects(fleet.run(command), /shop.*unlogged table public.cache.*--accept-loss/s, command);
  }
  test.same(await query(shop, "table cache"), [1]);
  await fleet.run("fleet upgrade --accept-loss");
  test.same(await query(shop, "table cache"), []);
});
