/** Which life of a node its data is: it lies in the data, so that neither is ever there without the other. */
import { mkdirSync, renameSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { lifeFile } from "@quorate/config/node-paths.ts";
import t, { type Test } from "tap";
import { LifeStore } from "../../src/life-store.ts";

function store(t: Test) {
  const root = t.testdir({ data: {} });
  const data = join(root, "data");
  const warnings: string[] = [];
  const onError = (message: string): unknown => warnings.push(message);
  const of = (node: string, promises = "these"): LifeStore =>
    new LifeStore({ node, data, promises, owner: undefined, onError });
  return { data, warnings, of, again: () => of("n1") };
}

t.test("each life has its own name, a copy counts when it was admitted", async (t) => {
  const { data, again } = store(t);
  const first = await again().begin(data, true);
  t.same(await again().load(), first);
  const second = await again().begin(data, false);
  t.not(second.incarnation, first.incarnation);
  t.same(await again().load(), { incarnation: second.incarnation, admitted: false });
  await again().admit(second.incarnation);
  t.same(await again().load(), { incarnation: second.incarnation, admitted: true });
});

t.test("a volume that is away for a while takes its life along", async (t) => {
  const { data, again } = store(t);
  const life = await again().begin(data, true);
  renameSync(data, `${data}.away`);
  mkdirSync(data);
  const between = await again().begin(data, false);
  t.not(between.incarnation, life.incarnation);
  renameSync(data, `${data}.copy`);
  renameSync(`${data}.away`, data);
  t.same(await again().load(), life);
});

t.test("data that is older than incarnations counts; what nobody can read does not", async (t) => {
  const { data, again, warnings } = store(t);
  const old = await again().load();
  t.equal(old.admitted, true);
  t.same(await again().load(), old, "and has a name from now on");
  t.same(warnings, []);
  writeFileSync(join(data, lifeFile), "{}");
  const unknown = await again().load();
  t.equal(unknown.admitted, false);
  t.not(unknown.incarnation, old.incarnation);
  t.equal(warnings.length, 1);
});

t.test("another node's data, copied as it was, is no life of this node", async (t) => {
  const { data, of, warnings } = store(t);
  const theirs = await of("n2").begin(data, true);
  const ours = await of("n1").load();
  t.not(ours.incarnation, theirs.incarnation);
  t.equal(ours.admitted, false);
  t.match(warnings, [/belongs to node n2/]);
});

t.test("data whose promises were lost is a new life: it has forgotten them", async (t) => {
  const { data, of } = store(t);
  const before = await of("n1", "first").begin(data, true);
  t.same(await of("n1", "first").load(), before);
  const after = await of("n1", "second").load();
  t.not(after.incarnation, before.incarnation);
  t.equal(after.admitted, false);
});
