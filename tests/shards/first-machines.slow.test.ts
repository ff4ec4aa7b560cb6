// needs: postgres, alone
// timeout: 40 minutes
/**
 * Machines get their first shard by tokens, under load, and then all its machines are replaced, and all shards
 * are restored. Nobody edits a file, not of a standalone gateway either.
 */
import { writeFileSync } from "node:fs";
import { readBackupCopy } from "@quorate/config/cluster-backup.ts";
import { machineFiles, secretFiles } from "@quorate/config/machine-files.ts";
import { quorate } from "@quorate/lab/clusters/cluster.ts";
import { GatewayProcesses } from "@quorate/lab/servers/gateway-process.ts";
import { type Test, test } from "tap";
import { LoopbackMachines } from "../lib/loopback-machines.ts";
import { done, type Growing, Orders, spreadOrders, valuesAt } from "./lib/growth.ts";

const sumsSql = "select count(*), sum(total) from orders";

const commandsAt =
  (machines: LoopbackMachines): Growing["quorate"] =>
  (...words) =>
    quorate(...words.toSpliced(words.includes("--") ? 1 : words.length, 0, "--dir", machines.file(1)));

/** node-postgres takes one host. */
const firstOf = (url: string): string => url.trim().replace(/(@[^,/]+)[^/]*/, "$1");

/** Its file names one node of home, and no shard. Returns its URL. */
async function startGateway(t: Test, machines: LoopbackMachines, url: string): Promise<string> {
  const gateways = new GatewayProcesses();
  t.teardown(() => gateways.end());
  const at = (name: string): string => machines.file(1, name);
  const { ca, cert, key } = machineFiles.tls;
  gateways.configure({
    listen: { port: machines.port(10) + 1 },
    workers: 2,
    authentication: { user: "quorate_gateway", passwordFile: at(secretFiles.gateway) },
    sidecarTls: { ca: at(ca), cert: at(cert), key: at(key) },
    sidecars: [{ host: "127.0.0.1", grpcPort: machines.port(1) + 3 }],
  });
  const { port } = await gateways.start();
  return url.replace(/@.*/, `@127.0.0.1:${port}/app`);
}

/** Onto one machine for each shard. */
async function restore(t: Test, file: string, moment: string, wanted: unknown[]): Promise<void> {
  const machines = await LoopbackMachines.start(
    t,
    1,
    true,
    undefined,
    ` --from-backup ${file} --to-time ${moment}`,
  );
  const at = commandsAt(machines);
  const before: Growing = { url: "", quorate: at };
  const add = async () => JSON.parse(await done(before, "shard", "add", "--json"));
  await machines.until("home", async () => /closed until s2/.test((await at("status")).stdout));
  const url = firstOf(await done(before, "url"));
  const listens = () => valuesAt(url, "select").then(Boolean, ({ code }) => code !== "ECONNREFUSED");
  await machines.until("the gateway", listens);
  await t.rejects(valuesAt(url, sumsSql), { code: "53300" });
  t.match(await at("database", "shard", "app"), { code: 1, stderr: /restore .* is unfinished/ });
  t.match(await at("shard", "add", "s3"), { code: 1, stderr: /restore .* is unfinished/ });
  const lost = await add();
  t.match(lost, { joined: false, waiting: [{ shard: "s2", tokens: { length: 1 } }] });
  await machines.join(2, 1, lost.tokens[0]);
  await machines.powerOff(2);
  await done(before, "shard", "remove", "s2");
  await machines.join(3, 1, (await add()).tokens[0]);
  t.match(await add(), { shard: "s2", joined: true });
  t.same(await valuesAt(url, sumsSql), wanted);
  await valuesAt(url, "alter table orders add note text");
  await valuesAt(url, "insert into orders (total) select 1 from generate_series(1, 20)");
  await valuesAt(url, "update orders set total = 4");
  t.notMatch(await done(before, "status"), /closed until/);
  await machines.until("the copy's own backups", async () => (await at("backup", "now")).code === 0);
}

test("machines get their first shard", async (t) => {
  const machines = await LoopbackMachines.start(t, 3, true);
  const at = commandsAt(machines);
  const before: Growing = { url: "", quorate: at };
  const json = async (...words: string[]) => JSON.parse(await done(before, ...words, "--json"));
  await done(before, "policy", "set", "two-zones");
  const urlOfAll = (await done(before, "url")).trim();
  const on = { ...before, url: firstOf(urlOfAll) };
  const standalone = await startGateway(t, machines, on.url);
  const orders = await Orders.start(t, on.url, standalone);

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
  await done(on, "tracing", "on", `http://127.0.0.1:${machines.port(10)}`, "--ratio", "0");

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

  await done(on, "switchover", "--shard", "main");
  t.same(await orders.check(t, "with a leader that the gateway's file doesn't name"), []);
});

test("shards on machines are restored by commands", async (t) => {
  const machines = await LoopbackMachines.start(t, 1, true);
  const before: Growing = { url: "", quorate: commandsAt(machines) };
  const on = { ...before, url: firstOf(await done(before, "url")) };
  writeFileSync(`${machines.root}/often.json`, JSON.stringify({ archive: { timeoutSeconds: 10 } }));
  await done(on, "backup", "set", `${machines.root}/often.json`);
  // It names no shard.
  const secretFile = `${machines.root}/backup.json`;
  writeFileSync(secretFile, await done(on, "secret", "backup"));
  const standalone = await startGateway(t, machines, on.url);
  const orders = await Orders.start(t, on.url, standalone);
  const { tokens } = JSON.parse(await done(on, "shard", "add", "--accept-limits", "--json"));
  await machines.join(2, 1, tokens[0]);
  await done(on, "shard", "add");
  await orders.check(t, "after shard add"); // one node can't restart unnoticed
  await spreadOrders(t, on, orders);
  await orders.stop();
  const sums = await valuesAt(standalone, sumsSql);
  t.same(await valuesAt(on.url, sumsSql), sums);
  const moment = new Date().toISOString();
  await valuesAt(on.url, "update orders set total = 0");
  await machines.until("a restore point", async () => (await on.quorate("restore")).code === 0);
  t.ok(readBackupCopy(machines.file(2)), "the shard follows the record's backup settings");
  await Promise.all([1, 2].map((machine) => machines.powerOff(machine)));
  await t.test("onto other machines", (t) => restore(t, secretFile, moment, sums));
});
