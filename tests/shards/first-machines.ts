/**
 * Machines get their first shard by tokens, under load, and then all its machines are replaced. Nobody edits a file.
 * With QUORATE_FROM_RELEASE the last release has made home.
 */
import { quorate } from "@quorate/lab/clusters/cluster.ts";
import { ensureRelease, lastRelease } from "@quorate/lab/machines/releases.ts";
import { test } from "tap";
import { LoopbackMachines } from "../lib/loopback-machines.ts";
import { done, type Growing, Orders, spreadOrders, valuesAt } from "./lib/growth.ts";

test("machines get their first shard", async (t) => {
  const release = process.env["QUORATE_FROM_RELEASE"] && (await ensureRelease(lastRelease));
  const machines = await LoopbackMachines.start(t, 3, true, release || undefined);
  const at = (...words: string[]) =>
    quorate(...words.toSpliced(words.includes("--") ? 1 : words.length, 0, "--dir", machines.file(1)));
  const before: Growing = { url: "", quorate: at };
  const json = async (...words: string[]) => JSON.parse(await done(before, ...words, "--json"));
  if (release) {
    t.match(await at("shard", "add", "--accept-limits"), { code: 1, stderr: /cluster upgrade/ });
    machines.release = undefined;
    for (const machine of [3, 2, 1]) {
      await machines.powerOff(machine);
      machines.boot(machine);
      await machines.until("a whole cluster", async () => {
        const { nodes } = await json("status");
        return nodes.filter(({ streaming }: { streaming: boolean }) => streaming).length >= 2;
      });
    }
    await machines.until("the upgrade", async () => (await at("cluster", "upgrade")).code === 0);
  }
  await done(before, "policy", "set", "two-zones");
  const urlOfAll = (await done(before, "url")).trim();
  // node-postgres takes one host.
  const on = { ...before, url: urlOfAll.replace(/(@[^,/]+)[^/]*/, "$1") };
  const orders = await Orders.start(t, on.url);

  t.match(await at("shard", "add"), { code: 1, stderr: /--accept-limits/ });
  const first = await json("shard", "add", "--accept-limits");
  t.match(first, { shard: "s2", joined: false, tokens: { length: 3 } });
  t.ok((await json("status")).leader, "until a machine comes, it is a cluster as before");
  // Through any of home's machines, in any order, and at once.
  await Promise.all([machines.join(4, 2, first.tokens[2]), machines.join(5, 3, first.tokens[0])]);
  const second = await json("shard", "add");
  t.match(second, { shard: "s2", joined: false, tokens: { length: 1 } });
  await machines.join(6, 1, first.tokens[1]);
  t.match(await json("shard", "add"), { shard: "s2", joined: true });
  t.same(await orders.check(t, "after shard add"), [], "clients notice nothing");
  t.equal((await done(on, "url")).trim(), urlOfAll);
  t.match(await json("status", "--shard", "s2"), { ruleset: { policy: "two-zones", cohort: { length: 3 } } });

  await spreadOrders(t, on, orders);
  t.equal((await done(on, "psql", "--", "-Atc", "select min(total) from orders where id < 20")).trim(), "2");
  await done(on, "tracing", "on", "--endpoint", `http://127.0.0.1:${machines.port(10)}`, "--ratio", "0");

  await t.test("every machine of the shard is replaced", async (t) => {
    for (const old of [4, 5, 6]) {
      const { id } = JSON.parse(machines.text(old, "sidecar.json")).node;
      const { token } = await json("node", "add", "--shard", "s2");
      await machines.join(old + 3, old, token);
      const cohortSize = async () => (await json("status", "--shard", "s2")).ruleset.cohort.length;
      await machines.until("a fourth node", async () => (await cohortSize()) === 4);
      await done(on, "node", "remove", id, "--shard", "s2");
      await machines.powerOff(old);
      t.same(await orders.check(t, `without ${id}`), []);
    }
    await valuesAt(on.url, "update orders set total = 3 where id < 20");
    const since = new Date().toISOString();
    const hasPoint = async () => (await json("status")).restorePoint?.newest?.at > since;
    await machines.until("home's leader to reach the new machines for a restore point", hasPoint);
  });
});
