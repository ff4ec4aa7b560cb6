// needs: postgres
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { setImmediate as turn } from "node:timers/promises";
import { tracingSchema } from "@quorate/config/gateway-config.ts";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import { serialize } from "pg-protocol";
import t from "tap";
import { parentIn } from "../src/facts/trace-parent.ts";
import { fixedServer } from "../src/route/leader-source.ts";
import { Sampler } from "../src/tracing/sampler.ts";
import { tracingOf } from "../src/tracing/tracing.ts";
import { startTestGateway } from "./lib/gateway.ts";

const id = "4bf92f3577b34da6a3ce929d0e0e4736";
const comment = (flags = "01") => `/*route='a',traceparent='00-${id}-00f067aa0ba902b7-${flags}'*/`;
const read = (sql: string) => parentIn(Buffer.from(sql), 0, sql.length);

let [status, received] = [200, ""];
const collector = createServer(async (request, response) => {
  const body = Buffer.concat(await request.toArray());
  received += body.toString("latin1");
  response.writeHead(status).end();
}).listen(0, "127.0.0.1");
await once(collector, "listening");
const postgres = await startPostgres();
const server = { host: "127.0.0.1", port: postgres.port };
const leaders = fixedServer(server.host, server.port);
const tracing = { endpoint: `http://127.0.0.1:${(collector.address() as AddressInfo).port}`, ratio: 0 };
const gateway = await startTestGateway(server, { tracing, metrics: { port: 0 }, pool: { size: 1 } }, leaders);
const [client, other] = [await gateway.client(), await gateway.client()];
t.teardown(async () => {
  await gateway.close();
  collector.close();
  await postgres.stop();
});

/** The protobuf that the collector gets for this work, and the number of spans in the client's trace. */
async function exported(work: Promise<unknown>): Promise<{ text: string; spans: number }> {
  received = "";
  await work;
  await client.query(""); // the driver reports an error before the request has ended
  await gateway.worker.options.tracing?.tracer?.flush();
  return { text: received, spans: received.split(Buffer.from(id, "hex").toString("latin1")).length - 1 };
}

async function somebodyWaits(): Promise<void> {
  while (!/pool_waiting\{.*\} 1/.test((await gateway.metrics()).text)) {
    await turn();
  }
}

t.test("comments, bounds and variables", async (t) => {
  t.equal(read(`select 1 ${comment()};\n`)?.traceId, id);
  t.equal(read(`${comment()} select 1 /* more */`)?.traceId, id);
  t.notOk(read(`select $$${comment()}$$`));
  t.notOk(read(comment().replace(id, "0".repeat(32))));
  const sampler = new Sampler(0.5, 1);
  t.same(
    [0, 1, 1000].map((ms) => sampler.decide(read(comment()), 1, ms)),
    ["yes", "limited", "yes"],
  );
  t.same(
    [0.6, 0.4].map((chance) => sampler.decide(undefined, chance, 1001)),
    ["no", "yes"],
  );
  t.notOk(tracingOf({}, {}));
  t.equal(tracingOf({}, { OTEL_TRACES_EXPORTER: "otlp", OTEL_TRACES_SAMPLER_ARG: "1" })?.ratio, 1);
  t.throws(() => tracingOf({}, { OTEL_TRACES_EXPORTER: "otlp", OTEL_TRACES_SAMPLER_ARG: "x" }), /0 to 1/);
});

t.test("a request joins its client's trace, without its values", async (t) => {
  const query = { name: "reused", text: `select 'secret', $1::text ${comment()}`, values: ["secret"] };
  const first = await exported(client.query(query));
  t.equal(first.spans, 2);
  t.match(first.text, /select/i);
  t.notMatch(first.text, /secret|error\.type/);
  t.equal((await exported(client.query(query))).spans, 0, "a reused statement leaves the old trace alone");
  t.equal((await exported(client.query(`select 1 ${comment("00")}`))).spans, 0);
  for (const [sql, values] of [
    ["select 1/0", []],
    ["selec $1", [1]],
  ] as const) {
    t.match((await exported(t.rejects(client.query(sql + comment(), [...values])))).text, /22012|42601/, sql);
  }
});

t.test("statements of one round trip share a span, so the first isn't blamed for the others", async (t) => {
  const messages = [`select now() ${comment()}`, "select pg_sleep(0.01)"].flatMap((text) => [
    serialize.parse({ text }),
    serialize.bind(),
    serialize.execute(),
  ]);
  const answered = new Promise((resolve, reject) =>
    client.query({
      submit: () => void client.connection.stream.write(Buffer.concat([...messages, serialize.sync()])),
      handleDataRow: () => undefined,
      handleCommandComplete: () => undefined,
      handleReadyForQuery: resolve,
      handleError: reject,
    }),
  );
  const { spans, text } = await exported(answered);
  t.equal(spans, 2);
  t.equal(text.match(/now\(\); select pg_sleep/g)?.length, 2, "the request names both, too");
});

t.test("a COMMIT without a comment belongs to its transaction's trace", async (t) => {
  await exported(client.query(`begin ${comment()}`));
  t.match(await exported(client.query("commit")), { spans: 2, text: /commit/i });
  t.equal((await exported(client.query("select 1"))).spans, 0);
});

t.test("a full pool and a missing leader are different waits", async (t) => {
  await other.query("begin");
  const queued = exported(client.query(`select 1 ${comment()}`));
  await somebodyWaits();
  await other.query("commit");
  t.match(await queued, { spans: 3, text: /wait for a connection/ });
  leaders.set({ ...leaders.view, leader: undefined });
  const held = exported(client.query(`select 1 ${comment()}`));
  await somebodyWaits();
  leaders.set({ ...leaders.view, leader: { ...server, node: "next", term: 1 } });
  t.match(await held, { spans: 3, text: /held for a leader/ });
});

t.test("the histogram counts the wait for a connection", async (t) => {
  const seconds = async () =>
    Number(/request_seconds_sum\S* (\S+)/.exec((await gateway.metrics()).text)?.[1]);
  await other.query("begin");
  const queued = client.query("select 1");
  await somebodyWaits();
  await other.query("select pg_sleep(0.3)");
  const before = await seconds();
  await Promise.all([other.query("commit"), queued]);
  t.ok((await seconds()) - before >= 0.3);
});

t.test("a new trace id needs no new parse", async (t) => {
  const { facts } = gateway.worker.pools;
  const before = facts.counts.parses;
  for (const digit of "123") {
    await client.query(`show work_mem ${comment("00").replace(id, digit.repeat(32))}`);
  }
  t.equal(facts.counts.parses - before, 1);
});

t.test("only OpenMetrics has exemplars", async (t) => {
  const get = async (accept: string) =>
    (await fetch(`http://127.0.0.1:${gateway.metricsPort}/metrics`, { headers: { accept } })).text();
  t.match(await get("application/openmetrics-text;q=0.5"), new RegExp(`trace_id="${id}".*# EOF\n$`, "s"));
  t.match(await get("application/openmetrics-text"), "# TYPE quorate_gateway_spans counter\n");
  for (const accept of ["*/*", "application/openmetrics-text;q=0, text/plain"]) {
    t.notMatch(await get(accept), /trace_id|EOF/);
    t.match(await get(accept), "# TYPE quorate_gateway_spans_total counter\n");
  }
  const untraced = await startTestGateway(server);
  t.teardown(() => untraced.close());
  t.equal((await untraced.metrics("openmetrics")).format, "prometheus", "and only while traces are on");
});

t.test("spans that the collector refuses are counted", async (t) => {
  status = 400;
  await exported(client.query(`select 1 ${comment()}`));
  t.match((await gateway.metrics()).text, /outcome="failed"\} 2/);
});

t.test("a closed gateway gives up its spans", async (t) => {
  const closing = await startTestGateway(server, { tracing });
  await (await closing.client()).query(`select 1 ${comment()}`);
  await closing.close();
  received = "";
  await closing.worker.options.tracing?.tracer?.flush();
  t.equal(received, "");
});

t.test("the collector's address holds no secret, because it is shown", async (t) => {
  const addresses = ["https://c/otlp", "https://me:secret@c", "https://c?key=secret"];
  t.same(
    addresses.filter((endpoint) => tracingSchema.safeParse({ endpoint }).success),
    ["https://c/otlp"],
  );
});
