/** The pure parts of a major upgrade with shards, and of "quorate shard list". */
import { type TwinPlan, twinPlaces } from "@quorate/config/twin.ts";
import { nodeId } from "@quorate/consensus";
import { test } from "tap";
import { heaviestKeys, loadLines } from "../src/shards/load-view.ts";
import { differingDatabases, type Part, seatsOf } from "../src/upgrades/major/in-place-steps.ts";
import { freePortOffset } from "../src/upgrades/major/steps.ts";

const nodesOf = (shard: string, port: number) =>
  [1, 2].map((number) => ({
    id: `${shard}n${number}`,
    host: "h",
    ports: { postgres: 0, grpc: port + number },
  }));

test("home's leader asks all nodes before it decides, and all others can ask it", async (t) => {
  const parts = ["s1", "s2", "s3"].map((cluster, at) => ({
    shard: { file: { cluster, nodes: nodesOf(cluster, 10 * (at + 1)) } },
    leader: { node: `${cluster}n2`, term: at + 5 },
    programs: new Map(),
  })) as unknown as Part[];
  const goal = { major: 18, needsArchive: true, hasShards: true };
  const seats = seatsOf(parts, goal, "id", 1e12);
  const [decider, ...others] = seats;
  const asked = ({ plan }: (typeof seats)[number]) =>
    [plan.peers, Object.values(plan.shards?.peers ?? {})].flat(2);
  t.equal(decider?.name, "s1/s1n2");
  t.same(decider && asked(decider).sort(), others.map(({ address }) => address).sort());
  t.ok(others.every((each) => asked(each).includes("h:12")));
  t.same(
    seats.map(({ plan }) => plan.term),
    [5, 5, 6, 6, 7, 7],
  );
  t.equal(new Set(seats.flatMap(({ plan }) => Object.values(plan.shards?.identifiers ?? {}))).size, 3);
  t.equal(seatsOf(parts.slice(0, 1), { ...goal, hasShards: false }, "id", 0)[0]?.plan.shards, undefined);
  t.same(
    differingDatabases([
      { a: "1", b: "1", c: "1" },
      { a: "1", b: "2" },
    ]),
    ["b", "c"],
  );
});

test("twins never look for each other where the old shards still answer", async (t) => {
  const plan = {
    portOffset: 100,
    shards: [{ name: "s1", record: { nodes: nodesOf("s1", 10).slice(0, 1) } }],
  };
  const postgres = { socketDirectory: "/c/nodes/s1n1/run", port: 5 };
  const configured = [{ name: "s1", sidecars: [{ id: nodeId("s1n1"), host: "h", grpcPort: 11, postgres }] }];
  const at = (name: "in front" | "retired") =>
    twinPlaces(
      { plan: plan as unknown as TwinPlan, binDir: "", stage: { name, systemIdentifier: "1" } },
      configured,
    )?.[0]?.sidecars;
  const twin = {
    id: "s1n1",
    host: "h",
    grpcPort: 111,
    postgres: { socketDirectory: "/c/nodes/s1n1/twin/run", port: 105 },
  };
  t.same(at("in front"), [twin]);
  t.same(at("retired"), [twin, configured[0]?.sidecars[0]]);
  t.equal(
    freePortOffset(nodesOf("s1", 10).map((node) => ({ ...node, ports: { grpc: node.ports.grpc } }))),
    100,
  );
  t.equal(freePortOffset([10, 110, 310].map((grpc) => ({ host: "h", ports: { grpc } }))), 400);
});

test("the largest and the busiest keys are shown, as text", async (t) => {
  const sizes = [..."abcd"].flatMap((key, at) => [1, 2].map(() => ({ key, bytes: 1_000 * (at + 1) })));
  const load = [
    { key: "\u001b[2J", statements: 20, microseconds: 300 },
    { key: null, statements: 2, microseconds: 100 },
  ];
  const keys = heaviestKeys(sizes, load, 2);
  t.same(
    keys.map(({ bytes }) => bytes),
    [8_000, 6_000, 4_000, 0],
  );
  t.match(keys[3], { statementsPerSecond: 10, shareOfTime: 0.75 });
  const shard = {
    database: "app",
    shard: "s1",
    bytes: null,
    statementsPerSecond: 11,
    busySessions: 0.5,
    problem: null,
  };
  const text = loadLines([{ ...shard, keys }], 2).join("\n");
  t.match(text, /app +s1 +\? +11 +0\.50.*75 % +"\\u001b\[2J"/s);
  t.same(loadLines([], 0), []);
});
