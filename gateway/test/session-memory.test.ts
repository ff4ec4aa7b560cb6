// needs: postgres
/** What one client can make a gateway keep. */
import { poll } from "@quorate/common";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import t from "tap";
import { MemoryEstimate } from "../src/backend/memory-estimate.ts";
import { startTestGateway } from "./lib/gateway.ts";
import { RawClient } from "./lib/raw-client.ts";
import { answerOf, told, wire } from "./lib/scene.ts";
import { startShards } from "./lib/shards.ts";

const postgres = await startPostgres();
t.teardown(() => postgres.stop());
await postgres.sql("create table things (n int)");
const gateway = await startTestGateway({ host: "127.0.0.1", port: postgres.port }, { pool: { size: 1 } });
t.teardown(() => gateway.close());
const login = () => RawClient.login(gateway.port, { user: "postgres", database: "postgres" });

const megabyte = 2 ** 20;
const text = (n: number, bytes: number): string => `select ${n} -- ${"x".repeat(bytes)}`;

/** Returns how many of these requests have succeeded, and the first answer with an error. */
async function flood(
  client: RawClient,
  max: number,
  request: (n: number) => Buffer[],
): Promise<[number, string]> {
  for (let n = 0; n < max; n++) {
    client.send(...request(n), wire.sync());
    const answer = told(await client.until(1));
    if (answer.includes("E")) {
      return [n, answer];
    }
  }
  return [max, ""];
}

function keptBy(all: Iterable<{ estimateMemory(estimate: MemoryEstimate): void }>): number {
  const estimate = new MemoryEstimate();
  for (const each of all) {
    each.estimateMemory(estimate);
  }
  return estimate.take();
}

t.test("a session that never closes its statements ends, and its transaction is rolled back", async (t) => {
  const [client, other] = [await login(), await login()];
  await client.query("begin; insert into things values (1)");
  const [count, answer] = await flood(client, 200, (n) => [wire.parse(`s${n}`, text(n, 1_000_000))]);
  t.equal(answer, "E53200");
  t.ok(count > 120 && count < 150, `after ${count} statements`);
  t.ok(client.closed);
  t.equal(answerOf(await other.query("select count(*) from things")), "0");
  other.close();
});

t.test(
  "closed statements and portals, and replaced unnamed ones, stay neither with it nor in the pool",
  async (t) => {
    const client = await login();
    await client.query("begin");
    const used = (n: number, name: string): Buffer[] => [
      wire.parse(name, text(n, 2 * megabyte)),
      wire.describe("S", name),
      wire.bind(`p${n}`, name),
      wire.execute(`p${n}`),
      wire.closePortal(`p${n}`),
    ];
    t.same(await flood(client, 24, (n) => [...used(n, "s"), wire.closeStatement("s")]), [24, ""]);
    t.same(await flood(client, 3, (n) => used(n, "")), [3, ""]);
    const { clients, pools } = gateway.worker;
    t.ok(keptBy(clients.values()) < 3 * megabyte, "the session");
    t.ok(keptBy([...pools.values()].flatMap(({ servers }) => [...servers])) < 40 * megabyte, "the pool");
    client.close();
  },
);

t.test("open portals, settings and savepoints count", async (t) => {
  const client = await login();
  await poll(() => gateway.worker.clients.size === 1, { what: "the others to go", timeoutMs: 20_000 });
  const growth = async (...messages: Buffer[]): Promise<number> => {
    const before = keptBy(gateway.worker.clients.values());
    client.send(...messages);
    t.notMatch(told(await client.until(1)), /E/);
    await client.query("select"); // it waits until the gateway has looked at the settings
    return keptBy(gateway.worker.clients.values()) - before;
  };
  t.ok((await growth(wire.query("select set_config('my.own', repeat('x', 100000), false)"))) > 100_000);
  t.ok((await growth(wire.query(`begin; set my.other = 1; ${"savepoint s;".repeat(1_000)}`))) > 200_000);
  const portal = [wire.parse("", text(0, 100_000)), wire.bind("p", ""), wire.parse("", "select")];
  t.ok((await growth(...portal, wire.sync())) > 100_000);
  client.close();
});

t.test("a sharded session has the same limit", async (t) => {
  const { raw } = await startShards(t);
  const [client, other] = [await raw(), await raw()];
  await client.query("create table things (n int); select quorate.shard_table('things', 'n')");
  await client.query("begin; insert into things values (1), (2)");
  const [count, answer] = await flood(client, 40, (n) =>
    Array.from({ length: 50 }, (_, at) => wire.parse(`s${n}_${at}`, text(0, 12_000))),
  );
  t.match(answer, /E53200$/);
  t.ok(count > 20, `after ${count} requests`);
  t.equal(answerOf(await other.query("select count(*) from things")), "0");
  other.close();
});
