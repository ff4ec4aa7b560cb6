// needs: postgres, other-majors
// timeout: 45 minutes
/** Which major version of PostgreSQL the databases of a new fleet get, and those of a fleet of an earlier release. */
import { readFileSync, writeFileSync } from "node:fs";
import path from "node:path";
import { defaultMajor } from "@quorate/config/majors.ts";
import type { Described } from "@quorate/fleet/databases.ts";
import t from "tap";
import { query, testFleet } from "./lib.ts";

await t.test(
  "a new fleet takes the version without known holes, and an older one keeps its own",
  async (test) => {
    await using fleet = testFleet(test);
    const run = (words: string) => fleet.run(words);
    const majorOf = async (tenant: Described) =>
      (await query(tenant, "select current_setting('server_version_num')::int / 10000"))[0];
    await run(`fleet up --host h1=${fleet.net}.1/a --no-backup`);
    const own = path.join(fleet.paths("h1").node("fleet"), "data/PG_VERSION");
    test.equal(Number(readFileSync(own, "utf8")), defaultMajor, "the fleet's own cluster");
    await run("fleet spares 2");
    const shop = await run("fleet create shop");
    test.equal(await majorOf(shop), defaultMajor);
    test.match(shop, { digest: /PostgreSQL/ }, "it was a spare");

    await run(`fleet up --major 18`);
    test.equal(await majorOf(await run("fleet create later")), 18, "the other spare is stale");
    test.equal((await run("fleet create shop")).cluster, shop.cluster, "the same command can be repeated");
    test.equal(
      await majorOf(await run("branch shop copy")),
      defaultMajor,
      "a copy has its original's version",
    );

    const file = path.join(fleet.dir, "fleet.json");
    const { major: _, ...earlier } = JSON.parse(readFileSync(file, "utf8"));
    writeFileSync(file, JSON.stringify(earlier));
    await run("fleet up");
    test.equal(await majorOf(await run("fleet create old")), 18, "an earlier release wrote no version");
  },
);
