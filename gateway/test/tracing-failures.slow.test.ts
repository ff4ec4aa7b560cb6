// needs: postgres
/** Traces of requests that fail, and of texts that are hard to read. */

import { startCollector } from "@quorate/lab/collector.ts";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import { message } from "@quorate/wire/build.ts";
import { fe } from "@quorate/wire/codec.ts";
import t from "tap";
import { startTestGateway } from "./lib/gateway.ts";
import { RawClient } from "./lib/raw-client.ts";

const { url, newTrace } = await startCollector(t);
const postgres = await startPostgres();
const server = { host: "127.0.0.1", port: postgres.port };
const tracing = { endpoint: url, ratio: 0 };
const gateway = await startTestGateway(server, { tracing, pool: { size: 1, waitMs: 1000 } });
const [client, other] = [await gateway.client(), await gateway.client()];
t.teardown(async () => {
  await gateway.close();
  await postgres.stop();
});

/** The error of each request in a trace. */
async function outcomes(trace: ReturnType<typeof newTrace>): Promise<string[]> {
  const last = newTrace();
  await client.query("");
  await client.query(`select ${last.comment}`);
  await last.has(/postgres/);
  return trace.named(/postgres/).map(({ attributes }) => attributes["error.type"] ?? "ok");
}
const codeOf = (work: Promise<unknown>) => work.catch(({ code }) => code);

t.test("a request that got no connection doesn't swallow the next one", async (t) => {
  const [failed, next] = [newTrace(), newTrace()];
  await other.query("begin");
  const code = await codeOf(client.query(`select $1::int ${failed.comment}`, [1]));
  await other.query("commit");
  await client.query(`select 1 ${next.comment}`);
  t.same(await outcomes(next), ["ok"]);
  t.same(await outcomes(failed), [code]);
  t.same(failed.named(/execute/), []);
});

t.test("a lost transaction shows its error, and its trace ends with it", async (t) => {
  const trace = newTrace();
  await client.query(`begin ${trace.comment}`);
  await client.query("create table lost ()");
  const held = [...gateway.worker.pools.values()].flatMap(({ servers }) => [...servers]);
  gateway.worker.options.transport.turn(() => held.find(({ holder }) => holder)?.close("it is lost"));
  const code = await codeOf(client.query("commit"));
  await client.query("select 1");
  t.same(await outcomes(trace), ["ok", "ok", code]);
});

t.test("a stray quote doesn't turn constants into words", async (t) => {
  const trace = newTrace();
  await t.rejects(client.query(`${trace.comment} select 'O'Brien', 'secret'`));
  t.same(await outcomes(trace), ["42601"]);
  t.notMatch(JSON.stringify(trace.named(/./)), /secret|Brien/);
});

t.test("nor does a character whose second byte is a backslash", async (t) => {
  const trace = newTrace();
  const raw = await RawClient.login(gateway.port, { user: "postgres", client_encoding: "SJIS" });
  raw.send(message(fe.query, Buffer.from(`select E'\x95\\', 'secret' ${trace.comment}\0`, "latin1")));
  await raw.until(1);
  raw.close();
  t.same(await outcomes(trace), ["ok"]);
  t.notMatch(JSON.stringify(trace.named(/./)), /secret/);
});

t.test("a comment may follow spaces", async (t) => {
  const trace = newTrace();
  await client.query(`\n  ${trace.comment} select 1`);
  t.same(await outcomes(trace), ["ok"]);
});

t.test("a banned query has its span", async (t) => {
  const trace = newTrace();
  const { queries } = gateway.worker.pools;
  await client.query("select 1 as banned");
  const fingerprint = queries.hottest().find(({ text }) => text.includes("banned"))?.fingerprint ?? 0;
  queries.bans.add({ fingerprint, by: "test", sinceMs: 0, untilMs: Number.POSITIVE_INFINITY });
  await t.rejects(client.query(`select 1 as banned ${trace.comment}`));
  await t.rejects(client.query(`select $1 as banned ${trace.comment}`, [1]));
  t.same(await outcomes(trace), ["57000", "57000"]);
});

t.test("a closed gateway opens no connection to ask for flushes", async (t) => {
  const closing = await startTestGateway(server, { tracing: { ...tracing, ratio: 1 } });
  await (await closing.client()).query("begin");
  const { pools, clients } = closing.worker;
  const held = [...pools.values()].flatMap(({ servers }) => [...servers]).find(({ holder }) => holder);
  const trace = [...clients.values()].find(({ branch }) => branch === held?.holder)?.trace;
  const timers = t.capture(pools, "later", pools.later);
  trace?.request.begins();
  trace?.committed("1 1 2 3");
  trace?.answered(false, 1);
  t.equal(timers.calls.length, 1, "it means to ask");
  await closing.close();
  const asked = t.capture(pools, "ofGateway", pools.ofGateway);
  await new Promise<void>((resolve) => pools.later(timers.calls[0]?.args[0] ?? 0, resolve));
  t.equal(asked.calls.length, 0);
});
