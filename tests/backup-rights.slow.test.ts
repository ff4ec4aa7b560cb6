// needs: postgres
/** A bucket's keys are tried with every right that backups need, before a cluster gets them. */
import { once } from "node:events";
import { existsSync, readFileSync, writeFileSync } from "node:fs";
import * as https from "node:https";
import type { AddressInfo } from "node:net";
import path from "node:path";
import { newAuthority, run } from "@quorate/common";
import { paths } from "@quorate/control/providers/local/files.ts";
import { quorateBin, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import { keyPair } from "@quorate/lab/company.ts";
import { startBucket } from "@quorate/lab/machines/bucket.ts";
import t from "tap";

/** The requests that each key may not make. */
const forbidden: Readonly<Record<string, RegExp>> = {
  NOLIST: /^GET .*list-type/,
  NOREAD: /^GET [^?]*$/,
  NOWRITE: /^PUT /,
  NODELETE: /^DELETE |^POST .*\?delete/,
};

const storage = await startBucket(t, "127.0.0.1", "pail");
const authority = await newAuthority("policy");
const written = new Set<string>();

/** Stands before the storage, which knows only one key and checks no signature. */
const policy = https.createServer(await keyPair(authority, "policy", ["127.0.0.1"]), (request, response) => {
  const { method, url = "", headers } = request;
  const key = /Credential=(\w+)/.exec(headers.authorization ?? "")?.[1] ?? "";
  if (forbidden[key]?.test(`${method} ${url}`)) {
    const body = "<Error><Code>AccessDenied</Code><Message>Access Denied</Message></Error>";
    request.resume().on("end", () => response.writeHead(403, { "content-length": body.length }).end(body));
    return;
  }
  if (method === "PUT") {
    written.add(decodeURIComponent(url));
  }
  const authorization = headers.authorization?.replace(key, storage.variables.AWS_ACCESS_KEY_ID) ?? "";
  const options = { method, path: url, headers: { ...headers, authorization }, ca: storage.authority };
  const passed = https.request(storage.variables.AWS_ENDPOINT_URL, options, (answer) =>
    answer.pipe(response.writeHead(answer.statusCode ?? 500, answer.headers)),
  );
  request.pipe(passed.on("error", () => response.destroy()));
});
await once(policy.listen(0, "127.0.0.1"), "listening");
t.teardown(() => policy.close().closeAllConnections());

const cluster = await TestCluster.start(t, { nodes: 1, zones: "a" });
const caFile = path.join(cluster.dir, "policy.pem");
writeFileSync(caFile, authority.cert);
const endpoint = `https://127.0.0.1:${(policy.address() as AddressInfo).port}`;

const place = "s3://pail/my backups/größe";

const withKey = (key: string, ...args: string[]) =>
  run(process.execPath, [quorateBin, ...args], {
    env: {
      ...storage.variables,
      AWS_ENDPOINT_URL: endpoint,
      STORAGE_CA_BUNDLE: caFile,
      AWS_ACCESS_KEY_ID: key,
      XDG_CONFIG_HOME: path.join(cluster.dir, "config"),
    },
    okCodes: [0, 1, 2],
    timeoutMs: 600_000,
  });
const setKey = (key: string) => withKey(key, "backup", "set", place, "--dir", cluster.dir);
const keyInUse = (): string | undefined =>
  /^repo1-s3-key=(\w+)/m.exec(
    readFileSync(path.join(paths.node(cluster.dir, "n1"), "backup/pgbackrest.conf"), "utf8"),
  )?.[1];

await t.test("node init refuses a key that lacks a right", async (t) => {
  const { dir, basePort } = await TestCluster.prepare(t);
  const node = path.join(dir, "node");
  const machine = ["--dir", node, "--address", "127.0.0.1", "--port", String(basePort), "--no-start"];
  for (const [key, step] of [
    ["NOWRITE", "writing to"],
    ["NODELETE", "deleting from"],
  ] as const) {
    const { code, stderr } = await withKey(key, "node", "init", ...machine, "--backup", place);
    t.not(code, 0, key);
    t.match(stderr, new RegExp(`--backup: ${step} the repository: .*lacks a right`, "s"));
    t.notOk(existsSync(path.join(node, "sidecar.json")));
  }
  const good = await withKey("FIRST", "node", "init", ...machine, "--backup", place);
  t.equal(good.code, 0, good.stderr);
});

await t.test("a key that lacks one right changes nothing", async (t) => {
  const first = await setKey("FIRST");
  t.equal(first.code, 0, first.stderr);
  const stored = "/my%20backups/gr%C3%B6%C3%9Fe";
  t.ok(written.has(`/pail${stored}/backup/main/backup.info`), "the path is the one that 0.2 used");
  t.match(first.stderr, stored, "and the user is told of it");

  for (const [key, step] of [
    ["NOLIST", "reading"],
    ["NOREAD", "reading"],
    ["NOWRITE", "writing to"],
    ["NODELETE", "deleting from"],
    ["NOWRITE", "writing to"], // although the last trial has left its files
  ] as const) {
    const { code, stderr } = await setKey(key);
    t.not(code, 0, key);
    t.match(stderr, new RegExp(`${step} the repository: .*lacks a right.*The backups stay as they are`, "s"));
    t.equal(keyInUse(), "FIRST");
  }

  const second = await setKey("SECOND");
  t.equal(second.code, 0, second.stderr);
  t.equal(keyInUse(), "SECOND");
  const listing = await new Promise<string>((resolve, reject) =>
    https
      .get(
        `${storage.variables.AWS_ENDPOINT_URL}/pail?list-type=2`,
        { ca: storage.authority },
        async (answer) => resolve(Buffer.concat(await answer.toArray()).toString()),
      )
      .on("error", reject),
  );
  t.match(listing, "backup.info");
  t.notMatch(listing, "quorate-rights-trial", "a trial leaves nothing behind");
});
