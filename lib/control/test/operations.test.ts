/** Performing a row: its input, its refusals, and whose reporter gets its events. */
import { setImmediate } from "node:timers/promises";
import t from "tap";
import { z } from "zod";
import type { Target } from "../src/deployment/target.ts";
import { allRows, perform } from "../src/operations/index.ts";
import { performRow, row } from "../src/operations/row.ts";
import { planCluster } from "../src/providers/local/plan.ts";
import { deployLocally } from "../src/providers/local/provider.ts";
import { kubernetesProvider, machinesProvider } from "../src/providers/machines/provider.ts";
import { addToResult, done, type Event, type Reporter, say } from "../src/report.ts";

const silent: Reporter = { event: () => undefined };

function targetOf(kind: { shards?: string[]; remote?: true }): Target {
  const { shards, remote } = kind;
  const file = { ...planCluster({ cluster: "s1", binDir: "/" }), ...(shards && { shards }) };
  const local = deployLocally({ dir: "/nonexistent", file });
  return { open: async () => (remote ? { ...local, provider: machinesProvider } : local) };
}

t.test("bad input is refused before the cluster is looked for", async (t) => {
  const target = { open: () => Promise.reject(new Error("looked for")) };
  await t.rejects(perform("node stop", target, { id: 1 } as never, silent), {
    code: "bad_option",
    message: /^id: /,
  });
  await t.rejects(
    perform("switchover", target, { dryrun: true } as never, silent),
    /Unrecognized key: "dryrun"/,
  );
  await t.rejects(
    perform("toString" as never, target, {} as never, silent),
    /there is no operation "toString"/,
  );
  await t.rejects(perform("node stop", target, { id: "n1" }, silent), /looked for/, "control");
});

t.test("a row is refused for the deployment that lacks what it requires", async (t) => {
  const shards = ["s1", "s2"];
  await t.rejects(
    perform("shard list", targetOf({ remote: true }), {}, silent),
    /this cluster has no shards/,
  );
  await t.rejects(
    perform("shard join", targetOf({ shards }), { names: [] }, silent),
    /is for shards on machines/,
  );
  await t.rejects(
    perform("cluster upgrade --in-place", { ...targetOf({ shards }), shard: "s1" }, { major: 18 }, silent),
    /is for all shards/,
  );
  await t.rejects(
    perform(
      "cluster upgrade --major",
      { ...targetOf({ shards }), shard: "s1" },
      { major: 18, step: "copy" },
      silent,
    ),
    /is for all shards/,
  );
  await t.rejects(perform("switchover", targetOf({ shards }), {}, silent), { code: "wrong_shard" });
});

t.test("operations that would get past the register take no tenant", async (t) => {
  const open = () => Promise.reject(new Error("looked for"));
  const shop = { tenant: "shop", open };
  await t.rejects(perform("cluster upgrade --in-place", shop, { major: 18 }, silent), {
    message: `"cluster upgrade" is not for a fleet's database: use "quorate fleet upgrade"`,
  });
  await t.rejects(perform("cluster suspend", shop, {}, silent), /looked for/);
  await t.rejects(perform("cluster suspend", { tenant: "fleet", open }, {}, silent), /stays awake/);
  await t.rejects(perform("node add", { tenant: "fleet", open }, {}, silent), /keeps its nodes/);
  const forTenants =
    /^(history|doctor|sessions|session .+|locks|tables|indexes|vacuum|queries|tenants|status|logs|support-bundle|events|explain( --table)?|psql|switchover|failover|leader .+|backup (list|now|verify)|(role|secret|job|workflow|extension) .+|import( check)?|database (list|fix-ctype)|policy .+|node (add|remove|replace|stop|start|restart|kill|lives|accept|put-back|clear)|cluster (settings|set|restart|suspend|resume))$/;
  const forThisMachine = /^(prepare|up|down|certs init|node install-over)$/;
  for (const [name, { requires }] of Object.entries(await allRows())) {
    const isRefused = requires.some(({ capability, refusal }) => capability === "standalone" && refusal);
    t.equal(isRefused, !forTenants.test(name) && !forThisMachine.test(name), name);
  }
});

t.test("operations that run at the same time keep their events and steps apart", async (t) => {
  const talking = row({
    scope: "none",
    input: {},
    requires: [],
    async run({ dir }) {
      say(`  ${dir} begins`);
      await setImmediate();
      addToResult({ dir });
      say(`${dir} ends`);
      return done();
    },
  });
  const events: Record<string, Event[]> = { a: [], b: [] };
  const results = await Promise.all(
    ["a", "b"].map((dir) =>
      performRow("talk", talking, { dir }, {}, { event: (event) => void events[dir]?.push(event) }),
    ),
  );
  t.same(results[0], { done: true, dir: "a", steps: ["a begins", "a ends"] });
  t.same(events["b"], [
    { kind: "progress", text: "  b begins" },
    { kind: "progress", text: "b ends" },
  ]);
});

t.test("on Kubernetes a preference belongs in the spec, or the operator would undo it", async (t) => {
  const file = planCluster({ cluster: "shop", binDir: "/" });
  const target = { open: async () => ({ file, provider: kubernetesProvider }) };
  await t.rejects(perform("leader prefer", target, { reset: true }, silent), /change spec.leader/);
});

t.test("a job stores no empty values, so no job's input requires a field that may be empty", async (t) => {
  const lost = Object.entries(await allRows()).flatMap(([name, { job, input }]) =>
    Object.entries(job === undefined ? {} : input.shape)
      .filter(([, field]) => [[], {}, false].some((empty) => z.safeParse(field, empty).success))
      .filter(([, field]) => !z.object({ field }).safeParse({}).success)
      .map(([key]) => `${name}: ${key}`),
  );
  t.same(lost, []);
});
