/**
 * quorate secret rotate, quorate secret retire. All shards first accept the new value, then use it, and at last drop the
 * old one. So the cluster works after each step, and the same command finishes an interrupted one.
 */

import { randomBytes } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";
import { isPassword, passwordRule, readPasswordFile } from "@quorate/common";
import { localQuery, ownSession } from "@quorate/common/postgres/local-sql.ts";
import { formerRoleOf } from "@quorate/config/former-role.ts";
import { type Rotatable, rotatable } from "@quorate/config/secret-rotation.ts";
import { readVerifier, scramVerifier } from "@quorate/wire/scram.ts";
import pg from "pg";
import type { Deployment, Shard } from "../deployment/deployment.ts";
import type { Provider } from "../deployment/provider.ts";
import { everyShard } from "../deployment/shard-set.ts";
import { withSocketOf } from "../deployment/superuser.ts";
import { bad, cliErrors } from "../error-codes.ts";
import { betweenSteps } from "../interrupt.ts";
import { reporter, say, shellWord } from "../report.ts";
import { dropFormerSql, keepFormerSql, oldSessionsFail } from "./former-roles.ts";
import { SharedSecret, withLeader } from "./spread-secret.ts";

export type RotateOptions = {
  readonly passwordFile?: string | undefined;
  /** The old value ends with the command. */
  readonly now?: boolean;
};

/** A gateway looks at its password's file every second. */
const gatewaysReadMs = 3_000;

const whyNot: Readonly<Record<string, string>> = {
  backup:
    "the key of the backups can't be changed, because pgBackRest can't encrypt a repository again. Give \"quorate backup set\" a file with a new repository and cipherKeyFile",
  authority: 'the authority is no password: see "quorate certs --help"',
  postgres: "the superuser has no password: it logs in only at a node's own socket",
};

const whoNeeds = ({ commands }: Provider): Readonly<Record<Rotatable, string>> => ({
  app: `Give applications the new one, which "quorate ${commands.url}" prints.`,
  monitor: 'Give your monitoring the new one, which "quorate secret monitor" prints.',
  monitoring: 'Give your monitoring the new one, which "quorate secret monitoring" prints.',
  gateway: "If you run gateways yourself, copy a node's secrets/gateway.password to them.",
  replication: "",
});

/** Returns undefined if the word stands for a role whose password the nodes don't keep. */
function secretOf(home: Deployment, word: string): Rotatable | undefined {
  const name = rotatable.find(
    (each) => each === (word === "token" ? "monitoring" : word) || roleOf(home, each) === roleIn(word),
  );
  if (name !== undefined) {
    home.provider.checkRotation?.(name);
  } else if (Object.hasOwn(whyNot, word)) {
    throw bad(`${whyNot[word]}`);
  } else if (/^(postgres$|quorate_)/.test(roleIn(word))) {
    throw bad(`${roleIn(word)} is one of the cluster's own roles: use one of ${rotatable.join(", ")}`);
  }
  return name;
}

/** The prefix is for a role that has the name of a secret. */
const roleIn = (word: string): string => word.replace(/^role:/, "");

/** Home comes first. */
async function openAll(home: Deployment, name: Rotatable): Promise<[SharedSecret, ...SharedSecret[]]> {
  const others = (await everyShard(home)).slice(1);
  return Promise.all([SharedSecret.open(home, name), ...others.map((each) => SharedSecret.open(each, name))]);
}

/** The role whose password is also in the catalog. */
const roleOf = ({ file }: Deployment, name: Rotatable): string | undefined =>
  ({ app: file.app.user, monitor: "quorate_monitor" })[name as string];

function run(cluster: Shard, sql: string): ReturnType<typeof localQuery> {
  const options = `${ownSession} -c log_min_error_statement=panic -c log_statement=none`;
  return withLeader(cluster, (leader) =>
    withSocketOf(leader, (server) => localQuery(server, sql, { applicationName: "quorate", options })),
  );
}

async function verifierOf(home: Shard, role: string): Promise<string | undefined> {
  const [row] = await run(
    home,
    `select rolpassword from pg_authid where rolname = ${pg.escapeLiteral(role)}`,
  );
  return row && String(row["rolpassword"] ?? "");
}

/** SCRAM names the salt before a client shows which password it has, so both passwords need the same one. */
function verifierLike(old: string, password: string): string {
  const parsed = readVerifier(old);
  return scramVerifier(password, parsed?.salt, parsed?.iterations);
}

/** Home comes last, so its catalog still has the old password if the command is interrupted. */
async function addPassword(
  shards: readonly Shard[],
  role: string,
  old: string,
  password: string,
): Promise<void> {
  const fresh = verifierLike(old, password);
  for (const shard of fresh === old ? [] : shards.toReversed()) {
    const { user } = shard.file.app;
    const keepOld = readVerifier(old) ? keepFormerSql(role, user, old) : "";
    await run(
      shard,
      `${dropFormerSql(role, user)}; ${keepOld}; alter role ${pg.escapeIdentifier(role)} password '${fresh}'`,
    );
    betweenSteps();
  }
}

async function dropPassword(shards: readonly Shard[], role: string): Promise<void> {
  for (const shard of shards.toReversed()) {
    await run(shard, dropFormerSql(role, shard.file.app.user));
  }
}

const shardsOf = (all: readonly SharedSecret[]): Shard[] => all.map(({ cluster }) => cluster);

async function switchTo(
  all: [SharedSecret, ...SharedSecret[]],
  name: Rotatable,
  next: string,
): Promise<void> {
  const [home] = all;
  const role = roleOf(home.cluster, name);
  const old = role === undefined ? "" : await verifierOf(home.cluster, role);
  if (old === undefined) {
    throw cliErrors.error(
      "refused",
      `the role ${role} does not exist: make it with CREATE ROLE ${role} LOGIN`,
    );
  }
  for (const each of all.filter(({ state }) => state.value !== next)) {
    await each.change({ ...each.state, next });
  }
  await (role && addPassword(shardsOf(all), role, old, next));
  // Home is last, so its state says whether the command was interrupted.
  for (const each of all.toReversed()) {
    const { value, former } = each.state;
    await each.change({ value: next, former: value === next ? former : value });
  }
}

async function dropOld(all: [SharedSecret, ...SharedSecret[]], name: Rotatable): Promise<void> {
  const role = roleOf(all[0].cluster, name);
  if (name === "gateway") {
    await sleep(gatewaysReadMs);
  }
  await (role && dropPassword(shardsOf(all), role));
  for (const each of all.toReversed()) {
    await each.change({ value: each.state.value });
  }
}

function tellOfAbsent(all: readonly SharedSecret[]): string[] {
  const away = all.flatMap(({ away, cluster }) =>
    away.map((id) => (all.length > 1 ? `${cluster.file.cluster}/${id}` : id)),
  );
  if (away.length > 0) {
    say(`${away.join(", ")} didn't answer. A node that comes back gets the change from the others.`);
  }
  return away;
}

function givenPassword({ passwordFile }: RotateOptions): string | undefined {
  const given = passwordFile === undefined ? undefined : readPasswordFile(passwordFile);
  if (given !== undefined && !isPassword(given)) {
    throw bad(`the password ${passwordRule}`);
  }
  return given;
}

const stillRotating = (word: string): Error =>
  cliErrors.error(
    "refused",
    `the secret ${word} was rotated, and its old value still works: run "quorate secret retire ${shellWord(word)}" first, or add --now`,
  );

const unknown = (word: string): Error =>
  bad(
    `there is no secret or role "${word}": use a name from "quorate role list", or one of ${rotatable.join(", ")}`,
  );

/** Why the role can't have two passwords. */
async function whyNoOverlap(home: Shard, role: string, old: string): Promise<string | undefined> {
  if (Buffer.byteLength(formerRoleOf("") + role) > 63) {
    return `its name has more than ${63 - formerRoleOf("").length} bytes`;
  }
  const md5Lines = await run(home, "select from pg_hba_file_rules where auth_method = 'md5'");
  return old.startsWith("md5") || md5Lines.length > 0
    ? 'its password, or a line of "quorate login rules", uses md5 instead of scram-sha-256'
    : undefined;
}

/** The cluster has only the verifiers of this role, so a generated password can be shown only once. */
async function rotateRole(home: Deployment, word: string, options: RotateOptions) {
  const [role, given] = [roleIn(word), givenPassword(options)];
  const shards = await everyShard(home);
  const old = await verifierOf(home, role);
  if (old === undefined) {
    throw unknown(word);
  }
  const password = given ?? randomBytes(24).toString("base64url");
  const hasFormer = async (): Promise<boolean> => (await verifierOf(home, formerRoleOf(role))) !== undefined;
  if (options.now !== true && verifierLike(old, password) !== old) {
    const why = await whyNoOverlap(home, role, old);
    if (why !== undefined) {
      throw cliErrors.error(
        "refused",
        `the role ${role} can't keep its old password, because ${why}: change that, or add --now`,
      );
    }
    if (await hasFormer()) {
      throw stillRotating(word);
    }
  }
  // It is shown first, so that an interruption can't leave the role with a password that nobody has seen.
  await reporter().event({
    kind: "progress",
    text: `giving the role ${role} a new password`,
    ...(given === undefined && { secret: `. It is shown only now: ${password}` }),
  });
  await addPassword(shards, role, old, password);
  await (options.now === true && dropPassword(shards, role));
  return { name: word, oldWorks: await hasFormer(), away: [], ...(given === undefined && { password }) };
}

/** Returns the new value, and whether the old one still counts. */
export async function rotateSecret(home: Deployment, name: Rotatable, options: RotateOptions) {
  const [given, { now }] = [givenPassword(options), options];
  if (given !== undefined && roleOf(home, name) === undefined && !/^[!-~]{16,}$/.test(given)) {
    throw bad(`the secret ${name} needs at least 16 characters of ASCII, without spaces`);
  }
  const all = await openAll(home, name);
  const { value: present, next: begun, former } = all[0].state;
  // Only nodes use the password of replication.
  const keepsOld = now !== true && name !== "replication";
  if (keepsOld && begun === undefined && former !== undefined && given !== present && !all[0].isAnnounced) {
    throw stillRotating(name);
  }
  if (begun !== undefined) {
    say("finishing the rotation that was interrupted");
    await switchTo(all, name, begun);
  }
  const value = given ?? begun ?? randomBytes(24).toString("base64url");
  if (value !== begun) {
    await switchTo(all, name, value);
  }
  if (!keepsOld) {
    await dropOld(all, name);
  }
  return { name, value, oldWorks: all[0].state.former !== undefined, away: tellOfAbsent(all) };
}

/** Nodes and gateways log in again by themselves, and a token has no sessions. */
function tellOfSessions(home: Deployment, name: Rotatable | undefined): void {
  if (name === undefined || roleOf(home, name) !== undefined) {
    say(oldSessionsFail);
  }
}

export async function rotate(home: Deployment, word: string, options: RotateOptions) {
  const name = secretOf(home, word);
  const result =
    name === undefined
      ? await rotateRole(home, word, options)
      : await rotateSecret(home, name, options).then(({ value: _, ...rest }) => rest);
  const advice = name === undefined ? "Give applications the new one." : whoNeeds(home.provider)[name];
  say(`The secret ${result.name} is new. ${advice}`.trimEnd());
  if (result.oldWorks) {
    say(`The old one works until you run "quorate secret retire ${shellWord(result.name)}".`);
  } else {
    say("The old one no longer works.");
    tellOfSessions(home, name);
  }
  return result;
}

/** A role that was dropped during its rotation can still be retired. */
async function retireRole(home: Deployment, word: string): Promise<string[]> {
  const role = roleIn(word);
  if (((await verifierOf(home, role)) ?? (await verifierOf(home, formerRoleOf(role)))) === undefined) {
    throw unknown(word);
  }
  await dropPassword(await everyShard(home), role);
  return [];
}

async function retireSecret(home: Deployment, name: Rotatable): Promise<string[]> {
  const all = await openAll(home, name);
  if (all.some(({ state }) => state.next !== undefined)) {
    throw cliErrors.error(
      "refused",
      `a rotation was interrupted: finish it with "quorate secret rotate ${name}"`,
    );
  }
  await dropOld(all, name);
  return tellOfAbsent(all);
}

export async function retire(home: Deployment, word: string) {
  const name = secretOf(home, word);
  const away = await (name === undefined ? retireRole(home, word) : retireSecret(home, name));
  say(`Only the newest secret ${name ?? word} works now.`);
  tellOfSessions(home, name);
  return { name: name ?? word, oldWorks: false, away };
}
