import { mkdirSync } from "node:fs";
import { writeCheckedJson } from "@quorate/common";
import { type ClusterRecord, emptyRecord, type RecordedNode } from "@quorate/config/cluster-record.ts";
import { type JoinRequest, keyOf, tokenLifeMs } from "@quorate/config/joining.ts";
import type { Shared } from "@quorate/config/machine-files.ts";
import { nodePaths } from "@quorate/config/node-paths.ts";
import { isShard, ShardList } from "@quorate/config/shard-list.ts";
import { pendingRestore } from "@quorate/config/shard-origins.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import {
  firstTopology,
  mergeTopologies,
  type Topology,
  withNodes,
  withoutShard,
  withShard,
} from "@quorate/config/topology.ts";
import { nodeId } from "@quorate/consensus";
import { Random } from "@quorate/lab/random.ts";
import type { NodeStatus } from "@quorate/proto";
import t from "tap";
import { admit } from "../../src/cluster/admission.ts";
import type { RecordStore, Stored } from "../../src/cluster/record-store.ts";
import {
  admitFounder,
  dropShard,
  type Founding,
  founderFor,
  founderWelcome,
  inviteFounders,
} from "../../src/cluster/shard-founding.ts";
import { takeTopology } from "../../src/cluster/topology-handlers.ts";

const ports = { pooler: 5432, poolerRead: 5433, postgres: 5434, grpc: 5435, http: 5436 };
const nodeAt = (id: string, host = id): RecordedNode => ({
  id: nodeId(id),
  zone: "a",
  region: "local",
  host,
  ports,
  machine: host,
});
const from = (host: string, token: string, more: Partial<JoinRequest> = {}): JoinRequest => ({
  ...{ token, claim: host, host, ports, wish: {}, dryRun: false, canFound: true },
  ...more,
});
const nodes = [nodeAt("n1")];
const record: ClusterRecord = {
  ...emptyRecord,
  version: 7,
  settings: { max_prepared_transactions: 400 },
  nodes,
  topology: firstTopology("main", nodes),
  shards: { names: ["main"], adding: [] },
};
const invited = inviteFounders({ record, invitations: [] }, "s2", ["a", "b", "c"].map(keyOf), 0);
const founding = admitFounder(invited, from("m2", "b"), 0) as Founding;
const shared: Shared = {
  cluster: "main",
  app: { user: "app", database: "app" },
  secrets: { gateway: "secret" },
  backup: { repository: { type: "posix", path: "/backups" } },
};

t.test("the first machine with a token founds the shard, once", async (t) => {
  const welcome = founderWelcome(founding, shared, 0);
  t.has(welcome.shared, { cluster: "s2", secrets: shared.secrets, backup: { stanza: "main-s2" } });
  t.same(welcome.node.ports, { postgres: 5434, grpc: 5435, http: 5436 }, "it runs no gateway");
  t.has(welcome.record, { version: 1, settings: record.settings, nodes: [{ id: "s2n1" }] });
  t.equal(welcome.record.shards, undefined, "only home has members");
  t.same(welcome.founds, ["a", "c"].map(keyOf));

  const { stored } = founding;
  t.same(admitFounder(stored, from("m2", "b"), 0), founding, "its answer was lost");
  t.throws(() => admitFounder(stored, from("m3", "b"), 0), /used/);
  t.equal(admitFounder(stored, from("m3", "a"), 0), undefined);
  t.same(
    stored.invitations.map((each) => founderFor(stored, each)),
    [{ host: "m2", port: 5436 }, undefined, { host: "m2", port: 5436 }],
  );
  t.throws(() => inviteFounders(stored, "s2", [keyOf("d")], 0), /has founded s2 meanwhile/);
});

t.test("it gets the record's backup settings, and the way to its backup if home was restored", async (t) => {
  const origin = { origin: { ...shared, secrets: { cipherKey: "hidden" } }, point: "p", backupSet: "1F" };
  const restore = pendingRestore("p", { s2: origin }, "password");
  const backup = { revision: "r", settings: { fullEveryDays: 3 }, movedAt: "then", sealed: "keys" };
  const stored = { ...founding.stored, record: { ...founding.stored.record, restore, backup } };
  const welcomeWith = (replication: string) =>
    founderWelcome({ ...founding, stored }, { ...shared, secrets: { replication } }, 0);
  const welcome = welcomeWith("password");
  t.same(welcome.record.backup, {
    revision: "r",
    settings: { fullEveryDays: 3, stanza: "main-s2" },
    sealed: "keys",
  });
  t.same([welcome.restores, welcome.record.restore], [origin, undefined]);
  t.notMatch(JSON.stringify(restore), "hidden");
  t.throws(() => welcomeWith("rotated"), /restore home again/);
  t.doesNotThrow(() => inviteFounders(dropShard(stored, "s2"), "s2", [], 0), "a lost machine costs no name");
});

t.test("what can't found a shard", async (t) => {
  const refusals: [JoinRequest, number, RegExp][] = [
    [from("m2", "a"), tokenLifeMs, /older than an hour/],
    [from("m2", "a", { canFound: false }), 0, /release can't found s2/],
    [from("m2", "a", { wish: { observer: true } }), 0, /can't be an observer/],
    [from("m2", "a", { wish: { id: nodeId("n1") } }), 0, /begin with s2n/],
    [from("n1", "a"), 0, /address of n1/],
  ];
  for (const [request, nowMs, words] of refusals) {
    t.throws(() => admitFounder(invited, request, nowMs), words);
  }
  t.throws(() => admit(invited, from("m2", "a"), 0), /wrong/, "its token lets no machine into home");
});

t.test("nodes' names differ between shards, and only home's nodes run gateways", async (t) => {
  const invitations = [{ key: keyOf("a"), expiresAtMs: 1, wish: {} }];
  const shard: Stored = { record: founderWelcome(founding, shared, 0).record, invitations };
  const home: Stored = { record: founding.stored.record, invitations };
  const added = (stored: Stored, more = {}) => admit(stored, from("m3", "a", more), 0).record.nodes.at(-1);
  t.same([added(shard)?.id, added(shard)?.ports.pooler], ["s2n2", undefined]);
  t.same([added(home)?.id, added(home)?.ports.pooler], ["n2", 5432]);
  t.throws(() => added(shard, { wish: { id: "n2" } }), /begin with s2n/);
  t.throws(() => added(home, { wish: { id: "s2n1" } }), /another shard has a node s2n1/);
});

t.test("a dropped shard loses its tokens, its certificates and its name", async (t) => {
  const after = dropShard(founding.stored, "s2");
  t.same(after.invitations, []);
  t.same(after.record.revokedCertificates, [{ name: "s2n1", generation: 1 }]);
  t.throws(() => inviteFounders(after, "s2", [], 0), /name of a removed shard/);
  t.equal(dropShard(after, "main"), after, "home stays");
  const member = { ...founding.stored.record, shards: { names: ["main", "s2"], adding: [] } };
  t.throws(() => dropShard({ record: member, invitations: [] }, "s2"), /still a member/);
});

t.test("all shards end with every shard's present nodes, whatever was lost or repeated", async (t) => {
  const names = ["main", "s2", "s3"];
  for (let seed = 1; seed <= 200; seed++) {
    const random = new Random(seed);
    const first = withShard(withShard(withShard(firstTopology("main", nodes), "s2"), "s3"), "s4");
    const shards = names.map((name) => ({ name, host: name, copy: first, earlier: [first] }));
    type Shard = (typeof shards)[number];
    const any = (): Shard => shards[random.whole(0, names.length - 1)] as Shard;
    const take = (shard: Shard, other: Topology): void => {
      shard.copy = withNodes(mergeTopologies(shard.copy, other), shard.name, [nodeAt("n1", shard.host)]);
      shard.earlier.push(shard.copy);
    };
    const earlierOf = ({ earlier }: Shard) => earlier[random.whole(0, earlier.length - 1)] as Topology;
    for (let step = 0; step < 30; step++) {
      const [shard, kind] = [any(), random.whole(1, 6)];
      shard.host = kind <= 2 ? `${shard.name}-${step}` : shard.host;
      shard.copy = kind === 3 ? earlierOf(shard) : shard.copy; // a recovery has lost commits
      take(shard, earlierOf(any()));
    }
    const [home] = shards as [Shard];
    home.copy = withoutShard(home.copy, "s4");
    for (let round = 0; round < 3; round++) {
      for (const shard of shards) {
        shards.forEach((other) => void take(shard, other.copy));
      }
    }
    const seen = shards.map(({ copy }) => copy.shards.map(({ sidecars }) => sidecars[0]?.host).join());
    const wanted = shards.map(({ host }) => host).join();
    if (seen.some((each) => each !== wanted)) {
      return t.fail(`seed ${seed}: ${seen.join(" | ")}, not ${wanted}`);
    }
  }
  t.pass("200 seeds");
});

t.test("only the leader of a shard of the same home takes a topology, and writes only changes", async (t) => {
  let stored: Stored = { record, invitations: [] };
  let writes = 0;
  const recordStore = {
    refresh: async () => stored.record,
    async change(edit: (before: Stored) => Stored) {
      stored = edit(stored);
      writes += 1;
      return stored.record;
    },
  } as unknown as RecordStore;
  const config = { cluster: "main", node: { id: "n1" } } as SidecarConfig;
  const leading = {
    node: "n1",
    state: "leader",
    postgres: "running",
    controlAgeMs: 0,
    rule: "n1",
    followers: [],
  };
  const take = (other: Topology, state = "leader") =>
    takeTopology(
      { config, recordStore, status: () => ({ ...leading, state }) as unknown as NodeStatus },
      other,
    );
  const newer = founding.stored.record.topology as Topology;
  await t.rejects(take(newer, "follower"), /doesn't lead/);
  await t.rejects(take(firstTopology("other", nodes)), /no shard of other/);
  t.same(
    [await take(newer), await take(newer), await take(firstTopology("main", nodes))],
    [newer, newer, newer],
  );
  t.equal(writes, 1);
});

t.test("a machine becomes a shard by its record, and follows that", async (t) => {
  const dir = t.testdir();
  const config = { cluster: "main", dir, machine: { id: "m1" } } as SidecarConfig;
  const list = new ShardList(`${dir}/sidecar.json`, config);
  const write = (topology?: Topology) => writeCheckedJson(nodePaths(dir).record, { ...record, topology });
  mkdirSync(nodePaths(dir).state);
  await write();
  t.same([isShard(config), list.others()], [false, []]);
  await write(invited.record.topology);
  t.same([isShard(config), list.others()], [true, []], "a shard without nodes isn't listed");
  await write(founding.stored.record.topology);
  t.same(list.others(), [{ name: "s2", sidecars: [{ id: "s2n1", host: "m2", grpcPort: 5435 }] }]);
  const { places } = list.read();
  await write(founding.stored.record.topology);
  t.equal(list.read().places, places, "so connections to other shards stay");
});
