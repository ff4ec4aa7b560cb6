/** quorate rest on, off, show and token. */
import { randomBytes } from "node:crypto";
import * as http from "node:http";
import * as https from "node:https";
import { hostPort, isPassword, messageOf, passwordRule, poll, readPasswordFile } from "@quorate/common";
import {
  jwtKeysOf,
  type RestConfig,
  restConfigSchema,
  restFiles,
  revisionOf,
  revisionPath,
  storedJwtSecret,
} from "@quorate/config/rest-config.ts";
import { scramVerifier } from "@quorate/wire/scram.ts";
import { SignJWT } from "jose";
import pg from "pg";
import { onLeader, quoted } from "../access/accounts.ts";
import type { Shard } from "../deployment/deployment.ts";
import { memberShards } from "../deployment/shard-set.ts";
import { findWhole, type Target } from "../deployment/target.ts";
import { bad, cliErrors } from "../error-codes.ts";
import { say } from "../report.ts";
import { inFile, type Place, placeOf, type Settings, withoutGateways } from "./gateway-settings.ts";

type Where = Target & { config?: string };
type RestOptions = {
  role?: string[];
  set?: string[];
  unset?: string[];
  passwordFile?: string;
  jwtSecretFile?: string;
};

const find = async (where: Where): Promise<Place> =>
  where.config === undefined ? placeOf(await findWhole(where)) : inFile(where.config);
const given = (file: string | undefined) => file && readPasswordFile(file).trim();
const newSecret = (): string => randomBytes(32).toString("base64url");

function settingsOf(before: Settings, { set = [], unset = [] }: RestOptions): Settings {
  const settings = { ...before };
  const { shape } = restConfigSchema;
  for (const each of [...unset, ...set]) {
    const name = each.split("=", 1)[0] as keyof typeof shape;
    if (!Object.hasOwn(shape, name) || name in restFiles) {
      throw bad(
        `${name} can't be set: use one of ${Object.keys(shape)
          .filter((key) => !(key in restFiles))
          .join(", ")}`,
      );
    }
    const text = each.slice(name.length + 1);
    const readings = [
      text,
      text.split(",").filter(Boolean),
      /^(\d+|true|false)$/.test(text) ? JSON.parse(text) : text,
    ];
    settings[name] = unset.includes(each)
      ? undefined
      : (readings.find((value) => shape[name].safeParse(value).success) ?? readings[2]);
  }
  const issue = restConfigSchema.safeParse(settings).error?.issues[0];
  if (issue !== undefined) {
    throw bad(`${issue.path.join(".")}: ${issue.message}. Nothing was changed`);
  }
  return settings;
}

const urlsOf = ({ hosts, hasTls }: Place, { host, port, plainHttp, pathPrefix = "" }: RestConfig): string[] =>
  (host === undefined || hosts.length > 1 ? hosts : [host]).map(
    (each) => `${hasTls && !plainHttp ? "https" : "http"}://${hostPort(each, port)}${pathPrefix}`,
  );

/** It sends no secret, so it needn't check the certificate. */
const revisionAt = (url: string): Promise<string | undefined> =>
  new Promise((resolve) => {
    const options = { agent: false, rejectUnauthorized: false, signal: AbortSignal.timeout(2_000) };
    (url.startsWith("https") ? https : http)
      .get(new URL(revisionPath, url), options, (response) => resolve(response.resume().headers.etag))
      .on("error", () => resolve(undefined));
  });

async function waitFor(urls: readonly string[], revision: string | undefined): Promise<void> {
  for (const url of urls) {
    await poll(async () => (await revisionAt(url)) === revision, { what: url, timeoutMs: 20_000 }).catch(
      () => {
        throw cliErrors.error(
          "node_unreachable",
          `the settings are stored, but ${url} doesn't show them. A machine that is down applies them when it is back. Otherwise check that you can reach that port, and look for REST in the gateway's log. If the port is taken, add --set port=NUMBER`,
        );
      },
    );
  }
}

async function checkRoles(
  cluster: Shard,
  { user, database }: RestConfig,
  roles: string[],
  knowsPassword: boolean,
  isDatabaseMadeFirst = false,
): Promise<void> {
  const names = [user, ...roles];
  names.forEach(quoted);
  const found = await onLeader(
    cluster,
    `select rolname::text as name,
    exists (select from pg_roles s where s.rolsuper and pg_has_role(r.oid, s.oid, 'member'))::text as mighty
    from pg_roles r where rolname in (${names.map(pg.escapeLiteral).join(", ")})`,
  );
  const mighty =
    names.find((name) => /^(pg_|quorate_)/.test(name)) ??
    found.find((row) => row["mighty"] === "true")?.["name"];
  if (mighty !== undefined || user === cluster.file.app.user) {
    throw bad(`${mighty ?? user} is a superuser or one of the cluster's own roles: choose another one`);
  }
  if (!knowsPassword && found.some((row) => row["name"] === user)) {
    throw bad(
      `the role ${user} exists, and others may use it: give its password with --password-file, or choose another with --set user=NAME`,
    );
  }
  if (
    !isDatabaseMadeFirst &&
    (await onLeader(cluster, `select 1 from pg_database where datname = ${pg.escapeLiteral(database)}`))
      .length === 0
  ) {
    throw bad(`the database ${database} does not exist: make it with "quorate database create"`);
  }
}

/** What the settings name, and the database lacks. */
async function missingOf(cluster: Shard, { database, schemas, preRequest }: RestConfig): Promise<string[]> {
  const asked = schemas.map((name) => ({
    what: `schema ${name}`,
    rows: `pg_namespace where nspname = ${pg.escapeLiteral(name)}`,
  }));
  if (preRequest !== undefined) {
    asked.push({
      what: `function ${preRequest}()`,
      rows: `pg_proc join pg_namespace n on n.oid = pronamespace where pronargs = pronargdefaults
        and ${pg.escapeLiteral(preRequest)} in (proname::text, nspname || '.' || proname)`,
    });
  }
  const sql = asked
    .map(
      ({ what, rows }) => `select ${pg.escapeLiteral(what)} as what where not exists (select from ${rows})`,
    )
    .join(" union all ");
  return (await onLeader(cluster, sql, database)).map((row) => String(row["what"]));
}

/** Home comes last, so a role that is there is everywhere. A role that exists keeps its password, unless it `resets`. */
async function makeRoles(
  cluster: Shard,
  user: string,
  password: string,
  roles: string[],
  resets = false,
): Promise<void> {
  const namesAt = async (shard: Shard) =>
    (await onLeader(shard, "select rolname from pg_roles")).map((row) => row["rolname"]);
  const isNew = resets || !(await namesAt(cluster)).includes(user);
  const login = `alter role ${quoted(user)} login noinherit password '${scramVerifier(password)}'`;
  for (const shard of cluster.file.shards === undefined
    ? [cluster]
    : (await memberShards(cluster)).reverse()) {
    const known = await namesAt(shard);
    const steps = [
      ...[...new Set([user, ...roles])]
        .filter((name) => !known.includes(name))
        .map((name) => `create role ${quoted(name)};`),
      isNew ? `${login};` : "",
      ...roles.map((name) => `grant ${quoted(name)} to ${quoted(user)};`),
    ];
    await onLeader(shard, `do ${pg.escapeLiteral(`begin ${steps.join(" ")} end`)}`);
  }
}

/** For gateways that somebody else configures, like the operator. */
export async function makeOnlyRoles(cluster: Shard, options: RestOptions & { passwordFile: string }) {
  const config = restConfigSchema.parse(settingsOf({ database: cluster.file.app.database }, options));
  const password = readPasswordFile(options.passwordFile).trim();
  if (!isPassword(password)) {
    throw bad(`the password ${passwordRule}`);
  }
  const roles = [options.role ?? [], config.anonRole ?? []].flat();
  await checkRoles(cluster, config, roles, true);
  await makeRoles(cluster, config.user, password, roles, true);
  say(`${config.user} has that password, and may become ${roles.join(", ") || "no further role"}.`);
  return { user: config.user, roles };
}

async function findChangeable(where: Where): Promise<Place> {
  const place = await find(where);
  if (place.hosts.length === 0) {
    throw bad(withoutGateways);
  }
  return place;
}

export async function switchOn(options: Where & RestOptions) {
  const cluster = await findWhole(options);
  const place = await findChangeable(options);
  const settings = settingsOf({ database: cluster.file.app.database, ...place.settings }, options);
  const secrets = { password: given(options.passwordFile), jwtSecret: given(options.jwtSecretFile) };
  return (await prepareRest(cluster, place, settings, { role: options.role, ...secrets }))();
}

type Wishes = {
  readonly role: readonly string[] | undefined;
  readonly password?: string | undefined;
  readonly jwtSecret: string | undefined;
};

/** Checks the settings and changes nothing. Returns the function that puts them in force. */
export async function prepareRest(
  cluster: Shard,
  place: Place,
  settings: Settings,
  wishes: Wishes,
  isDatabaseMadeFirst = false,
) {
  const config = restConfigSchema.parse(settings);
  const password = wishes.password ?? place.secrets.password;
  const secrets = {
    password: password ?? newSecret(),
    jwtSecret: wishes.jwtSecret ?? place.secrets.jwtSecret ?? newSecret(),
  };
  try {
    jwtKeysOf(secrets.jwtSecret);
    secrets.jwtSecret = storedJwtSecret(secrets.jwtSecret);
  } catch (error) {
    throw bad(`--jwt-secret-file: ${messageOf(error)}`);
  }
  if (!isPassword(secrets.password)) {
    throw bad(`the password ${passwordRule}`);
  }
  const roles = [...new Set([wishes.role ?? [], config.anonRole ?? []].flat())];
  if (roles.length === 0 && password === undefined) {
    throw bad(
      "specify which roles may send requests: --role NAME for requests with a token, --set anonRole=NAME for those without",
    );
  }
  await checkRoles(cluster, config, roles, password !== undefined, isDatabaseMadeFirst);
  // At first they may be missing: the migrations that make them need the roles.
  const missing = isDatabaseMadeFirst ? [] : await missingOf(cluster, config);
  const lack = `database ${config.database} has no ${missing.join(" and no ")}`;
  const isChange =
    place.settings !== null &&
    (["database", "schemas", "preRequest"] as const).some(
      (name) => String(settings[name]) !== String(place.settings?.[name]),
    );
  if (missing.length > 0 && isChange) {
    throw bad(`the ${lack}: make that first, or correct the name. Nothing was changed`);
  }
  return async () => {
    if (password === undefined) {
      await place.put(place.settings, secrets); // first, so that an interrupted command can be repeated
    }
    await makeRoles(cluster, config.user, secrets.password, roles);
    const urls = urlsOf(place, config);
    if (await place.put(settings, secrets)) {
      await waitFor(urls, revisionOf(config, secrets));
      say(`REST serves the database ${config.database} at ${[...new Set(urls)].join(", ")}`);
    } else {
      say(`The settings are stored. Start or reload the gateway, and it serves REST at ${urls.join(", ")}`);
    }
    if (roles.length > 0) {
      say(
        `Requests may use what you GRANT to ${roles.join(", ")} or to PUBLIC in the schema ${config.schemas.join(", ")}.`,
      );
    }
    if (missing.length > 0) {
      say(`The ${lack}. Requests that need it fail until you make it.`);
    }
    return { urls, settings: config };
  };
}

export async function switchOff(where: Where) {
  const place = await findChangeable(where);
  const isTold = await place.put(null);
  if (isTold && place.settings !== null) {
    await waitFor(urlsOf(place, restConfigSchema.parse(place.settings)), undefined);
  }
  say(
    `REST is off${isTold ? "" : " once the gateway has read its file again"}. Its roles and secrets are kept.`,
  );
  return { urls: [], settings: null };
}

export async function show(where: Where) {
  const place = await find(where);
  const settings = place.settings && restConfigSchema.parse(place.settings);
  const urls = settings === null ? [] : urlsOf(place, settings);
  const lines = Object.entries(settings ?? {}).map(([name, value]) => `${name} = ${value}`);
  say([...urls, ...lines].join("\n") || 'REST is off. "quorate rest on" switches it on.');
  return { urls, settings };
}

export async function makeToken(role: string, options: Where & { claim?: string[]; minutes?: number }) {
  const { settings, secrets } = await find(options);
  const key = secrets.jwtSecret && jwtKeysOf(secrets.jwtSecret).find(({ kty }) => kty === "oct");
  if (settings === null || !key) {
    throw bad(
      settings === null
        ? 'REST is off: run "quorate rest on"'
        : "REST has only public keys, so it can't sign a token: ask the owner of its keys for a token",
    );
  }
  const { jwtAudience, jwtRoleClaim } = restConfigSchema.parse(settings);
  const claims = {
    aud: jwtAudience,
    ...Object.fromEntries((options.claim ?? []).map((each) => each.split(/=(.*)/s, 2))),
    ...(jwtRoleClaim.reduceRight<unknown>((inner, name) => ({ [name]: inner }), role) as object),
  };
  const token = new SignJWT(claims)
    .setProtectedHeader({ alg: key.alg ?? "HS256" })
    .setExpirationTime(`${options.minutes ?? 60}m`);
  const signed = await token.sign(Buffer.from(key.k ?? "", "base64url"));
  say(signed);
  return { token: signed };
}
