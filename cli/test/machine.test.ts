/** What init, join and upgrade refuse, without a cluster. */
import { once } from "node:events";
import { chmodSync, existsSync, mkdirSync, mkdtempSync, readFileSync, rmSync } from "node:fs";
import { createServer } from "node:https";
import { tmpdir } from "node:os";
import path from "node:path";
import { certify, freePortRange, newAuthority, newKey } from "@quorate/common";
import { keyOf, newToken, proofOf } from "@quorate/config/joining.ts";
import { backupOption } from "@quorate/control/backups/backup-option.ts";
import { parseAddresses, portsFrom } from "@quorate/control/deployment/places.ts";
import { addNode } from "@quorate/control/nodes/membership.ts";
import { paths, writeCluster } from "@quorate/control/providers/local/files.ts";
import { planCluster } from "@quorate/control/providers/local/plan.ts";
import { deployLocally } from "@quorate/control/providers/local/provider.ts";
import { checkShared, joinNode } from "@quorate/control/providers/machines/join.ts";
import { workTogether } from "@quorate/control/upgrades/upgrade.ts";
import t from "tap";
import { init } from "../src/commands/machine-options.ts";

const dir = mkdtempSync(path.join(tmpdir(), "quorate-machine-"));
t.teardown(() => rmSync(dir, { recursive: true }));

t.test("somebody in the middle never gets the token", async (test) => {
  const [token, key, port] = [newToken(), newKey(), await freePortRange()];
  const [own, real] = [await newAuthority("main"), await newAuthority("main")];
  const cert = await certify({ name: "n1", unit: "node", hosts: ["127.0.0.1"], days: 1 }, key, own);
  const signed = (authority: string) => ({ authority, proof: proofOf(keyOf(token), authority) });
  // First the cluster's true answer is passed on. Then the authority in it is exchanged.
  let answers = [signed(real.cert), { ...signed(real.cert), authority: own.cert }];
  let heard = "";
  const server = createServer({ key, cert }, async (request, response) => {
    heard += (await request.toArray()).join("");
    const next = answers.shift();
    response.writeHead(next === undefined ? 403 : 200).end(JSON.stringify(next ?? { problem: "enough" }));
  });
  await once(server.listen(portsFrom(port).http, "127.0.0.1"), "listening");
  test.teardown(() => void server.close());
  const join = () =>
    joinNode({ through: `127.0.0.1:${port}`, token, wish: {}, machine: { dir: `${dir}/node`, port } });
  await test.rejects(join(), /can't prove that it knows the token/);
  test.notOk(heard.includes(token) || heard.includes(keyOf(token)));
  test.notOk(existsSync(`${dir}/node`));
  answers = [signed(own.cert)];
  await test.rejects(join(), /enough/);
  test.ok(heard.includes(token), "control: the cluster itself gets it");
});

t.test("node add writes nothing for nodes that this machine doesn't run", async (test) => {
  const plan = planCluster({ cluster: "main", binDir: "/bin" });
  const cluster = writeCluster(dir, {
    ...plan,
    nodes: plan.nodes.map((node, at) => ({ ...node, host: `127.0.1.${at + 1}` })),
  });
  await test.rejects(addNode(deployLocally(cluster), {}), /on several machines/);
  test.notMatch(readFileSync(paths.clusterFile(dir), "utf8"), /n4/);
});

t.test("a machine joins only if it can write the shared backups", async (test) => {
  const shared = mkdtempSync(path.join(tmpdir(), "quorate-shared-"));
  test.teardown(() => rmSync(shared, { recursive: true }));
  chmodSync(shared, 0o755);
  await test.rejects(checkShared(shared), /mount it here/);
  mkdirSync(path.join(shared, "repository"), { mode: 0o555 });
  await test.rejects(checkShared(shared), /can't write the backups/);
  chmodSync(path.join(shared, "repository"), 0o777);
  await test.resolves(checkShared(shared), "control");
});

t.test("addresses, buckets, releases", async (test) => {
  test.match(parseAddresses("a,b:6432"), [
    { host: "a", ports: { grpc: 5435 } },
    { host: "b", ports: { grpc: 6435 } },
  ]);
  test.throws(() => parseAddresses("https://a"), /is not a valid address/);
  test.match(backupOption("s3://b/x/", { AWS_REGION: "eu-west-1" }).backup, {
    repository: { bucket: "b", path: "/x", endpoint: "s3.eu-west-1.amazonaws.com", keyFile: undefined },
  });
  test.throws(() => backupOption("s3://b", { AWS_ACCESS_KEY_ID: "k" }), /both/);
  test.throws(() => backupOption("bucket", {}), /s3:\/\/bucket/);
  test.same(
    [
      ["0.2.3", "0.3.0"],
      ["0.2.0", "0.4.0"],
      ["1.2.0", "2.2.0"],
      ["0.1.0", "0.3.0"],
    ].map(workTogether),
    [true, false, false, false],
  );
});

t.test("init names the option that is invalid", async (test) => {
  const options = { dir: path.join(dir, "invalid"), address: "127.0.0.1" };
  const code = "bad_option";
  await test.rejects(init({ ...options, major: "16" }), { code, message: /^--major "16" .*17 or 18/ });
  await test.rejects(init({ ...options, names: "a b" }), { code, message: /^--names "a b" .*Write names/ });
  await test.rejects(
    init(options),
    { code, message: /add --backup .* --no-backup/ },
    "backups need a choice",
  );
  test.notOk(existsSync(options.dir));
});
