/**
 * quorate secret rotate, quorate secret retire. All shards first accept the new value, then use it, and at last drop the
 * old one. So the cluster works after each step, and the same command finishes an interrupted one.
 */

import { randomBytes } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";
import { isPassword, passwordRule, readPasswordFile } from "@quorate/common";
import { localQuery, ownSession } from "@quorate/common/postgres/local-sql.ts";
import { formerRoleOf, rotatingGroupOf } from "@quorate/config/former-role.ts";
import { type Rotatable, rotatable } from "@quorate/config/secret-rotation.ts";
import { readVerifier, scramVerifier } from "@quorate/wire/scram.ts";
import pg from "pg";
import type { Deployment } from "../deployment/deployment.ts";
import type { Provider } from "../deployment/provider.ts";
import { everyShard } from "../deployment/shard-set.ts";
import { withSocketOf } from "../deployment/superuser.ts";
import { bad, cliErrors } from "../error-codes.ts";
import { betweenSteps } from "../interrupt.ts";
import { say } from "../report.ts";
import { dropFormerSql } from "./former-roles.ts";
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

function checked({ provider }: Deployment, word: string): Rotatable {
  const name = rotatable.find((each) => each === (word === "token" ? "monitoring" : word));
  if (name === undefined) {
    throw bad(
      Object.hasOwn(whyNot, word)
        ? `${whyNot[word]}`
        : `there is no secret "${word}": use one of ${rotatable.join(", ")}`,
    );
  }
  provider.checkRotation?.(name);
  return name;
}

/** Home comes first. */
async function openAll(home: Deployment, name: Rotatable): Promise<[SharedSecret, ...SharedSecret[]]> {
  const others = (await everyShard(home)).slice(1);
  return Promise.all([SharedSecret.open(home, name), ...others.map((each) => SharedSecret.open(each, name))]);
}

/** The role whose password is also in the catalog. */
const roleOf = ({ file }: Deployment, name: Rotatable): string | undefined =>
  ({ app: file.app.user, monitor: "quorate_monitor" })[name as string];

function run({ cluster }: SharedSecret, sql: string): ReturnType<typeof localQuery> {
  const options = `${ownSession} -c log_min_error_statement=panic -c log_statement=none`;
  return withLeader(cluster, (leader) =>
    withSocketOf(leader, (server) => localQuery(server, sql, { applicationName: "quorate", options })),
  );
}

async function verifierOf(home: SharedSecret, role: string): Promise<string> {
  const [row] = await run(
    home,
    `select rolpassword from pg_authid where rolname = ${pg.escapeLiteral(role)}`,
  );
  if (row === undefined) {
    throw cliErrors.error(
      "refused",
      `the role ${role} does not exist: make it with CREATE ROLE ${role} LOGIN`,
    );
  }
  return String(row["rolpassword"] ?? "");
}

/** SCRAM names the salt before a client shows which password it has, so both passwords need the same one. */
async function addPassword(all: readonly SharedSecret[], role: string, old: string, password: string) {
  const parsed = readVerifier(old);
  const fresh = scramVerifier(password, parsed?.salt, parsed?.iterations);
  const [name, former, group] = [role, formerRoleOf(role), rotatingGroupOf(role)].map(pg.escapeIdentifier);
  const keepOld = `create role ${former} superuser nologin password ${pg.escapeLiteral(old)} valid until '-infinity';
    create role ${group}; grant ${group} to ${name} with inherit false, set false;`;
  for (const each of fresh === old ? [] : all.toReversed()) {
    await run(
      each,
      `${dropFormerSql(role)}; ${parsed ? keepOld : ""} alter role ${name} password '${fresh}'`,
    );
    betweenSteps();
  }
}

async function switchTo(
  all: [SharedSecret, ...SharedSecret[]],
  name: Rotatable,
  next: string,
): Promise<void> {
  const [home] = all;
  const role = roleOf(home.cluster, name);
  const old = role === undefined ? "" : await verifierOf(home, role);
  for (const each of all.filter(({ state }) => state.value !== next)) {
    await each.change({ ...each.state, next });
  }
  await (role && addPassword(all, role, old, next));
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
  for (const each of all.toReversed()) {
    await (role && run(each, dropFormerSql(role)));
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

/** Returns the new value, and whether the old one still counts. */
export async function rotateSecret(home: Deployment, word: string, { passwordFile, now }: RotateOptions) {
  const name = checked(home, word);
  const given = passwordFile === undefined ? undefined : readPasswordFile(passwordFile);
  if (given !== undefined && !isPassword(given)) {
    throw bad(`the password ${passwordRule}`);
  }
  if (given !== undefined && roleOf(home, name) === undefined && !/^[!-~]{16,}$/.test(given)) {
    throw bad(`the secret ${name} needs at least 16 characters of ASCII, without spaces`);
  }
  const all = await openAll(home, name);
  const { value: present, next: begun, former } = all[0].state;
  // Only nodes use the password of replication.
  const keepsOld = now !== true && name !== "replication";
  if (keepsOld && begun === undefined && former !== undefined && given !== present && !all[0].isAnnounced) {
    throw cliErrors.error(
      "refused",
      `the secret ${name} was rotated, and its old value still works: run "quorate secret retire ${name}" first, or add --now`,
    );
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

export async function rotate(home: Deployment, word: string, options: RotateOptions) {
  const { name, oldWorks, away } = await rotateSecret(home, word, options);
  const advice = whoNeeds(home.provider)[name];
  say(`The secret ${name} is new. ${advice}`.trimEnd());
  say(
    oldWorks
      ? `The old one works until you run "quorate secret retire ${name}".`
      : "The old one no longer works.",
  );
  return { name, oldWorks, away };
}

export async function retire(home: Deployment, word: string) {
  const name = checked(home, word);
  const all = await openAll(home, name);
  if (all.some(({ state }) => state.next !== undefined)) {
    throw cliErrors.error(
      "refused",
      `a rotation was interrupted: finish it with "quorate secret rotate ${name}"`,
    );
  }
  await dropOld(all, name);
  say(`Only the newest secret ${name} works now. Connections that are open stay so.`);
  return { name, oldWorks: false, away: tellOfAbsent(all) };
}
