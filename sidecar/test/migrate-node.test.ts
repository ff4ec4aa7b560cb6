/** A node's files as the released sidecars left them: ea0cdf8, then c1ecebb3, then ea0cdf8 again. */
import { cpSync, existsSync, mkdirSync, readFileSync, renameSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { createLogger, readJsonFile, writeCheckedJson } from "@quorate/common";
import { lifeFile, type NodePaths, nodePaths } from "@quorate/config/node-paths.ts";
import { term } from "@quorate/consensus";
import t, { type Test } from "tap";
import { isOwnPromises } from "../src/migrate-node.ts";
import type { SidecarNodeOptions } from "../src/node-options.ts";
import { loadStores } from "../src/node-stores.ts";

const fixture = (name: string): string => join(import.meta.dirname, "fixtures", name);
const formerOf = ({ state }: NodePaths): string => join(state, "incarnation.json");
const dataIn = (file: string) => readJsonFile<{ data: Record<string, unknown> }>(file).data;
const ownLife = {
  incarnation: dataIn(formerOf(nodePaths(fixture("ea0cdf8"))))["incarnation"],
  admitted: true,
};
const logger = createLogger({ name: "sidecar", level: "error" });

function nodeOf(t: Test, release: string): NodePaths {
  const paths = nodePaths(t.testdir());
  cpSync(fixture(release), paths.root, { recursive: true });
  mkdirSync(join(paths.data, "pg_wal"));
  writeFileSync(join(paths.data, "pg_wal", "00000002.history"), "");
  return paths;
}

const load = (paths: NodePaths, id = "n1") =>
  loadStores({ config: { node: { id } }, paths, logger } as SidecarNodeOptions);

const change = (file: string, fields: object): Promise<void> =>
  writeCheckedJson(file, { ...dataIn(file), ...fields });

for (const [release, promised] of [
  ["ea0cdf8", 2],
  ["c1ecebb3", 3],
  ["back-to-ea0cdf8", 4],
] as const) {
  t.test(`${release}: the node keeps its life, its promise and its leader`, async (t) => {
    const paths = nodeOf(t, release);
    for (const start of ["first", "second"]) {
      const { stored } = await load(paths);
      t.match(stored, { ...ownLife, promise: { term: promised }, following: { leader: "n2" } }, start);
    }
    t.notOk(existsSync(formerOf(paths)));
  });
}

for (const release of ["ea0cdf8", "back-to-ea0cdf8"]) {
  t.test(`${release}: a crash after each step of the migration changes nothing`, async (t) => {
    const paths = nodeOf(t, release);
    const { stored } = await load(paths);
    const promise = readFileSync(paths.promise, "utf8");
    const [before, life] = [nodePaths(fixture(release)), join(paths.data, lifeFile)];
    cpSync(formerOf(before), formerOf(paths));
    t.same((await load(paths)).stored, stored, "before the old file was removed");

    cpSync(formerOf(before), formerOf(paths));
    rmSync(life);
    cpSync(before.data, paths.data, { recursive: true });
    t.same((await load(paths)).stored, stored, "before the incarnation was written");
    t.equal(readFileSync(paths.promise, "utf8"), promise);
    t.equal(dataIn(life)["promises"], dataIn(paths.promise)["name"]);
    t.notOk(existsSync(formerOf(paths)));
  });
}

t.test(
  "a copy of the first release that wasn't admitted stays so, also if its volume comes late",
  async (t) => {
    const paths = nodeOf(t, "ea0cdf8");
    await change(formerOf(paths), { admitted: false });
    renameSync(paths.data, `${paths.data}.away`);
    t.equal((await load(paths)).stored.incarnation, undefined);
    renameSync(`${paths.data}.away`, paths.data);
    t.has((await load(paths)).stored, { ...ownLife, admitted: false });
  },
);

t.test("data of the first release doesn't count if its incarnation is damaged", async (t) => {
  const paths = nodeOf(t, "ea0cdf8");
  writeFileSync(formerOf(paths), "{}");
  t.equal((await load(paths)).stored.admitted, false);
});

const losses: Record<string, (paths: NodePaths) => unknown> = {
  "a new promise file": ({ promise }) => writeCheckedJson(promise, { term: 0, coordinator: null }),
  "a promise below the data's term": ({ promise }) => change(promise, { term: 1 }),
  "promises of another name": ({ promise }) => change(promise, { name: "other" }),
  "no sign that the first release found this data": (paths) => rmSync(formerOf(paths)),
  "a copy that the first release began": (paths) => change(formerOf(paths), { admitted: false }),
  "another node's disk": ({ data }) => change(join(data, lifeFile), { node: "n2" }),
};
for (const [what, lose] of Object.entries(losses)) {
  t.test(`after going back, with ${what}, the data doesn't count`, async (t) => {
    const paths = nodeOf(t, "back-to-ea0cdf8");
    await lose(paths);
    const { stored } = await load(paths);
    t.equal(stored.admitted, false);
    t.not(stored.incarnation, ownLife.incarnation);
  });
}

t.test("nor does it with a state directory that is younger than its life", async (t) => {
  const seen = { promisedTerm: 4, dataTerm: 3, lifeBornAtMs: 1_000_000 };
  t.ok(isOwnPromises({ ...seen, stateBornAtMs: 1_001_000 }));
  t.notOk(isOwnPromises({ ...seen, stateBornAtMs: 1_060_000 }));
});

t.test("a life that the first release made up stays, if the cluster has come to count it", async (t) => {
  const paths = nodeOf(t, "back-to-ea0cdf8");
  const { incarnation } = dataIn(formerOf(paths));
  mkdirSync(join(paths.data, "quorate"));
  writeFileSync(join(paths.data, "quorate/ruleset"), JSON.stringify({ cohort: [{ id: "n1", incarnation }] }));
  t.not(incarnation, ownLife.incarnation);
  t.match((await load(paths)).stored, { incarnation, admitted: true });
  t.match((await load(paths)).stored, { incarnation, admitted: true });
});

t.test("the fields of a newer release outlast each rewrite", async (t) => {
  const paths = nodeOf(t, "c1ecebb3");
  const future = { future: { deep: [1] } };
  const life = join(paths.data, lifeFile);
  await Promise.all([paths.promise, life].map((file) => change(file, future)));
  await change(paths.memory, { ...future, follow: { ...Object(dataIn(paths.memory)["follow"]), ...future } });
  const { stores, stored } = await load(paths);
  await stores.promises.save(stored.promise && { ...stored.promise, term: term(9) });
  await stores.lives.admit(String(stored.incarnation));
  await stores.memory.keep({ operatorStopped: true });
  t.match(dataIn(paths.promise), { ...future, term: 9, format: 1 });
  t.match(dataIn(life), { ...future, format: 1 });
  t.match(dataIn(paths.memory), { ...future, follow: future, operatorStopped: true, format: 1 });
});
