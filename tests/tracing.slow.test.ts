// needs: postgres
/** Traces of real clusters, switched on as docs/monitoring.md says. */
import { once } from "node:events";
import https from "node:https";
import { text } from "node:stream/consumers";
import { poll, readTlsFiles } from "@quorate/common";
import { accessOf } from "@quorate/control/deployment/deployment.ts";
import { done, quorate, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import { ShardedCluster } from "@quorate/lab/clusters/sharded-cluster.ts";
import { type Span, startCollector } from "@quorate/lab/collector.ts";
import pg from "pg";
import { type Test, test } from "tap";

async function connect(t: Test, config: string | pg.ClientConfig): Promise<pg.Client> {
  const client = new pg.Client(config).on("error", () => {});
  await client.connect();
  t.teardown(() => client.end());
  return client;
}

const switched = (client: pg.Client, to: string) =>
  poll(
    async () =>
      (await client.query("select current_setting('quorate_trace.commits') as is")).rows[0].is === to,
    { what: `traces ${to}`, timeoutMs: 20_000 },
  );
const shown = (spans: Span[]) =>
  spans
    .map(({ name, ms, attributes }) => `${name} ${ms.toFixed(2)} ms ${attributes["quorate.shard"] ?? ""}`)
    .join("\n");

test("a slow follower and a failover can be seen", async (t) => {
  const { url, newTrace } = await startCollector(t);
  const cluster = await TestCluster.start(t, { asMachines: false, gateway: true });
  const address = new URL(cluster.url(await cluster.leader()));
  address.port = String(cluster.open.file.gateways[0]?.ports.any);
  const client = await connect(t, address.href);
  const told: unknown[] = [];
  client.connection.on("parameterStatus", (message) => told.push(message));
  await client.query("create table marks (n int)");
  t.match((await quorate("tracing", "on", "nowhere", "--dir", cluster.dir)).stderr, /collector's address/);
  await done(t, cluster, "tracing", "on", url, "--ratio", "0");
  await switched(client, "on");

  const leader = await cluster.leader();
  const slow = cluster.ids.find((id) => id !== leader) as string;
  const follower = await connect(t, cluster.superuser(slow));
  const { pid } = (await follower.query("select pid from pg_stat_wal_receiver")).rows[0];
  const write = newTrace();
  process.kill(pid, "SIGSTOP");
  try {
    await client.query(`insert into marks values ($1) ${write.comment}`, [1]);
    await write.has(/flush/, 2);
  } finally {
    process.kill(pid, "SIGCONT");
  }
  const [commit] = (await write.has(/commit/)) as [Span];
  for (const { name, ms, parent } of await write.has(/flush/, 3)) {
    t.equal(parent, commit.id);
    t.ok(name === `follower flush ${slow}` ? ms > commit.ms + 200 : ms > 0 && ms <= commit.ms, name);
  }
  t.comment(shown(write.named(/./)));
  t.same(told, [], "the client sees nothing new");

  const read = newTrace();
  cluster.killPostgres(leader);
  await poll(async () => (await client.query(`select 1 ${read.comment}`)) && read.named(/held/).length > 0, {
    what: "a request that was held",
    intervalMs: 15,
    timeoutMs: 30_000,
  });
  t.comment(shown(read.named(/held/)));
  await done(t, cluster, "tracing", "off");
  await switched(client, "off");
});

test("a node's /metrics has its gateway's exemplars, in OpenMetrics only", async (t) => {
  const { url, newTrace } = await startCollector(t);
  const cluster = await TestCluster.start(t, { nodes: 1 });
  const { host, ports } = cluster.node("n1");
  const { tls } = accessOf(cluster.open);
  const scrape = async (accept: string): Promise<string> => {
    const where = { host, port: ports.http, path: "/metrics", headers: { accept }, agent: false };
    const [response] = await once(https.get({ ...where, ...(tls && readTlsFiles(tls)) }), "response");
    return `${response.headers["content-type"]}\n${await text(response)}`;
  };
  const openMetrics = "application/openmetrics-text";
  t.match(await scrape(openMetrics), /^text\/plain/, "without traces");

  await done(t, cluster, "tracing", "on", url, "--ratio", "0");
  const client = await connect(t, (await done(t, cluster, "url")).trim());
  await switched(client, "on");
  const read = newTrace();
  await client.query(`select 1 ${read.comment}`);
  await read.has(/^app$/);
  const page = await scrape(openMetrics);
  t.match(
    page,
    /^application\/openmetrics-text.*trace_id=.*\nquorate_leader\{.*\nquorate_orchestrator_.*\n# EOF\n$/s,
  );
  t.notMatch(page, /\n\n|# EOF\n.|_total counter|_total_total/);
  t.notMatch(await scrape("*/*"), /trace_id|EOF/);
});

test("a request over shards is one tree", async (t) => {
  const { url, newTrace } = await startCollector(t);
  const cluster = await ShardedCluster.start(t, { shards: 2, nodes: 1 });
  await cluster.sql("create table marks (id int); select quorate.shard_table('marks', 'id')");
  await cluster.run("tracing", "on", url, "--ratio", "0");
  const client = await connect(t, cluster.url);
  await switched(client, "on");
  const write = newTrace();
  await client.query(`insert into marks values (1), (2), (3), (4), (5), (6), (7), (8) ${write.comment}`);
  await write.has(/flush/);
  t.comment(shown(write.named(/./)));
  t.equal(write.named(/^app$/).length, 1);
  t.equal(new Set(write.named(/commit/).map(({ attributes }) => attributes["quorate.shard"])).size, 2);
  const [read, last] = [newTrace(), newTrace()];
  for (const id of [1, 2, 3, 4, 5, 6]) {
    await client.query(`select * from marks where id = $1 ${read.comment}`, [id]);
    await client.query({
      name: "reused",
      text: `select id from marks where id = $1 ${last.comment}`,
      values: [id],
    });
  }
  await t.rejects(client.query(`select 1/0 ${last.comment}`));
  t.same(
    (await last.has(/^app$/, 2)).map(({ attributes }) => attributes["error.type"]),
    [undefined, "22012"],
  );
  t.equal(read.named(/^app$/).length, 6);
});
