// needs: postgres
/** Shared listeners and current reads, against fake servers. tests/long/near-gateway.slow.test.ts has the real ones. */
import { Random } from "@quorate/lab/random.ts";
import t, { type Test } from "tap";
import { type FakeClient, FakeCluster } from "./lib/fake-cluster.ts";

async function start(t: Test, seed: number, config: object = {}): Promise<FakeCluster> {
  const cluster = new FakeCluster(Random.stream(seed, "servers"), config);
  await cluster.worker.open([]);
  t.teardown(() => cluster.worker.close());
  return cluster;
}

const held = ({ worker }: FakeCluster): number =>
  [...worker.clients.values()].filter(({ branch }) => branch.server !== undefined).length;
const heard = ({ lines }: FakeClient): string[] => lines.flatMap((line) => /^A (.*)/.exec(line)?.[1] ?? []);
const lastWords = ({ lines }: FakeClient): string => lines.find((line) => line.startsWith("E SFATAL")) ?? "";

async function listeners(cluster: FakeCluster, channels: readonly string[]): Promise<FakeClient[]> {
  const clients: FakeClient[] = [];
  for (const channel of channels) {
    const client = await cluster.login();
    await client.ask(`LISTEN ${channel}`);
    clients.push(client);
  }
  await cluster.until("all to be parked", () => held(cluster) === 0);
  return clients;
}

t.test("more listeners than connections: none is lost, repeated or overtaken", async (t) => {
  for (let seed = 1; seed <= 10; seed++) {
    const cluster = await start(t, seed, { pool: { size: 2 } });
    const channels = ["a", "b", "a", "a", "b", "c"];
    const clients = await listeners(cluster, channels);
    const random = Random.stream(seed, "clients");
    for (let round = 0; round < 300; round++) {
      cluster.queue.push({ channel: random.pick(channels), payload: String(round) });
      void (random.chance(0.2) && random.pick(clients).send("select 1"));
      await cluster.step(random.pick([0, 0, 0, 250]));
    }
    const wanted = channels.map((name) =>
      cluster.queue.flatMap(({ channel, payload }) => (channel === name ? `${name}${payload}` : [])),
    );
    const count = wanted.flat().length;
    await cluster.until("the rest", () => held(cluster) === 0 && clients.flatMap(heard).length >= count);
    t.same(clients.map(heard), wanted, `seed ${seed}`);
    t.same(
      clients.flatMap(({ lines }) => lines.filter((line) => line.startsWith("E "))),
      [],
    );
    t.equal(
      [...cluster.backends].filter((each) => each.channels.size > 0).length,
      1,
      "one connection listens",
    );
  }
});

t.test(
  "a parked session's statements run where it listens, and the hub goes with the last one",
  async (t) => {
    const cluster = await start(t, 1);
    const [one, other] = (await listeners(cluster, ["a", "b"])) as [FakeClient, FakeClient];
    t.same(await one.ask("select pg_listening_channels()"), ["a"]);
    await one.ask("UNLISTEN a");
    cluster.queue.push({ channel: "a", payload: "1" }, { channel: "b", payload: "2" });
    await cluster.until("b", () => heard(other).length > 0);
    t.same([heard(one), heard(other), held(cluster)], [[], ["b2"], 0]);
    other.link.close();
    await cluster.until("the hub's end", () =>
      [...cluster.backends].every(({ channels }) => channels.size === 0),
    );
  },
);

t.test("a lost hub ends its sessions, and says why", async (t) => {
  const cluster = await start(t, 1);
  const clients = await listeners(cluster, ["a", "b"]);
  [...cluster.backends]
    .find(({ channels }) => channels.has("a"))
    ?.link()
    .close();
  await cluster.until("their end", () => cluster.worker.clients.size === 0);
  t.match(clients.map(lastWords), [/57P01.*notifications may have been lost/, /57P01/]);
});

t.test("if a mark can't be sent, the session stays as it is", async (t) => {
  const cluster = await start(t, 1);
  const [one, other] = (await listeners(cluster, ["a", "a"])) as [FakeClient, FakeClient];
  await other.ask("select 1");
  cluster.fails = /NOTIFY/;
  t.same(await one.ask("select 1"), ["XX000"], "its request fails");
  for (let round = 0; round < 20; round++) {
    await cluster.step(250);
  }
  t.equal(held(cluster), 1, "the other one keeps its connection");
  t.same(await other.ask("select pg_listening_channels()"), ["a"]);
  cluster.queue.push({ channel: "a", payload: "1" });
  await cluster.until("both to hear it", () => heard(one).length + heard(other).length >= 2);
  t.same([heard(one), heard(other)], [["a1"], ["a1"]]);
});

t.test("clients that leave at any step leave nothing behind", async (t) => {
  for (let seed = 1; seed <= 30; seed++) {
    const cluster = await start(t, seed, { pool: { size: 2 } });
    const random = Random.stream(seed, "clients");
    for (const client of await listeners(cluster, ["a", "b", "a"])) {
      client.send("select 1");
      for (let steps = random.below(12); steps > 0; steps--) {
        await cluster.step(random.pick([0, 1_000]));
      }
      client.link.close();
    }
    const isClean = (): boolean =>
      cluster.worker.clients.size === 0 &&
      [...cluster.backends].every(({ channels, link }) => channels.size === 0 || link().owner === undefined);
    await cluster.until(`seed ${seed}`, isClean);
  }
});

t.test("a current read waits for its follower, or goes to the leader", async (t) => {
  const cluster = await start(t, 1);
  const read = "select n from steps";
  const [current, eventual] = [
    await cluster.login({ "quorate.read": "current" }),
    await cluster.login({ "quorate.read": "eventual" }),
  ];
  cluster.committed = 5;
  t.same(await eventual.ask(read), ["follower 1"], "the control");
  t.same(await current.ask(read, read), ["follower 5", "follower 5"]);
  cluster.committed = 6;
  cluster.isReplaying = false;
  t.same(await current.ask(read), ["leader 6"]);
  cluster.isReplaying = true;
  cluster.fails = /leader_lsn/;
  t.same(await current.ask(read), ["leader 6"], "also if the leader doesn't tell its position");
});

t.test("a session that keeps its follower becomes current for each request", async (t) => {
  const cluster = await start(t, 1);
  const client = await cluster.login({ "quorate.read": "current" });
  await client.ask("select n from steps");
  const [session] = cluster.worker.clients.values();
  const follower = [...cluster.backends].find(({ port }) => port === 2);
  Object.assign(follower ?? {}, { hasLock: true });
  session?.branch.pinning.doubt();
  await client.ask("select n from steps");
  t.equal(held(cluster), 1);
  cluster.committed = 7;
  t.same(await client.ask("select n from steps"), ["follower 7"]);
  cluster.committed = 8;
  cluster.isReplaying = false;
  t.same(await client.ask("select n from steps"), ["57P03"]);
  cluster.isReplaying = true;
  t.same(await client.ask("select n from steps", "select n from steps"), ["follower 8", "follower 8"]);
});
