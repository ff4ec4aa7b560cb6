// needs: postgres, other-majors
// timeout: 40 minutes
/** A fleet's operator adds an extension to one database. */
import t from "tap";
import { query, testFleet } from "../fleet/lib.ts";
import { tinyAnswerSql, tinyTableSql, writeTiny } from "../lib/tiny-extension.ts";

t.setTimeout(0);

await t.test("it stays through a suspension, reaches a branch, and no other database", async (test) => {
  await using fleet = testFleet(test);
  const { run, net } = fleet;
  await run(`fleet up --host h1=${net}.1/a --no-backup`);
  const shop = await run("fleet create shop --idle 1h");
  await run(`extension add ${writeTiny(test, { isTrusted: true })} --preload tiny --tenant shop`);
  await query(shop, tinyTableSql);
  await run("fleet suspend shop");
  test.same(await query(shop, tinyAnswerSql), [110]);
  test.same(await query(await run("branch shop try"), tinyAnswerSql), [110]);
  await test.rejects(query(await run("fleet create other"), "create extension tiny"), /is not available/);
  await test.rejects(
    query(shop, "alter system set quorate_extensions.bundles = 'x'"),
    /ALTER SYSTEM is not allowed/,
  );
});
