/** Real orchestrators and maps of 30 hosts, with clusters in memory. `npm test -- orchestrator/test/fleet-large.slow.test.ts` has 10,000 of them. */
import { createLogger, poll } from "@quorate/common";
import { FleetMap, type Tenant } from "@quorate/config/fleet-map.ts";
import { rulesetFor } from "@quorate/config/policy-text.ts";
import { coordinatorId, formatRuleset, nodeId, term } from "@quorate/consensus";
import { Random } from "@quorate/lab/random.ts";
import { FakeCluster } from "@quorate/lab/sidecars/fake-cluster.ts";
import type { NodeStatus, SidecarClient, Subscription } from "@quorate/proto";
import { addressProperties } from "@quorate/proto/coordination/addresses.ts";
import t from "tap";
import { watchersOf } from "../src/fleet/rendezvous.ts";
import { Share } from "../src/fleet/share.ts";

const count = Number(process.env["QUORATE_CLUSTERS"] ?? 100);
const random = new Random(Number(process.env["QUORATE_SEED"] ?? 1));
const log = createLogger({ name: "test", level: "silent" });
const peers = Array.from({ length: 30 }, (_, at) => ({ id: `h${at}`, zone: "abc".charAt(at % 3) }));
const named = (length: number, prefix: string) => Array.from({ length }, (_, at) => `${prefix}${at}`);
const clusters = new Map<string, FakeCluster>();
const members = ["a", "b", "c"].map((zone, at) => ({
  id: nodeId(`n${at + 1}`),
  zone,
  region: "local",
  properties: addressProperties("127.0.0.1", 10_001 + at, at + 1),
}));
const ruleset = { version: 1, text: formatRuleset(rulesetFor("majority", members, 1)) };

/** n1 leads term 2. */
function newTenant(name: string): [string, Tenant] {
  const cluster = FakeCluster.inMemory({ n1: "a", n2: "b", n3: "c" });
  const leader = cluster.node("n1");
  const nodes = [...cluster.nodes.values()].map((node, at) => {
    node.grpcPort = at + 1;
    node.postgres = "running";
    node.promise = { term: term(2), coordinator: coordinatorId("founder") };
    node.grantTerm = term(2);
    node.state = node === leader ? "elected" : "follower";
    node.following = node === leader ? undefined : leader.id;
    return { id: node.id, host: "127.0.0.1", grpcPort: node.grpcPort };
  });
  leader.rule = "2(n1,n2,n3)";
  leader.log = [
    { term: term(2), what: "term" },
    { term: term(2), what: "ruleset", ruleset },
  ];
  cluster.replicate();
  clusters.set(name, cluster);
  return [name, { name, id: `id-of-a-${name}`, nodes, databases: [{ name }] }];
}

/** Messages come in order, in a later turn. */
function connect(name: string, address: string): SidecarClient {
  const cluster = clusters.get(name) as FakeCluster;
  const node = cluster.node(`n${address.at(-1)}`);
  const watch: SidecarClient["watch"] = (_options, { status }) => {
    const subscription = { send: (each: NodeStatus) => void setImmediate(status, each) } as Subscription;
    node.watchers.add(subscription);
    subscription.send(node.status());
    return () => node.watchers.delete(subscription);
  };
  return { ...cluster.handlers(node), address, watch, close: () => undefined } as SidecarClient;
}

t.test(
  "three zones watch each cluster; shares are even; a new host takes only its own part",
  async (test) => {
    const shares = new Map<string, number>();
    const wrong = named(1_000, "c").filter((name) => {
      const chosen = watchersOf(name, peers);
      const ids = chosen.map(({ id }) => id);
      for (const id of ids) {
        shares.set(id, (shares.get(id) ?? 0) + 1);
      }
      const after = watchersOf(name, [{ id: "new", zone: "a" }, ...peers.toReversed()]);
      return (
        new Set(chosen.map(({ zone }) => zone)).size !== 3 ||
        after.some(({ id }) => id !== "new" && !ids.includes(id))
      );
    });
    test.same(wrong, []);
    test.same(
      [...shares.values()].filter((share) => Math.abs(share - 100) > 35),
      [],
    );
    test.same(
      watchersOf(
        "c",
        peers.filter(({ zone }) => zone === "a"),
      ).map(({ turn }) => turn),
      [0, 1, 2],
      "in one zone they take turns",
    );
  },
);

t.test(`${count} clusters get new leaders while orchestrators go and the map changes`, async (test) => {
  const map = new FleetMap();
  let shares = peers.map((peer) => ({ ...peer, share: new Share({ id: peer.id, peers, log, connect }) }));
  const change = async (tenants: [string, Tenant | null][], to = shares): Promise<void> => {
    const { changed } = map.apply({ fleet: "f", stamp: "", whole: false, tenants });
    await Promise.all(to.map(({ share }) => share.follow(map, changed)));
  };
  const endZone = (ended: string): void => {
    for (const { share } of shares.filter(({ zone }) => zone === ended)) {
      for (const name of share.watched.keys()) {
        share.remove(name);
      }
    }
    shares = shares.filter(({ zone }) => zone !== ended);
  };
  test.teardown(() => ["a", "b", "c"].map(endZone));
  const watchers = (name: string) => clusters.get(name)?.node("n1").watchers.size;
  const untouched = new Set(named(count, "c"));
  const some = (): string[] =>
    random
      .shuffle([...untouched])
      .slice(0, count / 10)
      .filter((name) => untouched.delete(name));
  const killLeaders = async (names: readonly string[], what: string): Promise<void> => {
    const hit = names.flatMap((name) => clusters.get(name) ?? []);
    const acknowledged = hit.filter((cluster) => cluster.write(3)).length;
    for (const cluster of hit) {
      cluster.crash("n1");
    }
    await poll(() => hit.every((cluster) => cluster.leader()), { what, timeoutMs: 600_000 });
    for (const cluster of hit) {
      cluster.restart("n1");
    }
    const follows = () =>
      hit.every(
        (cluster) => cluster.leader() && cluster.node("n1").log.length === cluster.leader()?.log.length,
      );
    await poll(follows, { what: "the old leaders to follow", timeoutMs: 600_000 });
    const kept = hit.filter(
      (cluster) => cluster.leader()?.log.filter((entry) => entry.what === "data").length === 3,
    );
    test.same(
      [acknowledged, kept.length],
      [names.length, names.length],
      `${names.length} leaders die at once, ${what}`,
    );
  };

  await change([...untouched].map(newTenant));
  test.same(new Set([...untouched].map(watchers)), new Set([3]), "each has three watchers");
  const sizes = shares.map(({ share }) => share.watched.size);
  test.comment(`a process watches ${Math.min(...sizes)} to ${Math.max(...sizes)} clusters`);
  await killLeaders(some(), "with three orchestrators each");

  const dropped = some();
  await change(dropped.map((name) => [name, null]));
  test.same(new Set(dropped.map(watchers)), new Set([0]), "nobody watches a dropped cluster");
  const added = named(count / 10, "new");
  await change(
    added.map(newTenant),
    shares.filter(({ zone }) => zone === "b"),
  );
  await killLeaders(added, "in new clusters that only one zone has heard of");

  endZone("a");
  endZone("b");
  await killLeaders(some(), "without the orchestrators of two zones");
  test.same(
    [...untouched].filter((name) => clusters.get(name)?.node("n2").calls.length !== 0),
    [],
    "all others were left alone",
  );
});
