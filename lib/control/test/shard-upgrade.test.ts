/** The pure parts of a major upgrade with shards, and of "quorate shard list" and "shard remove". */
import { type TwinPlan, twinPlaces } from "@quorate/config/twin.ts";
import { nodeId } from "@quorate/consensus";
import { evenRanges } from "@quorate/sharding/map.ts";
import { test } from "tap";
import { withSteps } from "../src/jobs/steps.ts";
import { linesTo, reportByDefault } from "../src/report.ts";
import { waitForSlots } from "../src/shards/feeds.ts";
import { giveBackLines } from "../src/shards/layout.ts";
import { heaviestKeys, loadLines } from "../src/shards/load-view.ts";
import { differingDatabases, type Part, seatsOf } from "../src/upgrades/major/in-place-steps.ts";
import { mergeFindings } from "../src/upgrades/major/members.ts";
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

test("what blocks an upgrade on several shards is said once", async (t) => {
  const texts = ["old", "s1: slot f", "s1: app: p", "old", "s2: app: p", "s2: app: q"];
  const findings = texts.map((text) => ({ level: "blocks" as const, topic: "upgrade", text, mend: [] }));
  t.same(
    mergeFindings(findings, ["s1", "s2"]).map(({ text }) => text),
    ["old", "s1: slot f", "s1, s2: app: p", "s2: app: q"],
  );
});

test("the list says how isolated keys go back", async (t) => {
  const two = evenRanges(["s1", "s2"]);
  const cut = (low: number, shard: string) => [
    { low, shard: "s3" },
    { low: low + 1, shard },
  ];
  const lines = (...cuts: typeof two) =>
    giveBackLines({ database: "app", ranges: [...two, ...cuts].sort((a, b) => a.low - b.low) });
  t.same(lines(), []);
  t.match(lines(...cut(5_000, "s1")), [/reshard merge s3 --into s1 --database app$/]);
  t.match(lines(...cut(5_000, "s1"), ...cut(0x9000_0000, "s2")), [/isolate KEY .* s1 or s2/]);
});

test("a removal names the slots that it waits for, in its output and in its job", async (t) => {
  const said: string[] = [];
  const steps: unknown[] = [];
  reportByDefault(linesTo({ log: (line) => said.push(line), error: () => undefined }));
  const commit = async (step: unknown) => void steps.push(step);
  const wait = (timeoutMs: number, ...answers: string[][]) =>
    withSteps({ isResumed: false, check: () => undefined, recall: () => undefined, commit }, () =>
      waitForSlots(async () => answers.shift() ?? [], { database: "app", shard: "s3", timeoutMs }),
    );
  await wait(60_000);
  t.same([said, steps], [[], []]);
  await wait(60_000, ["a", "rl"], ["rl"], ["rl"]);
  t.match(said, [/s3: a, rl\. /, /s3: rl\. .*start it.*pg_drop_replication_slot/]);
  t.same(steps, [...said, "removing s3"]);
  t.equal(said.length, 2);
  await t.rejects(wait(0, ["rl"]), { code: "timed_out", message: /seen last: rl/ });
});
