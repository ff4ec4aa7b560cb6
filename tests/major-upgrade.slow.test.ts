// needs: postgres, other-majors
/** From PostgreSQL 17 to 18 and back under load, with one node. `npm test -- tests/major/faults.slow.test.ts` has three, and faults. */
import { existsSync } from "node:fs";
import { freePortRange } from "@quorate/common";
import { done, quorate, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import pg from "pg";
import t from "tap";
import { checkLogins, factsSql, makeShop, Shop, shopUrl, sql } from "./major/shop.ts";

t.test("there, back, and there for good", async (t) => {
  const cluster = await TestCluster.start(t, {
    asMachines: false,
    nodes: 1,
    major: 17,
    gateway: true,
    settings: { random_page_cost: "1.5" },
  });
  await makeShop(cluster);
  await sql(cluster.superuser("n1", "postgres"), "grant create on schema public to web");
  const before = await sql(shopUrl(cluster), factsSql);
  const words = ["cluster", "upgrade", "--major", "18"];
  const offset = (await freePortRange()) - cluster.basePort;
  const ports = `--port-offset=${offset}`;
  const twin = shopUrl(cluster, Number(new URL(cluster.url("n1")).port) + offset).replace(
    "/shop",
    "/postgres",
  );

  await sql(cluster.superuser("n1"), "create table keyless (n int); create publication all_of_it");
  await sql(cluster.superuser("n1", "postgres"), "create table misplaced ()");
  await sql(shopUrl(cluster), "create domain grabbing as int");
  const refused = await quorate(...words, ports, "--dir", cluster.dir);
  for (const name of ["keyless", "all_of_it", "misplaced", "domains of web"]) {
    t.match(refused.stdout + refused.stderr, new RegExp(`blocks .*${name}`));
  }
  t.same([refused.code, existsSync(`${cluster.dir}/nodes/n1/twin`)], [1, false], "nothing has begun");
  await sql(cluster.superuser("n1"), "drop table keyless; drop publication all_of_it");
  await sql(cluster.superuser("n1", "postgres"), "drop table misplaced");
  await sql(shopUrl(cluster), "drop domain grabbing");

  const shop = new Shop(t, cluster);
  const step = (major: number, ...more: string[]) =>
    shop.step(more.join(" "), major, () => done(t, cluster, ...words, ...more));
  // Other tests run at the same time.
  const patient = "--max-pause=20s";
  const refusesToLose = async (end: string, place: Parameters<typeof sql>[0]): Promise<void> => {
    await sql(place, "create table stray as select 1");
    const { code, stdout, stderr } = await quorate(...words, end, "--dir", cluster.dir);
    t.match(`${code} ${stdout}${stderr}`, /^1 .*blocks .*stray/s, `${end} would lose a table`);
    await sql(place, "drop table stray");
  };
  await sql(
    cluster.superuser("n1"),
    "grant set on parameter log_statement to web; alter role web createdb createrole",
  );
  await sql(
    cluster.superuser("n1", "shop"),
    "create role intern; grant intern to web with admin option; grant select on orders to intern",
  );
  await step(17, ports);
  await sql(cluster.superuser("n1"), "revoke set on parameter log_statement from web");
  await refusesToLose("--switch", shopUrl(cluster));
  await step(18, "--switch", patient);
  await t.rejects(
    sql(cluster.superuser("n1", "shop"), "delete from orders"),
    { code: "QR020" },
    "control: without a gateway",
  );
  await refusesToLose("--complete", cluster.superuser("n1", "shop"));
  const enterPostgres = async (): Promise<pg.Client> => {
    const client = new pg.Client(shopUrl(cluster).replace("/shop", "/postgres")).on("error", () => undefined);
    await client.connect();
    t.teardown(() => client.end());
    return client;
  };
  const admin = await enterPostgres();
  const versionOfAdmin = async () => (await admin.query("show server_version")).rows[0].server_version;
  await admin.query("create database later");
  t.match(await quorate(...words, "--reverse", "--dir", cluster.dir), {
    code: 1,
    stderr: /has the database later/,
  });
  await admin.query("drop database later");
  await sql(shopUrl(cluster), "revoke all on orders from intern; drop role intern");
  t.match(await quorate(...words, "--reverse", patient, "--dir", cluster.dir), {
    code: 1,
    stdout: /blocks .*role intern .* in: shop.*DROP OWNED BY intern/s,
  });
  t.match(await versionOfAdmin(), /^18/, "not even the first database has gone back");
  await sql(cluster.superuser("n1", "shop"), "reassign owned by intern to web; drop owned by intern");
  await step(17, "--reverse", patient);
  t.same(await sql(shopUrl(cluster), "select to_regrole('intern')"), [[null]], "the role stays dropped");
  t.match(await versionOfAdmin(), /^17/, "a session in postgres goes back with the others");
  await checkLogins(t, cluster);
  await refusesToLose("--cancel", twin);
  const idler = await enterPostgres();
  await idler.query("begin; select pg_current_xact_id()");
  await step(18, "--switch", patient, "--cancel-after=5s");
  await t.rejects(idler.query("commit"), "--cancel-after reaches a transaction in postgres");
  t.match(await versionOfAdmin(), /^18/, "and forth");
  await step(18, "--compare");
  // A single node has nobody to hand over to, so its restart ends open transactions.
  await shop.end();
  t.match(await done(t, cluster, ...words, "--complete"), /save "quorate secret backup" again/);
  t.same(
    await sql(shopUrl(cluster), factsSql),
    before,
    "roles, settings and owners are the same, and nothing is left",
  );
  t.match(await sql(cluster.url("n1"), "show server_version"), [[/^18/]], "at the node's own port");
});
