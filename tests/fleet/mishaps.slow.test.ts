// needs: postgres, other-majors, strace, alone
// timeout: 60 minutes
/** The register, fleet.json and a host disagree. Each cluster has one node. */
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync, globSync, readdirSync, readFileSync, renameSync, rmSync, writeFileSync } from "node:fs";
import { livePid, sendSignal } from "@quorate/common";
import { loadHostConfig } from "@quorate/config/host-config.ts";
import { nodeId } from "@quorate/consensus";
import { archiveNow } from "@quorate/control/backups/restore.ts";
import { makeNodeAt } from "@quorate/fleet/clusters.ts";
import {
  changeFleet,
  clusterIn,
  openFleet,
  registerClusterOf,
  saveFleet,
} from "@quorate/fleet/fleet-file.ts";
import { configureHosts } from "@quorate/fleet/hosts.ts";
import { greet, order } from "@quorate/fleet/orders.ts";
import t from "tap";
import { assertWithin } from "../../scripts/lib/time-bound.ts";
import { query, testFleet, until } from "./lib.ts";

await using fleet = testFleet(t);
const { run, net, dir, listed } = fleet;
const [host, paths] = [nodeId("h1"), fleet.paths("h1")];
const now = () => openFleet({ dir });
const names = async () => (await listed()).map(({ name }) => name);
await run(`fleet up --host h1=${net}.1/a`);

await t.test("a node that the register lacks gets a name, and blocks no slot", async (test) => {
  // So it is when `create` has lost its lock at a failover, and continues after `tend` has removed its cluster.
  const cluster = "c0123456789abcdef";
  await makeNodeAt(now(), cluster, { host, slot: 1 }, { settings: {} });
  await run("fleet tend");
  await test.resolves(run("fleet create shop"));
  test.same(await names(), [`found-${cluster}`, "shop"]);
  await run(`fleet drop found-${cluster} --yes`);
  test.notOk(readdirSync(paths.served).includes(cluster));
  await order(now(), host, "remove", { cluster });
});

await t.test("a template's own settings don't keep its spares stale", async (test) => {
  const shop = await run("fleet create shop");
  await query(shop, "create table t (); alter table t enable row level security, force row level security");
  await query(shop, "alter database app set role = app");
  await test.resolves(order(now(), host, "digest", shop));
});

await t.test("tend reports a database that has lost all nodes, and replaces such a spare", async (test) => {
  await run("fleet spares 1");
  const lost = await listed();
  await run("fleet down");
  for (const { cluster, name } of lost) {
    renameSync(paths.node(cluster), `${dir}/${cluster}`);
    if (name === null) {
      rmSync(`${paths.served}/${cluster}`);
    }
  }
  await run("fleet up");
  await test.rejects(run("fleet tend"), /shop: all its nodes are lost/);
  const [shop, spare] = await listed();
  test.same([spare?.name, spare?.cluster === lost[1]?.cluster], [null, false]);
  renameSync(`${dir}/${shop?.cluster}`, paths.node(shop?.cluster ?? ""));
  await test.resolves(run("fleet tend"), "the disk was only not mounted");
});

await t.test("an old fleet.json is refused, also when a new host has raised its version", async (test) => {
  await test.rejects(configureHosts({ ...now(), keeper: [{ host, slot: 9 }] }), /out of date/);
  const copy = now();
  await run(`fleet init --host h2=${net}.2/b`);
  const newest = now();
  await configureHosts(newest);
  await saveFleet(copy);
  await run(`fleet init --host h3=${net}.3/b`);
  await run(`fleet init --host h4=${net}.4/c`);
  const { version, hosts, earlier } = now();
  test.ok(version > newest.version);
  await test.rejects(run("fleet tend"), /out of date/);
  const config = { ...loadHostConfig(`${dir}/hosts/h1`), version, hosts };
  const [cert, key] = [readFileSync(paths.tls.cert, "utf8"), readFileSync(paths.tls.key, "utf8")];
  await test.rejects(order(now(), host, "configure", { config, earlier, cert, key }), /out of date/);
  writeFileSync(`${dir}/fleet.json`, JSON.stringify({ ...newest, dir: undefined, earlier: undefined }));
  await test.resolves(
    configureHosts(await changeFleet(now(), () => ({ hosts: copy.hosts }))),
    "a file without digests works",
  );
});

await t.test("an expired certificate is named, and its host isn't given up", async (test) => {
  const { authority } = now();
  writeFileSync(`${dir}/signer.pem`, authority.cert + authority.key);
  const expire = (file: string, key = file) => {
    const x509 = (words: string, input = "") =>
      execFileSync("openssl", `x509 -copy_extensions copy ${words}`.split(" "), { input, encoding: "utf8" });
    const request = x509(`-x509toreq -in ${file} -key ${key}`);
    const cert = x509(`-req -CA ${dir}/signer.pem -days 0`, request);
    writeFileSync(file, readFileSync(file, "utf8").replace(/^.*?END CERTIFICATE-+\n/s, cert));
    return until("the expiry to show", async () => /expired/.test(await greeting()));
  };
  const greeting = () => order(now(), host, "hello", {}).catch(String);
  await expire(`${dir}/operator.pem`);
  await test.rejects(run("fleet list"), /operator.pem has expired: "quorate fleet tend"/);
  await run("fleet tend");
  const { tls } = paths;
  const good = readFileSync(tls.cert);
  await expire(tls.cert, tls.key);
  const advice = /certificate of h1 has expired: run .* then copy/;
  test.match(await run("fleet hosts"), { warnings: [advice] });
  await test.rejects(run("fleet restore fleet --yes"), advice);
  writeFileSync(tls.cert, good);
  await until("the good one", async () => /isReady/.test(await greeting()));
});

await t.test("a copy of the map that is older than the archive doesn't win", async (test) => {
  const isCopied = ({ cluster }: { cluster: string }) =>
    until(
      "the copy of the map",
      () =>
        existsSync(paths.map) &&
        readFileSync(paths.map, "utf8").split(cluster).slice(1).join().includes("shop"),
    );
  await run("fleet spares 0");
  const first = await run("fleet create shop");
  await isCopied(first);
  const old = readFileSync(paths.map, "utf8");
  await run("fleet drop shop --yes");
  const shop = await run("fleet create shop");
  await isCopied(shop);
  await until("a backup", async () => (await run<unknown[]>("backup list --tenant fleet")).length > 0);
  await archiveNow(clusterIn(now(), registerClusterOf(now())));
  await run("node stop h1 --force --tenant fleet");
  writeFileSync(paths.map, old);
  await run("fleet restore fleet --yes");
  test.same(
    (await listed()).map(({ name, cluster }) => [name, cluster]),
    [["shop", shop.cluster]],
  );
});

await t.test("a missing or damaged backup of the fleet's own cluster changes nothing", async (test) => {
  await until("a backup", async () => (await run<unknown[]>("backup list --tenant fleet")).length > 0);
  await run("node stop h1 --force --tenant fleet");
  const state = () => [now(), readdirSync(paths.node("")), readdirSync(paths.served)];
  const [before, repository] = [state(), `${dir}/backup/${now().keeperRepository}`];
  renameSync(repository, `${repository}.away`);
  await test.rejects(run("fleet restore fleet --yes"), /nothing was changed/);
  test.same(state(), before);
  rmSync(repository, { recursive: true, force: true });
  renameSync(`${repository}.away`, repository);
  // The list of backups and their manifests stay good.
  for (const file of globSync(`${repository}/**/bundle/*`)) {
    writeFileSync(file, "damaged");
  }
  await test.rejects(run("fleet restore fleet --yes"), /nothing was changed/);
  test.same(state(), before);
  await run("node start h1 --tenant fleet");
  test.same(await until("the old node to lead", () => names().catch(() => undefined)), ["shop"]);
});

await t.test("up does its work without a dead host", async (test) => {
  await run(`fleet up --host h5=${net}.5/a`);
  const pid = Number(livePid(fleet.paths("h5").pidFile("agent")));
  sendSignal(pid, "SIGSTOP");
  const startMs = performance.now();
  await test.rejects(run("fleet up"), /is up, with 1 host.*h5 doesn't answer/s);
  assertWithin(test, performance.now() - startMs, 60_000, "fleet up");
  sendSignal(pid, "SIGCONT");
});

await t.test("an empty host that an old copy has made doesn't lock out the true fleet.json", async (test) => {
  const [file, config] = [fleet.paths("h5").config, loadHostConfig(`${dir}/hosts/h5`)];
  writeFileSync(file, JSON.stringify({ ...config, keeper: [{ host, slot: 9 }] }));
  test.same(await configureHosts(await changeFleet(now(), () => ({}))), []);
  test.same(loadHostConfig(`${dir}/hosts/h5`).keeper, config.keeper);
});

await t.test("a host whose disk hangs holds up no other, and gets no node", async (test) => {
  const pid = livePid(fleet.paths("h5").pidFile("agent"));
  const words = `-f -p ${pid} -o /dev/null -e trace=fsync,fdatasync -e inject=fsync,fdatasync:delay_enter=300s`;
  const strace = spawn("strace", words.split(" "));
  test.teardown(() => void strace.kill("SIGKILL"));
  await once(strace.stderr, "data");
  test.match(await configureHosts(now()), [{ id: "h5", text: /disk hangs/ }]);
  test.match((await run("fleet create wiki")).seats, [{ host }]);
  await run("fleet drop wiki --yes");
  strace.kill("SIGKILL");
  await until("the write to end", async () => (await greet(now(), "h5")).cannotWrite === false);
});

await t.test("an upgrade fails if a node can't be given the host's PostgreSQL", async (test) => {
  const file = paths.nodeConfig((await run("fleet create shop")).cluster);
  const good = readFileSync(file);
  writeFileSync(file, "damaged");
  await test.rejects(run("fleet upgrade"), /h1 couldn't give its PostgreSQL to 1 node/);
  writeFileSync(file, good);
  await test.resolves(run("fleet upgrade"));
});

await t.test("a host that can't write holds up neither tend nor its drain", async (test) => {
  const blog = await run("fleet create blog");
  test.match(blog.seats, [{ host: "h5" }]);
  await query(blog, "create table t as select 1 as i");
  using full = fleet.withoutWrites("h5");
  await changeFleet(now(), () => ({}));
  test.ok(await fleet.endedAt(1, "fleet drop shop --yes"));
  await test.rejects(run("fleet tend"), /h5 can't write/);
  test.same(await names(), ["blog"], "the drop is finished");
  await run("fleet drain h5");
  test.same(
    (await listed()).flatMap(({ seats }) => seats.map((seat) => seat.host)),
    [host],
  );
  test.same(await query(blog, "table t"), [1]);
  test.same(readdirSync(fleet.paths("h5").served), []);
  await test.resolves(run("fleet tend"));
  full[Symbol.dispose]();
  await test.resolves(order(now(), "h5", "remove", blog), "the failed removal has left no lock");
});

await t.test("the safe copy from `init` founds no second, empty register", async (test) => {
  await order(now(), host, "remove", { cluster: "fleet" });
  await saveFleet({ ...now(), isFounded: false });
  await test.rejects(run("fleet up"));
  test.notOk(readdirSync(paths.served).includes("fleet"));
});
