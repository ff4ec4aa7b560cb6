/**
 * Copies a past database into the cluster, by a stream from pg_dump to pg_restore. CREATE DATABASE can't be rolled back,
 * so the copy has a name of ours, and admits only superusers, until it is complete. Only then does it get its owner, who
 * could otherwise open it and add a CHECK that pg_restore would evaluate as the superuser.
 */
import { type ChildProcess, spawn } from "node:child_process";
import { once } from "node:events";
import path from "node:path";
import { cleanEnvironment, libpqHost } from "@quorate/common";
import type { LocalServer } from "@quorate/common/postgres/local-sql.ts";
import { unsafeChecksSql } from "@quorate/common/postgres/unsafe-checks.ts";
import { quoteIdentifier, quoteLiteral } from "@quorate/wire/quote.ts";
import type pg from "pg";
import { bad } from "../../error-codes.ts";
import { say } from "../../report.ts";
import { column, plainSession } from "../../shards/sessions.ts";
import {
  type Attempt,
  CopySessions,
  checkedName,
  copySession,
  nameTaken,
  type Part,
  type PastPart,
  refused,
  unfinishedName,
  unfinishedPattern,
  withTimescale,
} from "./part.ts";

type Past = LocalServer & { readonly binDir: string };

const maxErrorLength = 2_000;

/** A restore holds the lock of its database's name, so this leaves alone those that are still being filled. */
export async function dropUnfinished(leader: LocalServer): Promise<void> {
  await using sessions = new CopySessions();
  const live = await sessions.open(leader, "postgres");
  for (const name of await column(live, "select datname from pg_database where datname ~ $1", [
    unfinishedPattern,
  ])) {
    if (
      (await live.query("select where pg_try_advisory_lock(hashtextextended($1, 0))", [name])).rowCount === 1
    ) {
      await live.query(`drop database if exists ${name} with (force)`);
    }
  }
}

async function stream(past: Past, database: string, encoding: string, attempt: Attempt): Promise<void> {
  const failed = new AbortController();
  const start = (program: string, { socketDirectory, port }: LocalServer, args: readonly string[]) =>
    spawn(path.join(past.binDir, program), args, {
      signal: AbortSignal.any([attempt.signal, failed.signal]),
      killSignal: "SIGKILL",
      env: {
        ...cleanEnvironment(),
        PGHOST: libpqHost(socketDirectory),
        PGPORT: String(port),
        PGUSER: "postgres",
        PGOPTIONS: `${plainSession} ${copySession}`,
      },
    });
  const ended = async (child: ChildProcess): Promise<void> => {
    let said = "";
    child.stderr?.on("data", (piece) => {
      said = `${said}${piece}`.slice(0, maxErrorLength);
    });
    if ((await once(child, "close"))[0] !== 0) {
      // The later lines may quote rows.
      throw refused(`the copy has failed: ${said.split("\n")[0]?.replaceAll(database, "the copy")}`);
    }
  };
  // Subscriptions would use the original's slots, and pg_cron exists in only one database of a cluster.
  const what = ["--no-subscriptions", "--exclude-extension=pg_cron", `--encoding=${encoding}`];
  const dump = start("pg_dump", past, ["--format=custom", "--compress=none", ...what, database]);
  const load = start("pg_restore", attempt.leader, ["--exit-on-error", "--no-tablespaces", "-d", database]);
  dump.stdout.on("data", (piece: Buffer) => attempt.sent(piece.length));
  // If the pipe breaks, the program that has ended says why.
  dump.stdout.pipe(load.stdin.on("error", () => undefined));
  await Promise.all([ended(dump), ended(load)]).finally(() => failed.abort());
}

const rolesSql = `select rolname as name, bool_or(deptype = 'o') as owns
  from pg_shdepend join pg_roles r on refclassid = 'pg_authid'::regclass and r.oid = refobjid, pg_database d
  where datname = current_database() and rolname <> all ($1)
    and (dbid = d.oid or (classid, objid, deptype) = ('pg_database'::regclass, d.oid, 'o'))
  group by 1 order by 1`;

/** Another owner would lend its rights to the views and functions of a role that has been dropped. */
async function leaveOutRoles(past: pg.Client, present: string[]): Promise<void> {
  const gone = (await past.query(rolesSql, [present])).rows;
  const owners = gone.filter(({ owns }) => owns).map(({ name }) => `CREATE ROLE ${quoteIdentifier(name)};`);
  if (owners.length > 0) {
    throw refused(
      `roles that owned parts of the database no longer exist. Run this, and try again: ${owners.join(" ")}`,
    );
  }
  for (const { name } of gone) {
    await past.query(`drop owned by ${quoteIdentifier(name)}`);
  }
}

const factsSql = `select pg_database_size(oid)::float8 as bytes, pg_encoding_to_char(encoding) as encoding,
    pg_get_userbyid(datdba) as owner, datconnlimit as "connectionLimit",
    format('lc_collate %L lc_ctype %L locale_provider ', datcollate, datctype) || case datlocprovider
      when 'b' then format('builtin builtin_locale %L', datlocale)
      when 'i' then concat(format('icu icu_locale %L', datlocale), ' icu_rules ' || quote_literal(daticurules))
      else 'libc' end as locale
  from pg_database where datname = $1`;

/** An import's route stays behind. */
const settingsSql = `select rolname, array_agg(line order by place) as lines
  from pg_db_role_setting join pg_database d on d.oid = setdatabase left join pg_roles r on r.oid = setrole,
    unnest(setconfig) with ordinality as config (line, place)
  where datname = current_database() and line !~ '^quorate_import[.]' group by 1`;

/** It leaves out the settings of a role that has been dropped. */
const putSettingsSql = `insert into pg_db_role_setting (setdatabase, setrole, setconfig)
  select d.oid, coalesce(r.oid, 0), $2::text[] from pg_database d left join pg_roles r on rolname = $1::text
  where datname = current_database() and ($1::text is null or r.oid is not null)`;

async function openPast(past: Past, database: string, name: string): Promise<PastPart> {
  const unfinished = unfinishedName();
  await using sessions = new CopySessions();
  const control = await sessions.open(past, "postgres");
  const [{ bytes, encoding, owner, connectionLimit, locale }] = (await control.query(factsSql, [database]))
    .rows;
  await control.query(`alter database ${quoteIdentifier(database)} rename to ${unfinished}`);
  const inside = await sessions.open(past, unfinished);
  const extensions = await column(inside, "select extname from pg_extension");
  if (extensions.includes("timescaledb")) {
    throw withTimescale(`the database ${database}`);
  }
  const checks = await column(inside, "select oid from pg_constraint where contype = 'c'");
  const unsafe = await column(
    inside,
    unsafeChecksSql({ lateChecks: checks.map(Number), hasStatistics: true }),
  );
  if (unsafe.length > 0) {
    throw refused(
      `${unsafe.join("\n").replaceAll(unfinished, database)}\nRestore single tables with --table instead`,
    );
  }
  const unlogged = await column(
    inside,
    "select oid::regclass from pg_class where (relkind, relpersistence) = ('r', 'u')",
  );
  const settings = (await inside.query(settingsSql)).rows;
  const notes = [
    `Only ${owner} may connect to it, until you grant CONNECT to others. It has no subscriptions.`,
    ...(unlogged.length > 0 ? [`Its unlogged tables are empty: ${unlogged.join(", ")}.`] : []),
    ...(extensions.includes("pg_cron") ? ["It lacks pg_cron and its jobs."] : []),
  ];
  return {
    bytes,
    // The WAL takes as much again.
    peakBytes: 2 * bytes,
    async copy(attempt) {
      // A signal must not cut these off, because the lock has to be free before the caller cleans up.
      await using own = new CopySessions();
      const live = await own.open(attempt.leader, "postgres");
      await live.query("select pg_advisory_lock(hashtextextended($1, 0))", [unfinished]);
      try {
        await leaveOutRoles(
          await own.open(past, unfinished),
          await column(live, "select rolname from pg_roles"),
        );
        await live.query(`create database ${unfinished} template template0 connection limit 0
          encoding ${quoteLiteral(encoding)} ${locale}`);
        const copy = await own.open(attempt.leader, unfinished);
        for (const { rolname, lines } of settings) {
          await copy.query(putSettingsSql, [rolname, lines]);
        }
        await stream(past, unfinished, encoding, attempt);
        await live.query("select pg_terminate_backend(pid) from pg_stat_activity where datname = $1", [
          unfinished,
        ]);
        // Access rules that name the original don't hold for the copy, so only its owner may connect.
        await live.query(`comment on database ${unfinished} is ${quoteLiteral(attempt.comment)};
          revoke all on database ${unfinished} from public;
          alter database ${unfinished} owner to ${quoteIdentifier(owner)};
          alter database ${unfinished} connection limit ${connectionLimit};
          alter database ${unfinished} rename to ${quoteIdentifier(name)}`);
        return notes;
      } finally {
        await live.query("select pg_advisory_unlock_all()").catch(() => undefined);
      }
    },
  };
}

export async function databasePart(
  leader: LocalServer,
  database: string,
  name = `${database}_restored`,
): Promise<Part> {
  if (["postgres", "template0"].includes(database)) {
    throw bad(`the database ${database} belongs to the cluster itself: name one of your own, or add --table`);
  }
  const commentOn = async (server: LocalServer, of = name): Promise<string | undefined> => {
    await using sessions = new CopySessions();
    const sql = "select shobj_description(oid, 'pg_database') from pg_database where datname = $1";
    return (await column(await sessions.open(server, "postgres"), sql, [checkedName(of)]))[0];
  };
  if ((await commentOn(leader)) !== undefined) {
    throw nameTaken(`the database ${name}`);
  }
  if ((await commentOn(leader, database)) === undefined) {
    say(`the cluster has no database ${database} now: looking for it in the backup`);
  }
  return {
    original: `the database ${database}`,
    name,
    open: (past) => openPast(past, database, name),
    commentOn,
    cleanUp: dropUnfinished,
  };
}
