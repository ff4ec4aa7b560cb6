// needs: time
/**
 * Every way to a rolling upgrade over too large a step is refused. The old nodes are stand-ins that only tell their
 * release.slow.test.ts does the same with the real releases. The operator's test is in operator/test/.
 */
import { spawn } from "node:child_process";
import { once } from "node:events";
import {
  chmodSync,
  cpSync,
  globSync,
  mkdirSync,
  mkdtempSync,
  readFileSync,
  rmSync,
  statSync,
  symlinkSync,
  writeFileSync,
} from "node:fs";
import { connect, createServer } from "node:net";
import { tmpdir } from "node:os";
import path from "node:path";
import { pipeline } from "node:stream";
import { freePortRange, poll, run, runningRelease } from "@quorate/common";
import { compareReleases, isTooOld, oldestPeer } from "@quorate/common/upgrade-window.ts";
import { hostPaths } from "@quorate/config/host-config.ts";
import { rulesetFile } from "@quorate/config/node-formats.ts";
import { nodePaths } from "@quorate/config/node-paths.ts";
import { loadSidecarConfig, type SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { allRows, perform } from "@quorate/control/operations/index.ts";
import { withoutReleaseCheck } from "@quorate/control/operations/row.ts";
import { letPostgresRead, paths, shardsOf, writeCluster } from "@quorate/control/providers/local/files.ts";
import { planCluster } from "@quorate/control/providers/local/plan.ts";
import { writeShards } from "@quorate/control/providers/local/shard-files.ts";
import { workTogether } from "@quorate/control/upgrades/upgrade.ts";
import { lastRelease } from "@quorate/lab/machines/releases.ts";
import { statusOf } from "@quorate/lab/samples/statuses.ts";
import { type SidecarHandlers, serverCredentials, startSidecarServer } from "@quorate/proto";
import { nodesKnownTo, releasesOf, whyNotBesideHosts } from "@quorate/proto/peer-releases.ts";
import { type Test, test } from "tap";
import { repoRoot } from "../scripts/lib/repo.ts";

const refusal = (names: string): RegExp =>
  new RegExp(
    `Quorate 0.3.0 runs on ${names}, .*Nothing was changed.*install 0.4 and run its.*with a stop: stop all`,
  );

function directory(t: Test): string {
  // A short path, because a node's sockets lie below it.
  const dir = mkdtempSync(path.join(tmpdir(), "qw-"));
  t.teardown(() => rmSync(dir, { recursive: true }));
  return dir;
}

async function standIn(
  t: Test,
  id: string,
  port: number,
  release: () => string | Promise<string>,
): Promise<void> {
  const server = await startSidecarServer(
    { host: "127.0.0.1", port, credentials: serverCredentials(undefined), onError: () => undefined },
    {
      getStatus: async () => statusOf(id, { sidecarVersion: await release() }),
    } as unknown as SidecarHandlers,
  );
  t.teardown(() => server.stop());
}

const contentsOf = (dir: string): string[] =>
  globSync("**", { cwd: dir })
    .filter((name) => statSync(path.join(dir, name)).isFile() && !/compile-cache|sidecar\.pid/.test(name))
    .map((name) => `${name}: ${readFileSync(path.join(dir, name), "latin1")}`)
    .sort();

test("the oldest peer is the last release", async (t) => {
  t.equal(compareReleases(oldestPeer.release, lastRelease.version), 0, "raise oldestPeer after a release");
  t.equal(oldestPeer.sqlVersion, lastRelease.sqlVersion);
  t.ok(workTogether([lastRelease.version, runningRelease]));
  t.notOk(workTogether(["0.3.0", runningRelease]));
  t.same(["0.1.0", "0.3.9", "0.4.0", "0.10.0", "1.0.0", ""].map(isTooOld), [
    true,
    true,
    false,
    false,
    false,
    false,
  ]);
});

test("a node that hangs or is stopped is left out, and one that is slow is waited for", async (t) => {
  const port = await freePortRange();
  const nodes = (...offsets: number[]) =>
    offsets.map((at) => ({ id: `n${at}`, grpc: `127.0.0.1:${port + at}` }));
  const probed = Promise.withResolvers<string>();
  await standIn(t, "n1", port + 1, () => runningRelease);
  await standIn(t, "n2", port + 2, () => new Promise(() => undefined));
  await standIn(t, "n3", port + 3, () => probed.promise);
  t.same(await releasesOf(nodes(1, 2, 5)), [{ name: "n1", release: runningRelease }]);

  // This node answers only after the second connection, by which the caller finds out that it runs.
  let connections = 0;
  const relay = createServer((socket) => {
    const onward = connect(port + 3, "127.0.0.1");
    pipeline(socket, onward, socket, () => undefined);
    if (++connections === 2) {
      probed.resolve("0.3.0");
    }
  });
  await once(relay.listen(port + 4, "127.0.0.1"), "listening");
  t.teardown(() => void relay.close());
  await standIn(t, "n6", port + 6, () => "0.4.0");
  t.same(
    new Set(await releasesOf(nodes(4, 6))),
    new Set([
      { name: "n6", release: "0.4.0" },
      { name: "n3", release: "0.3.0" },
    ]),
    "also beside the last release, which accepts older ones",
  );
});

test("a node finds its peers in the record and in the ruleset that an earlier release has stored", async (t) => {
  for (const lost of ["state/record.json", "data/quorate/ruleset"]) {
    const node = path.join(directory(t), "n1");
    cpSync(path.join(import.meta.dirname, "lib/fixtures/node-of-0.2"), node, { recursive: true });
    rmSync(path.join(node, lost));
    const file = path.join(node, "sidecar.json");
    const known = nodesKnownTo(file, { ...loadSidecarConfig(file), dir: node });
    t.same(known.map(({ id }) => id).sort(), ["n1", "n2"], `without ${lost}`);
  }
});

async function localCluster(t: Test) {
  const dir = directory(t);
  const binDir = path.join(dir, "postgres/bin");
  const plan = planCluster({ cluster: "main", binDir, nodes: 2, basePort: await freePortRange() });
  const [, { ports } = { ports: { grpc: 0 } }] = writeCluster(dir, plan).file.nodes;
  const file = paths.sidecarConfig(dir, "n1");
  chmodSync(dir, 0o755);
  letPostgresRead(loadSidecarConfig(file).tokenFile ?? "");
  return { dir, binDir, peerPort: ports.grpc, file };
}

function startSidecar(file: string, ...more: string[]) {
  const main = path.join(repoRoot, "sidecar/src/main.ts");
  const options = { env: { QUORATE_SUPERVISED: "yes" }, okCodes: [0, 2], timeoutMs: 120_000 };
  return run(process.execPath, [main, "--config", file, ...more], options);
}

test("a sidecar doesn't start beside a node that is too old", async (t) => {
  const { dir, peerPort, file } = await localCluster(t);
  const ruleset = rulesetFile(path.join(paths.node(dir, "n1"), "data"));
  mkdirSync(path.dirname(ruleset), { recursive: true });
  const cohort = [{ id: "n2", properties: { grpc: `127.0.0.1:${peerPort}` } }];
  writeFileSync(ruleset, `${"\0".repeat(48)}n2${JSON.stringify({ cohort })}`);
  t.has(await startSidecar(file, "--check"), { code: 0 }, "control: that node is stopped");
  let release = "0.3.0";
  await standIn(t, "n2", peerPort, () => release);
  const before = contentsOf(dir);
  t.match(await startSidecar(file), { code: 2, stderr: refusal("n2") });
  t.same(contentsOf(dir), before, "no file has changed");
  t.match(
    await startSidecar(file, "--check"),
    { code: 2, stderr: refusal("n2") },
    "a running sidecar learns it",
  );
  release = lastRelease.version;
  t.has(await startSidecar(file, "--check"), { code: 0 }, "control: it runs the last release");
});

test("unless that node has started after the others were upgraded", async (t) => {
  const { dir, peerPort, file } = await localCluster(t);
  const ruleset = rulesetFile(path.join(paths.node(dir, "n1"), "data"));
  mkdirSync(path.dirname(ruleset), { recursive: true });
  const ports = { n2: peerPort, n3: await freePortRange() };
  const cohort = Object.entries(ports).map(([id, port]) => ({
    id,
    properties: { grpc: `127.0.0.1:${port}` },
  }));
  writeFileSync(ruleset, `${"\0".repeat(48)}n2${JSON.stringify({ cohort })}`);
  await standIn(t, "n2", ports.n2, () => "0.3.0");
  await standIn(t, "n3", ports.n3, () => runningRelease);
  t.has(await startSidecar(file, "--check"), { code: 0 });
});

test("nor beside such a shard, nor with the PostgreSQL of such a release", async (t) => {
  const { binDir, peerPort, file } = await localCluster(t);
  const control = path.join(binDir, "../share/extension/quorate.control");
  mkdirSync(path.dirname(control), { recursive: true });
  writeFileSync(control, `default_version = '${"1.2"}'\n`);
  t.match(await startSidecar(file, "--check"), { code: 2, stderr: /before 0.4: set postgres.binDir/ });
  writeFileSync(control, `default_version = '${lastRelease.sqlVersion}'\n`);
  t.has(await startSidecar(file, "--check"), { code: 0 }, "control");

  const config = loadSidecarConfig(file);
  const shards = [{ name: "s2", sidecars: [{ id: "s2n1", host: "127.0.0.1", grpcPort: peerPort }] }] as never;
  t.has(nodesKnownTo(file, { ...config, shardsFile: `${file}.missing`, shards })[0], {
    grpc: `127.0.0.1:${peerPort}`,
    access: { cluster: "s2" },
  });
});

function message(type: string, body: string): Buffer {
  const bytes = Buffer.from(`${type}\0\0\0\0${body}`, "latin1");
  bytes.writeInt32BE(body.length + 4, 1);
  return bytes;
}

/** It looks like the node's running PostgreSQL, and answers every query with a version of three characters. */
async function postgresStandIn(t: Test, { dir, ports }: SidecarConfig, version: () => string): Promise<void> {
  const { data, run: sockets } = nodePaths(dir);
  mkdirSync(data, { recursive: true });
  mkdirSync(sockets, { recursive: true });
  const postmaster = spawn("cat", { cwd: data });
  writeFileSync(path.join(data, "postmaster.pid"), `${postmaster.pid}\n`);
  const ready = message("Z", "I");
  const server = createServer((socket) => {
    socket.on("error", () => undefined);
    socket.once("data", () => {
      socket.write(Buffer.concat([message("R", "\0\0\0\0"), ready]));
      socket.once("data", () => {
        const column = message("T", `\0\x01version${"\0".repeat(19)}`);
        const row = message("D", `\0\x01\0\0\0\x03${version()}`);
        socket.write(Buffer.concat([column, row, message("C", "SELECT 1\0"), ready]));
      });
    });
  });
  await once(server.listen(path.join(sockets, `.s.PGSQL.${ports.postgres}`)), "listening");
  t.teardown(() => {
    postmaster.kill();
    server.close();
  });
}

test("a fleet's host is refused if only a tenant's PostgreSQL is too old", async (t) => {
  const { file } = await localCluster(t);
  const dir = directory(t);
  const host = hostPaths(dir);
  const hosts = [{ id: "n1", zone: "a", address: "127.0.0.1", port: await freePortRange(), slots: 3 }];
  writeFileSync(host.config, JSON.stringify({ id: "n1", hosts, keeper: [{ host: "n1", slot: 0 }] }));
  mkdirSync(host.served);
  mkdirSync(host.node("asleep"), { recursive: true });
  symlinkSync(path.dirname(file), host.node("shop"));
  for (const cluster of ["asleep", "shop"]) {
    writeFileSync(path.join(host.served, cluster), "");
  }
  let version = "1.2";
  await postgresStandIn(t, loadSidecarConfig(file), () => version);
  // On an overloaded machine, one answer may come too late to count.
  t.match(
    await poll(() => whyNotBesideHosts(dir), { what: "a refusal", timeoutMs: 60_000 }),
    /PostgreSQL of a release before 0.4 runs on n1 for shop, .*"quorate fleet upgrade".*stop all hosts/,
  );
  version = lastRelease.sqlVersion;
  t.equal(await whyNotBesideHosts(dir), undefined, "control: it is that of the last release");
});

test("the upgrade, its dry run and other changes are refused", async (t) => {
  const { dir, peerPort } = await localCluster(t);
  await standIn(t, "n2", peerPort, () => "0.3.0");
  const reporter = { event: () => undefined };
  const before = contentsOf(dir);
  const expected = { code: "refused", message: refusal("n2") };
  await t.rejects(perform("cluster upgrade", { dir }, {}, reporter), expected);
  await t.rejects(perform("cluster upgrade", { dir }, { dryRun: true }, reporter), expected);
  await t.rejects(perform("node restart", { dir }, { id: "n2" }, reporter), expected);
  t.same(contentsOf(dir), before);
  t.ok(await perform("status", { dir }, {}, reporter), "the status can still be seen");
  const rows = await allRows();
  t.same(
    [...withoutReleaseCheck].filter((name) => !(name in rows)),
    [],
    "each exempt operation exists",
  );
});

test("a command for all shards is refused if only another shard is too old", async (t) => {
  const dir = path.join(directory(t), "shards");
  const home = writeShards({ dir, shards: 2, nodes: 1, basePort: await freePortRange(2) }, "/bin");
  for (const [at, { file }] of shardsOf(home).entries()) {
    for (const { id, ports } of file.nodes) {
      await standIn(t, id, ports.grpc, () => (at === 0 ? lastRelease.version : "0.3.0"));
    }
  }
  await t.rejects(perform("login revoke", { dir }, { name: "ann" }, { event: () => undefined }), {
    code: "refused",
    message: refusal("s2n1"),
  });
});
