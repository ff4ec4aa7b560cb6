/** quorate database, quorate role, quorate secret, quorate certs operator: who gets in, and where. */

import { randomBytes } from "node:crypto";
import { existsSync, writeFileSync } from "node:fs";
import { isPassword, passwordRule, readPasswordFile } from "@quorate/common";
import { type LocalServer, localQuery, ownSession } from "@quorate/common/postgres/local-sql.ts";
import { checkLocaleName, createDatabaseLocale } from "@quorate/config/locale.ts";
import { loginMethodSql } from "@quorate/config/login-roles.ts";
import { manage, type RequestOf } from "@quorate/proto/management.ts";
import { scramVerifier } from "@quorate/wire/scram.ts";
import pg from "pg";
import type { Deployment, Shard } from "../deployment/deployment.ts";
import { anyNode, askLeader, grpcAddress, leaderNode } from "../deployment/observe.ts";
import { formatAddress } from "../deployment/places.ts";
import { everyShard, listedShards, openShards } from "../deployment/shard-set.ts";
import { withSocketOf } from "../deployment/superuser.ts";
import { bad, cliErrors } from "../error-codes.ts";
import { afterResult, reporter, say, shellWord, warn } from "../report.ts";
import { dropFormerSql, oldSessionsFail } from "./former-roles.ts";

const withShards = () => import("../shards/accounts.ts");

/** The session's search path has no schema in which an application could define operators or functions. */
export function askAsSuperuser(
  server: LocalServer,
  sql: string,
  database = "postgres",
): ReturnType<typeof localQuery> {
  return localQuery(server, sql, {
    database,
    applicationName: "quorate",
    options: `${ownSession} -c log_min_error_statement=panic -c log_statement=none`,
  });
}

export async function onLeader(
  cluster: Shard,
  sql: string,
  database = "postgres",
): ReturnType<typeof localQuery> {
  return withSocketOf(await leaderNode(cluster), (server) => askAsSuperuser(server, sql, database));
}

export function quoted(name: string): string {
  if (name === "" || Buffer.byteLength(name) > 63) {
    throw bad(`"${name}" can't be a name in PostgreSQL: use 1 to 63 bytes`);
  }
  return pg.escapeIdentifier(name);
}

const lists = {
  database:
    "select datname as name, pg_get_userbyid(datdba) as owner, pg_size_pretty(pg_database_size(oid)) as size from pg_database where not datistemplate order by 1",
  role: "select rolname as name from pg_roles where rolcanlogin and rolname !~ '^(postgres$|quorate_)' order by 1",
};

export async function list(cluster: Shard, what: keyof typeof lists) {
  const rows = await onLeader(cluster, lists[what]);
  for (const row of rows) {
    say(
      Object.values(row)
        .map((value) => String(value).padEnd(24))
        .join(" ")
        .trimEnd(),
    );
  }
  return rows;
}

/** A node that lacks the locale couldn't open the database, whether it leads or follows. */
export async function checkLocaleOnNodes(cluster: Shard, locale: string | undefined): Promise<void> {
  if (locale !== undefined) {
    checkLocaleName(locale);
    for (const node of (await listedShards(cluster)).flatMap(({ file }) => file.nodes)) {
      await manage(grpcAddress(node), "checkLocale", { locale });
    }
  }
}

export async function createDatabase(
  cluster: Shard,
  name: string,
  owner = cluster.file.app.user,
  locale?: string,
) {
  await checkLocaleOnNodes(cluster, locale);
  const sql = `create database ${quoted(name)} owner ${quoted(owner)} ${locale === undefined ? "" : createDatabaseLocale(locale)}`;
  await (cluster.file.shards === undefined
    ? onLeader(cluster, sql)
    : (await withShards()).createDatabase(cluster, name, owner, sql));
  say(`made the database ${name}, owned by ${owner}`);
  return { database: name, owner };
}

/** The password never leaves this process: the server gets its verifier. */
export async function setPassword(
  cluster: Shard,
  how: "create" | "alter",
  name: string,
  password: string = randomBytes(24).toString("base64url"),
): Promise<string> {
  if (!isPassword(password)) {
    throw bad(`the password ${passwordRule}`);
  }
  const verifier = scramVerifier(password);
  const role = quoted(name);
  const shards = await everyShard(cluster);
  const findSql = `select ${loginMethodSql("r.oid")} as method from pg_catalog.pg_roles r where rolname = ${pg.escapeLiteral(name)}`;
  const found = await Promise.all(shards.map((shard) => onLeader(shard, findSql)));
  const exists = found.map((rows) => rows.length > 0);
  if (exists[0] === (how === "create")) {
    const problem =
      how === "create" ? "already exists: choose another name" : 'does not exist: use "quorate role create"';
    throw cliErrors.error("refused", `the role ${name} ${problem}`);
  }
  // Home comes last, so the same command can finish an interrupted one.
  for (const [at, shard] of [...shards.entries()].reverse()) {
    const change = exists[at] === true ? `alter role ${role}` : `create role ${role} login`;
    await onLeader(shard, `${dropFormerSql(name, cluster.file.app.user)}; ${change} password '${verifier}'`);
  }
  const method = found[0]?.[0]?.["method"];
  if (method) {
    warn(
      `${name} logs in by ${method}, so this password is not used. To use one, run "quorate login revoke" first.`,
    );
  }
  return password;
}

export async function setRole(
  cluster: Deployment,
  how: "create" | "alter",
  name: string,
  options: { passwordFile?: string },
) {
  const { passwordFile: file } = options;
  const own: Record<string, "app" | "monitor"> = {
    [cluster.file.app.user]: "app",
    quorate_monitor: "monitor",
  };
  const secret = how === "alter" && Object.hasOwn(own, name) ? own[name] : undefined;
  if (secret === undefined && (/^(postgres$|quorate_)/.test(name) || name === cluster.file.app.user)) {
    const todo = how === "create" ? "choose another name" : 'see "quorate secret rotate --help"';
    throw bad(`${name} is one of the cluster's own roles, whose passwords are in the nodes' files: ${todo}`);
  }
  const password =
    secret === undefined
      ? await setPassword(cluster, how, name, file === undefined ? undefined : readPasswordFile(file))
      : (
          await (
            await import("./rotate-secrets.ts")
          ).rotateSecret(cluster, secret, { passwordFile: file, now: true })
        ).value;
  await reporter().event({
    kind: "progress",
    text: `${how === "create" ? `made the role ${name} with` : `the role ${name} has`} a new password`,
    ...(file === undefined && { secret: `. It is shown only now: ${password}` }),
  });
  if (how === "alter") {
    say(`${oldSessionsFail} Next time, "quorate secret rotate" avoids that.`);
  }
  return { role: name, ...(file === undefined && { password }) };
}

export async function readSecret(
  cluster: Shard,
  name: RequestOf<"secret">["name"],
  isForAllShards = false,
  former?: number,
) {
  if (name !== "backup") {
    if (former !== undefined) {
      throw bad('--former works only with "quorate secret backup"');
    }
    return { name, value: await manage(grpcAddress(await anyNode(cluster)), "secret", { name }) };
  }
  const { secretOfShard, secretOfShards } = await import("../shards/secret.ts");
  const value = await (isForAllShards ? secretOfShards : secretOfShard)(cluster, former);
  if (former === undefined) {
    // Each shard has its own record. One that didn't answer isn't in the output, so its finding stays.
    const printed = [cluster.file.cluster, ...Object.keys(JSON.parse(value).shards ?? {})];
    // Any node can tell that there is nothing to note, so a suspended cluster sleeps on. Without a leader, the key is
    // printed all the same, because it is needed most then.
    const note = async (shard: Shard) =>
      manage(grpcAddress(await anyNode(shard)), "noteSavedKey", {}).catch(() =>
        askLeader(shard, "noteSavedKey", {}),
      );
    await afterResult(async () => Promise.allSettled((await openShards(cluster, printed)).map(note)));
  }
  return { name, value };
}

export async function issueOperator(
  cluster: Shard,
  name: string,
  { days = 365, out = `${name}.pem` }: { days?: number; out?: string },
) {
  if (existsSync(out)) {
    throw bad(`${out} exists: choose another file with --out`);
  }
  const node = await anyNode(cluster);
  const text = await manage(grpcAddress(node), "issueOperator", { name, days });
  if (out === "-") {
    return { certificate: text };
  }
  writeFileSync(out, text, { mode: 0o600, flag: "wx" });
  say(
    `${out} gives full control of the cluster for ${days} days. Move it to the operator's machine, and run there:`,
  );
  say(`  quorate context --at ${formatAddress(node)} --cert ${shellWord(out)}`);
  return { file: out, days };
}

export async function renewOnNodes(cluster: Shard, options: { days?: number; gatewayNames?: unknown }) {
  if ((options.days ?? options.gatewayNames) !== undefined) {
    throw bad(
      'these nodes make their own certificates, for a year: give them more names with "quorate cluster set names=NAME,…"',
    );
  }
  const nodes = (await listedShards(cluster)).flatMap(({ file }) => file.nodes);
  for (const node of nodes) {
    await manage(grpcAddress(node), "renewCertificates", {});
    say(`${node.id} has new certificates`);
  }
  return { nodes: nodes.map(({ id }) => id) };
}
