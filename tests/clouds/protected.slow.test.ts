// needs: postgres
/**
 * A cluster on machines whose bucket demands a KMS key and keeps versions. It is lost together with its backups, and
 * comes back as safe as it was, but not on a machine with an older minor release.
 */
import { mkdirSync, readdirSync, symlinkSync, writeFileSync } from "node:fs";
import path from "node:path";
import { programsVariable } from "@quorate/config/majors.ts";
import { postgresPrograms } from "@quorate/control/upgrades/installation.ts";
import t from "tap";
import { LoopbackMachines } from "../lib/loopback-machines.ts";
import { loopbackTls, startProtectedS3 } from "./storages.ts";

const tls = await loopbackTls(t);
const bucket = await startProtectedS3(t, tls, "alias/backups");
Object.assign(process.env, {
  AWS_ENDPOINT_URL_S3: bucket.url,
  AWS_IGNORE_CONFIGURED_ENDPOINT_URLS: "",
  AWS_ACCESS_KEY_ID: "KEY",
  AWS_SECRET_ACCESS_KEY: "SECRET",
  AWS_SESSION_TOKEN: "",
  STORAGE_CA_BUNDLE: tls.caFile,
});

const on = await LoopbackMachines.start(t, 2, true, undefined, " --backup s3://pail/a?kms-key=alias/backups");
const spare = `--address 127.0.0.1 --port ${on.port(4)} --no-start`;
const statusOf = async (machines: LoopbackMachines) => JSON.parse(await machines.done(1, "status --json"));

/** Runs a command with programs that call themselves 17.11. */
async function withOlderMinor(line: string) {
  const [real, older] = [await postgresPrograms(17), path.join(tls.dir, line.split(" ")[1] ?? "")];
  mkdirSync(older);
  for (const name of readdirSync(real).filter((each) => each !== "postgres")) {
    symlinkSync(path.join(real, name), path.join(older, name));
  }
  const script = `[ "$1" = --version ] && exec echo 'postgres (PostgreSQL) 17.11'\nexec ${real}/postgres "$@"`;
  writeFileSync(path.join(older, "postgres"), `#!/bin/sh\n${script}\n`, { mode: 0o755 });
  process.env[programsVariable(17)] = older;
  return on.run(4, line).finally(() => delete process.env[programsVariable(17)]);
}

await t.test("without the KMS key, the error says what to add", async (t) => {
  t.match(await on.run(4, `node init ${spare} --backup s3://pail/b`), { code: 1, stderr: /add \?kms-key=/ });
});

await t.test("an older minor can't join", async (t) => {
  const { token } = JSON.parse(await on.done(1, "node add --json"));
  t.match(await withOlderMinor(`node join 127.0.0.1:${on.port(1)} --token ${token} ${spare}`), {
    code: 1,
    stderr: /can't join: PostgreSQL 17.12 or later has written/,
  });
});

await t.test("the key is a finding until it has been printed", async (t) => {
  const findings = async (): Promise<boolean[]> => [
    /KEY OF THE BACKUPS/.test((await on.run(1, "status")).stdout),
    /WARNING .*KEY OF THE BACKUPS/.test((await on.run(1, "doctor")).stdout),
  ];
  t.same(await findings(), [true, true]);
  await on.done(2, "secret backup");
  t.same(await findings(), [false, false]);
});

await t.test("a restore reads the bucket as it was before the deletion", async (t) => {
  await on.until("the first backup", async () => (await statusOf(on)).backup.count > 0);
  await on.done(1, "backup set --second s3://pail/second?kms-key=alias/backups");
  await on.done(1, "policy set cross-zone");
  await on.sql(1, "create table marks as select 7 as mark");
  await on.done(1, "restore latest");
  const secret = JSON.parse(await on.done(1, "secret backup"));
  await Promise.all([2, 1].map((machine) => on.powerOff(machine)));
  const asOf = new Date(Math.ceil(Date.now() / 1_000) * 1_000);
  await on.until("the next second", () => Date.now() > asOf.getTime() + 1_000);
  bucket.deleteAll();

  const init = `node init ${spare} --no-backup --from-backup`;
  t.match(await on.run(4, `${init} ${tls.file("now.json", JSON.stringify(secret))}`), {
    code: 1,
    stderr: /has no backup/,
  });
  const file = tls.file("before.json", JSON.stringify({ ...secret, asOf }));
  t.match(await withOlderMinor(`${init} ${file}`), {
    code: 1,
    stderr: /can't restore .*17.12 or later has written/,
  });

  const copy = await LoopbackMachines.start(t, 2, true, undefined, ` --from-backup ${file}`);
  t.same(await copy.sql(1, "table marks"), [7]);
  await copy.until(
    "a backup in the second repository",
    async () => (await statusOf(copy)).backup.second.count > 0,
  );
  const { ruleset, warnings } = await statusOf(copy);
  t.equal(ruleset.policy, "cross-zone");
  t.match(warnings.join(), /KEY OF THE BACKUPS/, "it has a new key");
  await copy.until(
    "the inheritance to end",
    () => !copy.text(1, "state/record.json").includes("inheritedPolicy"),
  );
});
