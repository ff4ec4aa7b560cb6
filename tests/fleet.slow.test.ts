// needs: postgres, other-majors
/** A real fleet of one host. `npm test -- --slow tests/fleet` has three, and all the other commands. */

import { once } from "node:events";
import { readdirSync, readFileSync } from "node:fs";
import { get } from "node:https";
import { getPriority } from "node:os";
import { text } from "node:stream/consumers";
import { run as runProgram } from "@quorate/common";
import t from "tap";
import { main, query, testFleet, until } from "./fleet/lib.ts";

await t.test("a database is made, suspended, woken by a client, branched and dropped", async (test) => {
  await using fleet = testFleet(test);
  const { run, net, paths, postmaster } = fleet;
  await run(`fleet up --host h1=${net}.1/a --no-backup`);
  await test.rejects(run("fleet create shop --set work_mme=4MB"), /unrecognized configuration parameter/);
  const shop = await run("fleet create shop --idle 1h");
  await query(shop, "create table t as select 1 as i");
  test.equal(
    getPriority(postmaster("h1", shop)),
    Math.max(7, getPriority()),
    "it yields to the shared processes",
  );
  test.match(await fleet.listed(), [{ suspended: false }]);
  await run("fleet suspend shop");
  test.match(await fleet.listed(), [{ suspended: true }]);
  test.equal(postmaster("h1", shop), undefined);
  test.match(await run("status --tenant shop"), { nodes: [{ role: "suspended" }] });
  test.same(await query(shop, "table t"), [1]);

  await query(shop, "create function lower(name) returns text language sql as $$ select 'trap' $$");
  const sql = "create role web login password 'same'; select lower(current_user)";
  const psql = [main, "fleet", "psql", "shop", "--dir", fleet.dir, "--", "-qAtc", sql];
  test.equal(
    (await runProgram(process.execPath, psql)).stdout,
    "postgres\n",
    "the superuser runs no tenant's function",
  );

  const branch = await run("branch shop try");
  const asWeb = ({ url }: typeof shop) => query({ url: url.replace(/app:[^@]+/, "web:same") }, "select 1");
  test.same(await asWeb(shop), [1]);
  await test.rejects(asWeb(branch), /password/, "no password opens two databases");
  await query(branch, "insert into t values (2)");
  test.same(await query(shop, "table t"), [1]);
  await test.rejects(query({ url: shop.url.replace("/shop?", "/try?") }, "select"), /password/);

  const { password } = await run<{ password: string }>("role create console --tenant fleet");
  const url = shop.url.replace(/app:[^@]+/, `console:${password}`).replace("/shop?", "/quorate?");
  test.ok((await query({ url }, "show tenants")).includes(shop.cluster));

  const scrape = async (token = readFileSync(`${fleet.dir}/monitoring.token`, "utf8")) => {
    const options = {
      ca: readFileSync(`${fleet.dir}/ca.pem`),
      headers: { authorization: `Bearer ${token}` },
    };
    return text(
      (await once(get(`https://${net}.1:7004/metrics`, { ...options, agent: false }), "response"))[0],
    );
  };
  test.match(await scrape("wrong"), /^this needs/);
  await run("node stop h1 --tenant shop --force");
  await until("its trouble", async () => (await scrape()).includes('{database="shop",kind="no_writes"} 1'));
  const served = await scrape();
  const alerts = readFileSync(new URL("../deploy/monitoring/fleet-alerts.yml", import.meta.url), "utf8");
  test.same(
    alerts.match(/quorate_\w+/g)?.filter((name) => !served.includes(`\n${name}`)),
    [],
  );

  await test.rejects(run("fleet drop shpo --yes"), /has no database shpo/);
  await run("fleet drop shop --yes");
  test.match(await run("fleet drop shop --yes"), { dropped: null }, "it may be repeated");
  await test.rejects(query(shop, "select"));
  test.same(await query(branch, "table t"), [1, 2]);
  test.same(readdirSync(paths("h1").node("")).sort(), [branch.cluster, "fleet"]);

  const back = await run("fleet restore shop");
  test.same(await query(back, "table t"), [1], "it had no leader and no backups, but its data was kept");
  await test.rejects(run("fleet purge shop"), /no backup is known to have all of it: add --yes/);
  await run("fleet purge shop --yes");
  test.same(readdirSync(`${fleet.dir}/hosts/h1/dropped`), []);
  test.same(await query(back, "table t"), [1], "the name means the dropped one");
  await test.rejects(run("fleet restore shop again"), /no host has its data any more/);
});
