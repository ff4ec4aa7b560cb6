/** Whether both sides have the same definitions, settings and roles. Whenever they do, the record remembers both. */
import { isDeepStrictEqual } from "node:util";
import { messageOf } from "@quorate/common";
import type { Side } from "@quorate/sharding/workflow.ts";
import pg from "pg";
import { materializerErrors } from "../error-codes.ts";
import type { Turn } from "../mover.ts";
import { readOwnSettings, useOwnSettings } from "../own-settings.ts";
import { withSession } from "../server.ts";
import { type Accepting, refuseOrAccept } from "../uncompared.ts";
import { changedAccounts, hashesOf, readAccounts } from "./account-changes.ts";
import { localeSql } from "./accounts.ts";
import { buildSql, readBuilderRights } from "./builder.ts";
import { listed } from "./catalog.ts";
import {
  type BothDefinitions,
  type Definitions,
  describe,
  differences,
  type Failures,
  lostByRestore,
} from "./definitions.ts";
import { Dump } from "./dump.ts";
import { readDatabaseRights, readList, readLocale } from "./facts.ts";
import { exact } from "./left-out.ts";
import { readAgreed, rememberAgreed } from "./record.ts";
import type { Import, Sessions } from "./sides.ts";

const { escapeIdentifier: quoted, escapeLiteral: literal } = pg;

function refusal(what: string, names: readonly string[], now: BothDefinitions, more = ""): Error {
  const list = listed(names.map((name) => describe(name, now)));
  return materializerErrors.error(
    "sides_disagree",
    `${what} have changed: ${list}. Make the same change on the other side, as the same role, or undo it${more}`,
  );
}

type Restated = { readonly definitions: Definitions; readonly failures: Failures };

/** A side's definitions in this server's words: they are restored into an empty database, and dumped again. */
function restated(it: Import, sessions: Sessions, side: Side, dump: Dump, turn: Turn): Promise<Restated> {
  const [name, server] = [it.schema, it.own(it.schema)];
  return withSession(it.own("postgres"), turn.signal, async (postgres) => {
    turn.doing(`restoring the ${side} side's definitions, to compare them`);
    const rights = await readBuilderRights(it, sessions[side], sessions.new);
    const { owner } = await readDatabaseRights(sessions.new);
    const money = (await readOwnSettings(sessions.new, ["lc_monetary"])).get("lc_monetary")?.value ?? "C";
    const drop = `drop database if exists ${name} with (force)`;
    await postgres.query(drop);
    await postgres.query(
      `create database ${name} template template0 owner ${quoted(owner)} connection limit 0 ${localeSql(await readLocale(sessions.new))}`,
    );
    try {
      await postgres.query(`alter database ${name} set lc_monetary = ${literal(money)}`);
      return await withSession(server, turn.signal, async (session) => {
        await useOwnSettings(session);
        const failures = await dump.restore((sql) =>
          session.query(buildSql(it, rights, sql)).then(
            () => undefined,
            (error: unknown) => (error instanceof pg.DatabaseError ? error.message : Promise.reject(error)),
          ),
        );
        await using again = await Dump.of(it, server, session, turn.signal);
        return { definitions: await again.definitions(), failures };
      });
    } finally {
      await postgres.query(drop);
    }
  });
}

/** A locked table must not make a comparison of all rows begin again. */
function dumpOf(
  it: Import,
  sessions: Sessions,
  side: Side,
  turn: Turn,
  exclusions: string[] = [],
): Promise<Dump> {
  return Dump.of(it, it[side].server, sessions[side], turn.signal, { exclusions }).catch((error: unknown) => {
    turn.signal.throwIfAborted();
    const why = /pg_dump: error: (.*)/.exec(messageOf(error))?.[1] ?? messageOf(error);
    throw materializerErrors.error(
      "sides_disagree",
      `the ${side} side's definitions can't be dumped: ${why}`,
    );
  });
}

/** The definitions that belong to extensions which only our side has: they, the rights on their objects, and their schemas. */
async function ofAddedExtensions(
  it: Import,
  sessions: Sessions,
  now: BothDefinitions,
  turn: Turn,
): Promise<string[]> {
  const { rows } = await sessions.new.query<{ exclusion: string; schema: string; quotedSchema: string }>(
    `select '--exclude-extension=' || ${exact("extname")} as exclusion, nspname as schema, quote_ident(nspname) as "quotedSchema"
     from pg_extension join pg_namespace n on n.oid = extnamespace where extname !~ '^quorate' and extname <> all ($1)
       and not (extname = 'pg_stat_statements' and pg_extension.oid < 16384)`,
    [await readList(sessions.old, "extensions")],
  );
  if (rows.length === 0) {
    return [];
  }
  await using without = await dumpOf(
    it,
    sessions,
    "new",
    turn,
    rows.map(({ exclusion }) => exclusion),
  );
  const rest = await without.definitions();
  const ofSchemas = rows
    .filter(({ schema }) => schema !== "public" && !(`schema ${schema}` in now.old))
    .flatMap(({ schema, quotedSchema }) => [
      `schema ${schema}`,
      // Frozen text: it is a key, which is stored and matched (docs/internals/formats.md#errors-in-code).
      `rights on schema ${quotedSchema}`,
      `comment on schema ${quotedSchema}`,
    ]);
  return [...Object.keys(now.new).filter((name) => !(name in rest)), ...ofSchemas];
}

/** --uncompared accepts definitions that both sides have, in other words, and that no trial restore can make. */
export type Comparing = Accepting & { readonly from: Side };

export async function checkDefinitions(
  it: Import,
  sessions: Sessions,
  { from, accept }: Comparing,
  turn: Turn,
): Promise<void> {
  await using old = await dumpOf(it, sessions, "old", turn);
  await using ours = await dumpOf(it, sessions, "new", turn);
  const now = { old: await old.definitions(), new: await ours.definitions() };
  const agreed = await readAgreed(it, sessions.new, "schema");
  const found = differences(agreed, now);
  // The copy may have extensions of its own. The way back would lose one that is added when our side serves.
  const isAdded = (name: string): boolean => !(name in now.old) && agreed?.old[name] === undefined;
  const mayAdd = from === "old" && [...found.certain, ...found.possible].some(isAdded);
  const added = new Set(mayAdd ? (await ofAddedExtensions(it, sessions, now, turn)).filter(isAdded) : []);
  const certain = found.certain.filter((name) => !added.has(name));
  if (certain.length > 0) {
    throw refusal("definitions", certain, now);
  }
  const possible = found.possible.filter((name) => !added.has(name));
  const restate = (side: Side, dump: Dump): Promise<Restated> =>
    restated(it, sessions, side, dump, turn).catch((error: unknown) => {
      turn.signal.throwIfAborted();
      const more = `. They may differ only in their words, but a trial restore has failed: ${messageOf(error)}`;
      throw refusal("definitions", possible, now, more);
    });
  if (possible.length > 0) {
    const { definitions: wanted, failures } = await restate("old", old);
    const untried = possible.filter((name) => failures.has(name));
    const tried = possible.filter((name) => !failures.has(name));
    const unlike = tried.filter((name) => wanted[name] !== now.new[name]);
    const has = unlike.length === 0 ? undefined : await restate("new", ours);
    const left = [
      ...untried.filter((name) => !(name in now.new)),
      ...lostByRestore(tried, now, wanted),
      ...unlike.filter((name) => has?.failures.has(name) || wanted[name] !== has?.definitions[name]),
    ];
    if (left.length > 0) {
      throw refusal("definitions", left, now);
    }
    if (untried.length > 0) {
      const loss = {
        what: `these definitions have other words on each side, and a trial restore can't make them (${[...failures.values()][0]}): ${listed(untried)}`,
        advice: "Compare them yourself, and then add --uncompared",
        effect: "They count as equal from now on",
      };
      refuseOrAccept({ accept }, loss);
    }
  }
  await (isDeepStrictEqual(agreed, now) || rememberAgreed(it, sessions.new, "schema", now));
}

export async function checkAccounts(it: Import, sessions: Sessions, from: Side): Promise<void> {
  const [old, ours] = await Promise.all([
    readAccounts(it, "old", sessions.old),
    readAccounts(it, "new", sessions.new),
  ]);
  const now = { old: hashesOf(old), new: hashesOf(ours) };
  const agreed = await readAgreed(it, sessions.new, "accounts");
  const changed = changedAccounts(agreed, { old, new: ours }, from);
  if (changed.length > 0) {
    throw refusal("settings or roles", changed, now);
  }
  await (isDeepStrictEqual(agreed, now) || rememberAgreed(it, sessions.new, "accounts", now));
}
