// needs: postgres
/** `quorate queries` and `quorate tenants` on the production layout, over two nodes' gateways. */
import path from "node:path";
import { poll, run as runProgram } from "@quorate/common";
import type { QueriesResult, TenantsResult } from "@quorate/control/insight/queries-types.ts";
import { gatewayUrl } from "@quorate/control/providers/local/files.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { done, quorate, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import pg from "pg";
import t from "tap";

t.test("a query that became slow, and a busy tenant", async (test) => {
  const cluster = await TestCluster.prepare(test);
  const run = (line: string) => done(test, cluster, ...line.split(" "));
  const queries = async (): Promise<QueriesResult> => JSON.parse(await run("queries --json"));
  await run(`up --as-machines --nodes 2 --no-backup --base-port ${cluster.basePort} --detach`);
  const clients = await Promise.all(
    ["n1", "n2"].map(async (id) => {
      const url = new URL(gatewayUrl(cluster.open) as string);
      url.port = String(cluster.node(id).ports.pooler);
      const client = new pg.Client({ connectionString: url.href, application_name: "shop" });
      await client.on("error", () => undefined).connect();
      test.teardown(() => client.end());
      return client;
    }),
  );
  const [first, second] = clients as [pg.Client, pg.Client];
  const nap = async (seconds: number, times: number): Promise<void> => {
    for (let each = 0; each < times; each++) {
      await Promise.all(clients.map((client) => client.query("select pg_sleep($1), 'secret'", [seconds])));
    }
  };
  await poll(async () => (await queries()).gaps.length === 0, { what: "both gateways", timeoutMs: 60_000 });

  await nap(0, 50);
  const counted =
    "select sum(calls)::int as calls from pg_stat_statements where query like 'select pg_sleep%'";
  test.same((await first.query(counted)).rows, [{ calls: 100 }], "a new cluster has pg_stat_statements");
  test.same((await first.query("show log_lock_waits")).rows, [{ log_lock_waits: "on" }]);
  await test.rejects(first.query('select 1 / 0 as "\u001b[2J\nodd"'));
  const early = await queries();
  test.match(early, { gateways: ["n1", "n2"], gaps: [] });
  test.match(
    early.queries.find(({ query }) => query === "select pg_sleep(?), ?"),
    { calls: 100, rows: 100, errors: 0, database: "app" },
  );
  test.equal(early.queries.find(({ query }) => query.includes("odd"))?.errors, 1);

  // Reports of the same five seconds are merged, so the slow calls must reach into the next ones.
  await second.query("set app.tenant_id = 'acme'");
  await nap(0.5, 6);
  await poll(() => nap(0.5, 4).then(async () => (await queries()).slower.length > 0), {
    what: "the slowdown to be found",
    timeoutMs: 120_000,
  });
  const shown = await run("queries");
  test.match(shown, /SLOWER: [0-9a-f]{8} has taken .* now\):\n {2}select pg_sleep\(\?\), \?\n/);
  test.match(shown, '"?[2J?odd"', "control characters stay text");
  test.notMatch(shown, /secret/);

  const { tenants }: TenantsResult = JSON.parse(await run("tenants --json --limit 2"));
  test.same(tenants.map(({ key, application }) => key ?? application).sort(), ["app.tenant_id=acme", "shop"]);
  test.notMatch(await run("tenants --json --hide-keys"), /acme/);
  test.match((await quorate("queries", "--last", "2d", "--dir", cluster.dir)).stderr, /quorate history/);

  await withClient(cluster.superuser("n1", "app"), async (client) => {
    const dump = await runProgram(path.join(cluster.bin, "pg_dump"), [gatewayUrl(cluster.open) as string]);
    test.notMatch(dump.stdout, /pg_stat_statements/, "no dump has it");
    await client.query("create extension pg_stat_statements");
    test.ok(
      (await client.query("select from public.pg_stat_statements")).rowCount,
      "a program's own replaces it",
    );
  });
});
