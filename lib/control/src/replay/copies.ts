/** Makes the three copies of a replay: two without shards, and one that is sharded by the user's plan. */
import { randomBytes } from "node:crypto";
import { codeOf, messageOf } from "@quorate/common";
import type { LocalServer } from "@quorate/common/postgres/local-sql.ts";
import type { CopyName } from "@quorate/sharding/replay/index.ts";
import { scramVerifier } from "@quorate/wire/scram.ts";
import pg from "pg";
import type { PlanFile } from "../advisor/plan-file.ts";
import { cliErrors } from "../error-codes.ts";
import { say, warn } from "../report.ts";
import { column, databasesOf, Sessions } from "../shards/sessions.ts";
import type { UncheckedCall } from "../worker-process.ts";

/** `url`: of its gateway, for the application's role. Home is the first of `shards`. */
export type CopyPlace = {
  readonly url: string | undefined;
  readonly shards: readonly { readonly name: string; readonly server: LocalServer }[];
};

/** Where the copies are. Disposing of it stops and deletes them. */
export interface Workshop extends AsyncDisposable {
  readonly dir: string;
  /** What the running step has reported last. */
  readonly lastWords: string;
  /** `from`: another copy, or undefined for the original. */
  branch(name: string, from: string | undefined, moment: string | undefined): Promise<void>;
  /** Performs an operation on a copy. */
  perform(name: string, call: UncheckedCall, stdin?: string): Promise<void>;
  placeOf(name: string): CopyPlace;
}

export type Copy = {
  /** The superuser's session on each shard, by name. Home is the first. */
  readonly shards: ReadonlyMap<string, pg.Client>;
  readonly home: pg.Client;
  /** How a role logs in at the gateway. */
  readonly loginOf: (role: string) => pg.ClientConfig;
};

export type Copies = Readonly<Record<CopyName, Copy>>;

export type CopyRequest = {
  readonly database: string;
  readonly plan: PlanFile;
  readonly moment: string | undefined;
  readonly hasShards: boolean;
};

const ownOptions =
  "-c quorate_sharding.one_shard=on -c TimeZone=UTC -c bytea_output=hex -c lock_timeout=1min";

export const isOwnSchemaSql = (name: string): string =>
  `(${name} ~ '^(pg_|quorate(_|$))' or ${name} = 'information_schema')`;

export const sequencesFromSql = `from pg_sequence s join pg_class c on c.oid = s.seqrelid
  where c.relpersistence <> 't' and not ${isOwnSchemaSql("c.relnamespace::regnamespace::text")}`;

/** Each pair of a sequence and a column that draws from it. */
export const drawingColumnsSql = `select d.refobjid as seqrelid, a.adrelid as attrelid, a.adnum as attnum
    from pg_attrdef a join pg_depend d on (d.classid, d.objid) = ('pg_attrdef'::regclass, a.oid)
    join pg_sequence s on (d.refclassid, d.refobjid) = ('pg_class'::regclass, s.seqrelid)
    where pg_get_expr(adbin, adrelid) like 'nextval(%'
  union select objid, refobjid, refobjsubid from pg_depend
    join pg_sequence s on (classid, objid) = ('pg_class'::regclass, s.seqrelid)
    where refclassid = 'pg_class'::regclass and refobjsubid > 0`;

/**
 * PostgreSQL logs a sequence 32 values ahead, so a restored one would skip the ids that the recorded statements name.
 * Each of these statements sets one back to the highest id in its columns, unless that is further away.
 */
const rewindsSql = `select format(
    'select setval(%L, coalesce(used, %s), used is not null) from (select max(id)::bigint as used from (%s) ids) highest
     where pg_sequence_last_value(%1$L)::numeric - coalesce(used, %2$s) between 1 and %4$s',
    seqrelid::regclass, seqstart,
    string_agg(format('select max(%I) as id from %s', attname, attrelid::regclass), ' union all '),
    (32 + seqcache::numeric) * seqincrement)
  from (${drawingColumnsSql}) drawing join pg_attribute using (attrelid, attnum)
    join (select s.* ${sequencesFromSql} and seqincrement > 0) s using (seqrelid)
  where atttypid = any ('{int2, int4, int8}'::regtype[])
  group by seqrelid, seqstart, seqcache, seqincrement`;

/** Through these, a statement on a copy would write to real servers. */
const waysOutSql = `select 'server ' || quote_ident(srvname) from pg_foreign_server
  union all select 'extension ' || extname from pg_extension where extname in ('dblink', 'http', 'pg_net')`;

export async function needUnsharded(home: LocalServer, database: string): Promise<void> {
  if ((await databasesOf(home)).includes(database)) {
    throw cliErrors.error(
      "refused",
      `${database} is sharded already, so there is nothing to compare it with. Use --to-time with a time before "quorate database shard"`,
    );
  }
}

/** Returns what it has dropped. */
async function prepare({ url, shards }: CopyPlace, { database, moment }: CopyRequest): Promise<string[]> {
  const home = shards[0]?.server;
  if (url === undefined || home === undefined) {
    throw cliErrors.error("refused", "shards need a gateway, but this cluster was made with --no-gateway");
  }
  await needUnsharded(home, database);
  await using sessions = new Sessions();
  const client = await sessions.open(home, database, ownOptions);
  const waysOut = await column(client, waysOutSql);
  for (const each of waysOut) {
    await client.query(`drop ${each} cascade`);
  }
  for (const sql of moment === undefined ? [] : await column(client, rewindsSql)) {
    await client.query(sql);
  }
  // With a cache, a value would depend on which of the pool's connections draws it.
  for (const name of await column(client, `select seqrelid::regclass ${sequencesFromSql} and seqcache > 1`)) {
    await client.query(`alter sequence ${name} cache 1`);
  }
  return waysOut;
}

/** The check's hints name options of `quorate move`, which a replay takes only from its plan. */
const optionsInPlan = `A replay takes these options from the plan's file. For --skip-check 'f()', write "despite": ["f()"] there. For --declare 'f()', write "declare": {"f()": null}, or the argument's name instead of null.`;

export async function shardCopy(
  workshop: Pick<Workshop, "perform" | "placeOf">,
  { database, plan }: Pick<CopyRequest, "database" | "plan">,
): Promise<void> {
  const onSharded = (call: UncheckedCall, stdin?: string): Promise<void> =>
    workshop.perform("sharded", call, stdin);
  if (workshop.placeOf("sharded").shards.length === 1) {
    await onSharded({ name: "shard add", input: { acceptLimits: true } });
  }
  await onSharded({ name: "database shard", input: { name: database, acceptLimits: true } });
  const name = "replay";
  const move = { tables: [], plan: "-", database, name, throttle: "off" };
  await onSharded({ name: "move", input: move }, JSON.stringify(plan)).catch((error: unknown) => {
    throw codeOf(error) === "refused"
      ? cliErrors.error("refused", `${messageOf(error)}\n  ${optionsInPlan}`)
      : error;
  });
  await onSharded({ name: "workflow switch", input: { name, mostPause: 600_000 } });
  await onSharded({ name: "workflow complete", input: { name } });
}

/** The sharded copy comes as early as it can, because an obstacle in the plan ends the replay. */
const orderOfCopies: readonly CopyName[] = ["plain", "sharded", "control"];

export async function makeCopies(workshop: Workshop, request: CopyRequest): Promise<void> {
  const { hasShards } = request;
  // A cluster with shards is copied from its backups, which a temporary copy doesn't have.
  const moment = request.moment ?? (hasShards ? new Date().toISOString() : undefined);
  for (const [at, name] of orderOfCopies.entries()) {
    say(`making copy ${at + 1} of ${orderOfCopies.length}${at === 0 ? `, in ${workshop.dir}` : ""}`);
    const isFromOriginal = at === 0 || workshop.placeOf("plain").shards.length > 1;
    await (isFromOriginal
      ? workshop.branch(name, undefined, moment)
      : workshop.branch(name, "plain", undefined));
    const dropped = await prepare(workshop.placeOf(name), request);
    if (at === 0 && dropped.length > 0) {
      warn(
        `warning: the copies lack the ${dropped.join(" and the ")}, so that no statement reaches another server. What uses them isn't checked.`,
      );
    }
    if (name === "sharded") {
      say("sharding this copy by the plan");
      await shardCopy(workshop, request);
    }
  }
}

/** A branch has no passwords, so each of these roles gets one. */
export async function openCopy(
  { url = "", shards }: CopyPlace,
  sessions: Sessions,
  database: string,
  roles: readonly string[],
): Promise<Copy> {
  const { hostname: host, port, username: app, password: ofApp } = new URL(url);
  const password = randomBytes(24).toString("base64url");
  // A gateway logs in at every shard with the proof that the client gave for home, so all need the same salt.
  const verifier = pg.escapeLiteral(scramVerifier(password));
  const clients = new Map<string, pg.Client>();
  for (const { name, server } of shards) {
    await using own = new Sessions();
    const postgres = await own.open(server, "postgres");
    const sql = "select quote_ident(rolname) from pg_roles where rolname = any ($1) and rolname <> $2";
    for (const role of await column(postgres, sql, [roles, app])) {
      await postgres.query(`alter role ${role} password ${verifier}`);
    }
    clients.set(name, await sessions.open(server, database, ownOptions));
  }
  return {
    shards: clients,
    home: [...clients.values()][0] as pg.Client,
    loginOf: (user) => ({
      host,
      port: Number(port),
      database,
      user,
      password: user === app ? decodeURIComponent(ofApp) : password,
      ssl: false,
      // Otherwise the driver would take these from the variables of the user's shell.
      options: " ",
      application_name: "quorate shard replay",
      connectionTimeoutMillis: 60_000,
    }),
  };
}
