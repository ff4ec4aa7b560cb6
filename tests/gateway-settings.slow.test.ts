/** The gateways' settings and the public names belong to the cluster, and one list of rules guards every port. */

import { X509Certificate } from "node:crypto";
import { existsSync, writeFileSync } from "node:fs";
import { Socket } from "node:net";
import path from "node:path";
import { certify, messageOf, newAuthority, newKey, run } from "@quorate/common";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import t from "tap";
import { LoopbackMachines } from "./lib/loopback-machines.ts";

const on = await LoopbackMachines.start(t, 2, true, undefined, " --names db.example.com");
const [gatewayPort, postgresPort] = [0, 2];
/** Nodes are at 127.0.0.1, so these stand for other machines. */
const [office, street] = ["127.0.0.2", "127.0.0.3"];

/** Returns "in", or the reason of the refusal. */
function logIn(
  machine: number,
  offset: number,
  user: string,
  from: string,
  password = user,
): Promise<string> {
  const socket = new Socket();
  const connect = socket.connect.bind(socket);
  const port = on.port(machine) + offset;
  const stream = Object.assign(socket, {
    connect: () => connect({ host: "127.0.0.1", port, localAddress: from }),
  });
  const login = { user, password, database: "app", ssl: { rejectUnauthorized: false }, stream: () => stream };
  return withClient(login, (client) => client.query("select")).then(() => "in", messageOf);
}

const onBothPorts = (machine: number, user: string, from: string): Promise<string[]> =>
  Promise.all([gatewayPort, postgresPort].map((offset) => logIn(machine, offset, user, from)));
const becomes = (machine: number, user: string, from: string, outcome: RegExp): Promise<unknown> =>
  on.until(`${user} from ${from} to get ${outcome} on machine ${machine}`, async () =>
    (await onBothPorts(machine, user, from)).every((each) => outcome.test(each)),
  );
const refused = /reject|no access rule/;
const hasName = (machine: number, name: string): boolean =>
  new X509Certificate(on.text(machine, "tls/cert.pem")).checkHost(name) !== undefined;
const postmasters = (): string[] =>
  [1, 2].map((each) => on.text(each, "data/postmaster.pid").split("\n", 1).join());

const access = [
  { user: "intern", action: "reject" },
  { user: ["ada", "/^bo[a-z]$"], address: office, action: "allow" },
];

await t.test("one command changes every port of every node, without a restart", async (t) => {
  for (const role of ["ada", "bob", "intern"]) {
    await on.sql(1, `create role ${role} login password '${role}'`);
  }
  await becomes(2, "intern", street, /^in$/);
  t.ok(hasName(2, "db.example.com"), "a machine that joins without --names has them");
  const before = postmasters();
  const change = `cluster set gateway.access=${JSON.stringify(access)} gateway.pool.size=7`;
  t.match(await on.done(1, `${change} --dry-run`), /gateway.pool.size: not set -> 7/);
  t.match(
    (await on.run(1, "cluster set gateway.pool.size=0")).stderr,
    /gateway.pool.size: .*Nothing was changed/,
  );
  t.same(await onBothPorts(1, "intern", street), ["in", "in"], "neither has changed anything");
  await on.done(2, change);
  for (const machine of [1, 2]) {
    t.match(await logIn(machine, postgresPort, "ada", street), /pg_hba.conf rejects/);
    await becomes(machine, "ada", street, refused);
    t.same(await onBothPorts(machine, "ada", office), ["in", "in"]);
    t.same(await onBothPorts(machine, "bob", office), ["in", "in"]);
    t.match(
      await onBothPorts(machine, "intern", "127.0.0.1"),
      [refused, refused],
      "also from a node's machine",
    );
    t.match(await logIn(machine, postgresPort, "ada", office, "wrong"), /password authentication failed/);
  }
  t.match(await on.done(1, change), /has these settings already/);
  t.match(await on.done(1, "cluster settings"), /gateway.pool.size = 7\nnames = db.example.com/);
  t.has(JSON.parse(await on.done(1, "cluster settings --json")), { "gateway.pool.size": 7 });

  const gateway = on.text(2, "pooler/gateway.pid");
  await on.done(1, "cluster set gateway.workers=2 names=sql.example.com");
  await on.until("another gateway", () => ![gateway, ""].includes(on.text(2, "pooler/gateway.pid")));
  await on.until("the new names", () => hasName(2, "sql.example.com") && !hasName(2, "db.example.com"));
  await on.done(1, "cluster set --unset gateway.workers");
  t.same(postmasters(), before);
});

await t.test("clients see the company's certificate, and the cluster's programs still connect", async (t) => {
  const company = await newAuthority("company");
  const issue = async (file: string, name: string, days: number): Promise<string> => {
    const key = newKey();
    const cert = await certify({ name, unit: "node", hosts: [name], days }, key, company);
    writeFileSync(on.file(1, file), `\uFEFF${cert}\n${key}`.replaceAll("\n", "\r\n"));
    return `cluster set certificate=${on.file(1, file)}`;
  };
  const login = { host: "127.0.0.1", port: on.port(2), user: "app", database: "app" };
  const password = (await on.done(1, "secret app")).trim();
  const ssl = { ca: company.cert, servername: "sql.example.com" };
  const verifies = () =>
    withClient({ ...login, password, ssl }, (client) => client.query("select")).then(Boolean);
  await on.done(
    1,
    `cluster set gateway.access=${JSON.stringify([{ user: "app", address: "127.0.0.1", action: "allow" }, ...access])}`,
  );
  t.match(
    (await on.run(1, await issue("other.pem", "other.example.com", 90))).stderr,
    /doesn't cover .* sql.example.com/,
  );
  await t.rejects(verifies(), /certificate/);
  await on.done(1, await issue("short.pem", "sql.example.com", 5));
  await on.until("the company's certificate", verifies);
  t.match((await on.run(1, "status")).stdout, /certificate that clients see expires on/);
  t.notMatch(on.text(2, "state/record.json"), /PRIVATE KEY/);
  const url = (await on.done(1, "url")).trim();
  t.match(url, /channel_binding=require/);
  const psql = path.join(JSON.parse(on.text(1, "sidecar.json")).postgres.binDir, "psql");
  t.equal((await run(psql, [url, "-Atc", "select 42"])).stdout.trim(), "42");
  await on.done(1, "cluster set --unset certificate");
  await on.until("the node's certificate", () => verifies().then(() => false, Boolean));
  t.notOk(existsSync(on.file(2, "pooler/shown.pem")), "its key is gone");
});

await t.test("an operator's lines are exceptions, but not for the built-in role", async (t) => {
  const file = on.file(1, "lines.conf");
  writeFileSync(file, `hostssl all all ${street}/32 scram-sha-256\n`);
  await on.done(1, `login rules --hba ${file}`);
  await on.until("the lines", async () => (await logIn(1, postgresPort, "ada", street)) === "in");
  t.match(await logIn(1, postgresPort, "app", street), refused);
  t.match(await logIn(1, postgresPort, "intern", office), refused);
  t.same(await onBothPorts(2, "ada", office), ["in", "in"]);
  await on.done(1, "login rules --none");
});

await t.test("an edit of sidecar.json counts on its machine until the cluster replaces it", async (t) => {
  await on.powerOff(2);
  const edited = {
    ...JSON.parse(on.text(2, "sidecar.json")),
    pooler: { access: [{ user: ["bob", "intern"], action: "allow" }] },
  };
  writeFileSync(on.file(2, "sidecar.json"), JSON.stringify(edited));
  on.boot(2);
  await becomes(2, "bob", street, /^in$/);
  await becomes(2, "intern", street, /^in$/); // only this machine's list has that role
  t.match(await onBothPorts(2, "ada", office), [refused, refused]);
  t.match(await onBothPorts(1, "bob", street), [refused, refused], "the other machine admits no more");
  t.match((await on.run(1, "doctor")).stdout, /n2.*pooler.access in its sidecar.json differs/);
  t.match(await on.done(1, `cluster set gateway.access=${JSON.stringify(access)}`), /gateway.access on n2: /);
  await becomes(2, "ada", office, /^in$/);
  t.notMatch((await on.run(1, "status")).stdout, /sidecar.json/);
});

await t.test("a restored copy has the rules, the settings and the names", async (t) => {
  await on.until("the first backup", async () => /^backup: full/m.test((await on.run(1, "status")).stdout));
  await on.done(1, "backup now");
  writeFileSync(on.file(1, "backup.json"), await on.done(1, "secret backup"));
  await Promise.all([on.powerOff(1), on.powerOff(2)]);
  const place = `--address 127.0.0.1 --port ${on.port(3)} --no-start`;
  await on.done(3, `node init --single --no-backup --from-backup ${on.file(1, "backup.json")} ${place}`);
  on.boot(3);
  await becomes(3, "ada", office, /^in$/);
  t.match(await onBothPorts(3, "ada", street), [refused, refused]);
  t.match(await on.done(3, "cluster settings"), /gateway.pool.size = 7/);
  await on.until("the names", () => hasName(3, "sql.example.com"));
});

await t.test("what all machines' files say becomes the cluster's, and guards a new shard, too", async (t) => {
  await on.powerOff(3);
  const pooler = { access: [{ user: "bob", address: street, action: "allow" }] };
  const edited = { ...JSON.parse(on.text(3, "sidecar.json")), pooler };
  writeFileSync(on.file(3, "sidecar.json"), JSON.stringify(edited));
  on.boot(3);
  await on.until("the record to take it", () => on.text(3, "state/record.json").includes(street));
  const addShard = async () => JSON.parse(await on.done(3, "shard add --accept-limits --json"));
  await on.join(4, 3, (await addShard()).tokens[0]);
  t.match(await addShard(), { joined: true });
  t.equal(await logIn(4, postgresPort, "bob", street), "in");
  t.match(await logIn(4, postgresPort, "ada", office), refused);
  await on.done(3, `cluster set gateway.access=${JSON.stringify(access)}`);
  await on.until("the new rules", async () => (await logIn(4, postgresPort, "ada", office)) === "in");
  t.match(await logIn(4, postgresPort, "bob", street), refused);
});
