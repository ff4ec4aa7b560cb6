import { once } from "node:events";
import { mkdirSync } from "node:fs";
import { createServer } from "node:net";
import path from "node:path";
import { ChildRunner, createLogger, freePortRange, poll } from "@quorate/common";
import { nodeId } from "@quorate/consensus";
import t from "tap";
import { begunNode } from "../src/nodes/begun-node.ts";
import { withExit } from "../src/nodes/cohort.ts";
import { planNode, planOnFreePorts } from "../src/providers/local/membership.ts";
import {
  allPorts,
  contradiction,
  parseBasePort,
  parseNodeCount,
  parseZones,
  planCluster,
} from "../src/providers/local/plan.ts";

const base = { cluster: "main", binDir: "/bin" };

t.test("three nodes in three zones, one orchestrator each", async (test) => {
  const plan = planCluster(base);
  test.same(
    plan.nodes.map(({ id, zone, ports }) => [id, zone, ports.postgres]),
    [
      ["n1", "a", 5501],
      ["n2", "b", 5502],
      ["n3", "c", 5503],
    ],
  );
  test.same(
    plan.orchestrators.map(({ id, zone }) => [id, zone]),
    [
      ["o1", "a"],
      ["o2", "b"],
      ["o3", "c"],
    ],
  );
});

t.test("zones are taken in turn, and a zone without a node has no orchestrator", async (test) => {
  const five = planCluster({ ...base, nodes: 5 });
  test.same(
    five.nodes.map(({ zone }) => zone),
    ["a", "b", "c", "a", "b"],
  );
  const two = planCluster({ ...base, nodes: 2 });
  test.same(
    two.orchestrators.map(({ zone }) => zone),
    ["a", "b"],
  );
});

t.test("no port is used twice, however many nodes", async (test) => {
  for (const nodes of [1, 3, 9, 10, 20]) {
    const ports = allPorts(planCluster({ ...base, nodes })).map(({ port }) => port);
    test.equal(new Set(ports).size, ports.length, `${nodes} nodes`);
  }
});

t.test("options that can't be used are refused in words", async (test) => {
  test.throws(() => parseNodeCount("2.5"), { code: "bad_option" });
  test.throws(() => parseNodeCount("-1"), { code: "bad_option" });
  test.throws(() => parseZones("a,b,a"), /listed twice/);
  test.throws(() => parseZones(""), /empty name/);
  test.throws(() => parseBasePort("70000"), { code: "bad_option" });
  test.same(parseZones("a, b"), ["a", "b"]);
});

t.test("an existing cluster is only started as it is", async (test) => {
  const plan = planCluster({ ...base, nodes: 3, basePort: 6000 });
  test.equal(contradiction(plan, {}), undefined);
  test.equal(
    contradiction(plan, { nodes: 3, zones: ["a", "b", "c"], policy: "majority", basePort: 6000 }),
    undefined,
  );
  test.match(contradiction(plan, { nodes: 5 }), /3 nodes/);
  test.match(contradiction(plan, { zones: ["x", "y", "z"] }), /zones are a,b,c/);
  test.match(contradiction(plan, { policy: "any-n" }), /policy is majority/);
  test.match(contradiction(plan, { basePort: 7000 }), /base port is 6000/);
});

t.test("a child whose log can't be opened is started all the same", async (test) => {
  const log = createLogger({ name: "test", level: "silent" });
  const spec = { name: "x", args: ["-e", "process.exit(2)"], logFile: "/nonexistent/directory/x.log" };
  const child = new ChildRunner(spec, { log, fatalCodes: new Set([2]) });
  child.start();
  await poll(() => child.pid === undefined, { what: "it to run and end", timeoutMs: 20_000 });
  await child.stop(0);
  test.pass();
});

t.test("a child that misses something is started when that is there", async (test) => {
  const log = createLogger({ name: "test", level: "silent" });
  const volume = path.join(test.testdir({}), "volume");
  const program = `require("fs").existsSync(${JSON.stringify(volume)}) ? setInterval(() => 0, 1000) : process.exit(2)`;
  const child = new ChildRunner(
    { name: "x", args: ["-e", program] },
    { log, fatalCodes: new Set([2]), fatalPauseMs: 20 },
  );
  test.teardown(() => child.stop(0));
  child.start();
  await poll(() => child.pid === undefined, { what: "it to end", timeoutMs: 20_000, intervalMs: 1 });
  mkdirSync(volume);
  let pid: number | undefined;
  const lasts = (): boolean => {
    const same = pid !== undefined && pid === child.pid;
    pid = child.pid;
    return same;
  };
  await poll(lasts, { what: "it to run", timeoutMs: 20_000, intervalMs: 1_000 });
});

t.test("a node that is added gets a free name, free ports and the emptiest zone", async (test) => {
  const file = planCluster({ cluster: "c", binDir: "/b", nodes: 4, zones: ["a", "b", "c"], basePort: 5500 });
  const node = planNode({ file }, {});
  test.match(node, { id: "n5", zone: "b", ports: { postgres: 5505, grpc: 5515, http: 5525 } });
  const without = { file: { ...file, nodes: file.nodes.filter(({ id }) => id !== "n2") } };
  test.match(planNode(without, { zone: "z", observer: true }), { id: "n5", zone: "z", observer: true });
  const moved = { file: { ...file, nodes: file.nodes.slice(2) } };
  test.match(
    planNode(moved, {}),
    { id: "n5", ports: node.ports },
    "ports don't drift as the first nodes leave",
  );
  const ports = planNode(without, { id: "n2" }).ports;
  const taken = new Set(without.file.nodes.flatMap((each) => Object.values(each.ports)));
  test.notOk(Object.values(ports).some((port) => taken.has(port)));
  test.throws(() => planNode({ file }, { id: "n2" }), /already/);
  test.throws(() => planNode({ file }, { id: "N!" }), /not a node id/);
});

t.test("a new node gets no port of another program or shard", async (test) => {
  const basePort = await freePortRange(2);
  const file = planCluster({ cluster: "c", binDir: "/b", nodes: 3, basePort });
  const usual = planNode({ file }, {});
  const squatter = createServer().listen(usual.ports.postgres, usual.host);
  test.teardown(() => squatter.close());
  await once(squatter, "listening");
  const sibling = {
    file: { ...file, nodes: [{ ...usual, ports: { postgres: 1, http: 2, grpc: usual.ports.grpc } }] },
  };
  const { ports } = await planOnFreePorts([{ file }, sibling], { file }, {});
  test.not(ports.postgres, usual.ports.postgres);
  test.not(ports.grpc, usual.ports.grpc);
  test.equal(ports.http, usual.ports.http);
  test.equal(new Set(Object.values(ports)).size, 5);
});

t.test("a change that waits for a Postgres says why that doesn't start", async (test) => {
  const statuses = [{ node: nodeId("n4"), lastExit: "could not create any TCP/IP sockets" }];
  test.match(
    withExit({ reason: "Postgres of n4 is failed", failed: "n4" }, statuses),
    /failed \(could not create/,
  );
  test.equal(withExit({ reason: "Postgres of n4 is starting" }, statuses), "Postgres of n4 is starting");
});

t.test(
  "the node that an interrupted change had begun is gone on with, another one is not taken for it",
  async (test) => {
    const plan = planCluster({ ...base, nodes: 4 });
    const seen = { cohort: new Set(["n1", "n2", "n3"]), followers: new Set(["n2", "n3"]) };
    const everybody = { ...seen, cohort: new Set(["n1", "n2", "n3", "n4"]) };
    const marked = {
      nodes: plan.nodes.map((node) => (node.id === "n4" ? { ...node, adding: true as const } : node)),
    };
    const observer = {
      nodes: plan.nodes.map((node) => (node.id === "n4" ? { ...node, observer: true as const } : node)),
    };
    const begun = (...args: Parameters<typeof begunNode>) => begunNode(...args)?.id;
    test.equal(begun(plan, {}, seen), "n4", "it is not in the cohort yet");
    test.equal(begun(plan, {}, everybody), undefined);
    test.equal(
      begun(marked, {}, everybody),
      "n4",
      "it has got there, but whoever added it never heard of it",
    );
    for (const wish of [{ id: "n5" }, { zone: "c" }, { observer: true }]) {
      test.equal(begun(marked, wish, everybody), undefined, "another wish");
      test.equal(begun(plan, wish, seen), undefined);
    }
    test.equal(begun(marked, { id: "n4", zone: "a" }, everybody), "n4");
    test.equal(begun(plan, {}, { ...seen, cohort: new Set() }), undefined, "nothing is known of any cohort");
    test.equal(begun(observer, { observer: true }, seen), "n4", "an observer that doesn't stream yet");
    const streams = { ...seen, followers: new Set(["n2", "n3", "n4"]) };
    test.equal(begun(observer, { observer: true }, streams), undefined);
  },
);
