// needs: postgres
/**
 * An upgrade in place whose command dies after each of its requests, alone or with all nodes. The participants, their
 * files and their questions to each other are real. Postgres, pg_upgrade and the clock are not.
 * tests/in-place/interrupted.slow.test.ts has real cases.
 */
import { cpSync, existsSync, mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { PassThrough } from "node:stream";
import { createLogger, poll } from "@quorate/common";
import { majorOfNode } from "@quorate/config/majors.ts";
import { noLsn, term } from "@quorate/consensus";
import { followerStatus, leaderStatus } from "@quorate/lab/samples/statuses.ts";
import { playSidecar } from "@quorate/lab/sidecars/played.ts";
import type { InPlacePlan, InPlaceStep } from "@quorate/proto/in-place.ts";
import { addManagement, type OperationHandlers } from "@quorate/proto/management.ts";
import t, { type Test } from "tap";
import { type Stored, settleUpgrade, store, upgradePaths } from "../../src/in-place/files.ts";
import { Participant } from "../../src/in-place/participant.ts";
import { maxSilenceMs } from "../../src/in-place/rules.ts";
import { UpgradeWorkspace } from "../../src/in-place/workspace.ts";

t.setTimeout(300_000);

const ids = ["n1", "n2", "n3"] as const;
const upgradeId = "a".repeat(16);
const logger = createLogger({ name: "test", level: "silent" });
const ruleset = { version: 2, term: term(2), lsn: noLsn, text: "" };
const { signal } = new AbortController();

/** The requests of the command, in the order of reachDecision(). The node n1 leads. */
const requests = (
  [
    ["hold", ids],
    ["stop", ids],
    ["makeData", ids],
    ["ready", ["n2", "n3"]],
    ["decide", ["n1"]],
    ["switch", ids],
  ] as const
).flatMap(([step, nodes]) => nodes.map((id) => ({ step, id })));
const decisionAt = requests.findIndex(({ step }) => step === "decide");

/** The clock stands still, so that no node misses the command too early on a slow host. */
let nowMs = 0;
performance.now = () => nowMs;
UpgradeWorkspace.prototype.upgrade = async () => ({});
UpgradeWorkspace.prototype.finish = async () => undefined;

/** The participants of a node's earlier starts may still write, so their files stay until the process ends. */
const root = mkdtempSync(join(tmpdir(), "quorate-in-place-"));
process.once("exit", () => rmSync(root, { recursive: true, force: true, maxRetries: 10 }));

function writeData(directory: string, major: number): void {
  mkdirSync(join(directory, "global"), { recursive: true });
  writeFileSync(join(directory, "PG_VERSION"), String(major));
  writeFileSync(join(directory, "global/pg_control"), "");
}

class Node {
  readonly id: string;
  dir: string;
  address = "";
  isPostgresRunning = true;
  /** A seeded bug changes what the next sidecar finds. */
  spoil: (() => Promise<unknown>) | undefined;
  #participant: Participant | undefined;
  #starting: Promise<void> = Promise.resolve();
  readonly #handlers = {} as OperationHandlers;

  constructor(id: string, dir: string) {
    this.id = id;
    this.dir = dir;
    writeData(join(dir, "data"), 17);
    mkdirSync(join(dir, "state"));
    writeFileSync(join(dir, "sidecar.json"), '{"postgres": {"binDir": "/17"}}');
  }

  async start(test: Test): Promise<void> {
    const management = {
      handlers: this.#handlers,
      openSocket: () => new PassThrough(),
      hasCertificates: false,
      asked: () => undefined,
    };
    const played = await playSidecar(this.#status(), { more: (server) => addManagement(server, management) });
    test.teardown(() => played.stop());
    this.address = `127.0.0.1:${played.port}`;
    await this.#startSidecar();
  }

  get isHeld(): boolean {
    return this.#participant === undefined || this.#participant.hold !== undefined;
  }

  async ask(step: InPlaceStep | "hold", plan: InPlacePlan): Promise<void> {
    await this.#starting;
    if (step === "hold") {
      await this.#handlers.inPlaceHold(plan, signal);
      return;
    }
    await this.#handlers.inPlaceStep({ id: plan.id, step }, signal);
    if (step === "makeData" && this.id === plan.source.id) {
      writeData(upgradePaths(this.dir).upgraded, 18);
    }
  }

  /** The old participant can't be ended, so the node goes on in a copy of its directory. */
  restart(): Promise<void> {
    this.#participant = undefined;
    this.#starting = this.#starting.then(() => {
      this.#participant = undefined;
      cpSync(this.dir, `${this.dir}+`, { recursive: true });
      this.dir += "+";
      this.isPostgresRunning = false;
      return this.#startSidecar();
    });
    return this.#starting;
  }

  #status() {
    return this.id === "n1" ? leaderStatus("n1", { ruleset }) : followerStatus(this.id, "n1", { ruleset });
  }

  async #startSidecar(): Promise<void> {
    const { dir, id } = this;
    await this.spoil?.();
    const stored = await settleUpgrade(join(dir, "sidecar.json"), { dir, host: "" });
    const isCurrent = (): boolean => this.#participant === participant;
    const setRunning = (isRunning: boolean) => async (): Promise<void> => {
      this.isPostgresRunning = isCurrent() ? isRunning : this.isPostgresRunning;
    };
    const config = { dir, cluster: "main", node: { id }, postgres: { binDir: "/17" } };
    const node = {
      config,
      logger,
      status: () => this.#status(),
      submit: async () => undefined,
      memory: { current: { operatorStopped: false } },
      supervisor: {
        phase: "running",
        start: setRunning(true),
        stop: setRunning(false),
        hurry: () => undefined,
      },
    };
    const parts = { config, node, owner: undefined, restart: () => void (isCurrent() && this.restart()) };
    const participant = new Participant(
      parts as unknown as ConstructorParameters<typeof Participant>[0],
      stored,
    );
    this.#participant = participant;
    Object.assign(this.#handlers, participant.handlers);
    this.isPostgresRunning = participant.hold === undefined;
    participant.start();
  }
}

/** Three nodes that have got the first `count` requests. */
async function nodesAfter(test: Test, dir: string, count: number): Promise<Node[]> {
  const nodes = ids.map((id) => new Node(id, join(dir, id)));
  await Promise.all(nodes.map((node) => node.start(test)));
  for (const { step, id } of requests.slice(0, count)) {
    const node = nodes.find((each) => each.id === id);
    const plan = {
      id: upgradeId,
      major: 18,
      binDir: "/18",
      source: { id: "n1", address: nodes[0]?.address ?? "" },
      peers: nodes.filter((each) => each !== node).map(({ address }) => address),
      term: 2,
      rulesetVersion: 2,
    };
    // A node may have found out about the decision by itself.
    await node?.ask(step, plan).catch((error: unknown) => step === "switch" || Promise.reject(error));
  }
  return nodes;
}

/** Nobody helps the nodes. Returns what each one has when none is held any more. */
async function outcomeOf(nodes: readonly Node[]): Promise<string[]> {
  const isOver = (): boolean => nodes.every((node) => !node.isHeld && node.isPostgresRunning);
  await poll(isOver, { what: "the nodes to end the upgrade", timeoutMs: 2 * maxSilenceMs, intervalMs: 50 });
  return nodes.map(({ dir }) => {
    const { binDir } = JSON.parse(readFileSync(join(dir, "sidecar.json"), "utf8")).postgres;
    return `${majorOfNode(dir)} ${binDir}${existsSync(upgradePaths(dir).work) ? " and a copy" : ""}`;
  });
}

const faults: Record<string, (nodes: readonly Node[]) => Promise<unknown>> = {
  alone: async () => undefined,
  "with all nodes": (nodes) => Promise.all(nodes.map((node) => node.restart())),
};

for (const [title, fault] of Object.entries(faults)) {
  await t.test(`the command dies ${title}`, async (test) => {
    const dir = join(root, title);
    const clusters: Node[][] = [];
    for (let count = 1; count <= requests.length; count++) {
      const nodes = await nodesAfter(test, join(dir, String(count)), count);
      await fault(nodes);
      clusters.push(nodes);
    }
    nowMs += maxSilenceMs + 1;
    for (const [at, { step, id }] of requests.entries()) {
      const wanted = at < decisionAt ? "17 /17" : "18 /18";
      test.same(await outcomeOf(clusters[at] ?? []), [wanted, wanted, wanted], `after ${step} on ${id}`);
    }
  });
}

await t.test("control: a node that forgets its vote in a restart keeps the old version", async (test) => {
  const nodes = await nodesAfter(test, join(root, "control"), decisionAt);
  const [leader, , forgetful] = nodes as [Node, Node, Node];
  const { stored } = upgradePaths(forgetful.dir);
  const vote = await settleUpgrade(stored, { dir: forgetful.dir, host: "" });
  forgetful.spoil = () => store(forgetful.dir, { ...(vote as Stored), phase: "held" });
  await leader.ask("decide", vote as Stored);
  await forgetful.restart();
  test.same(await outcomeOf(nodes), ["18 /18", "18 /18", "17 /17"]);
});
