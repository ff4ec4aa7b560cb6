/** Whether both sides have the same definitions, settings and roles. Whenever they do, the record remembers both. */
import { isDeepStrictEqual } from "node:util";
import { messageOf } from "@quorate/common";
import type { Side } from "@quorate/sharding/workflow.ts";
import pg from "pg";
import { materializerErrors } from "../error-codes.ts";
import type { Turn } from "../mover.ts";
import { readOwnSettings, useOwnSettings } from "../own-settings.ts";
import { withSession } from "../server.ts";
import { changedAccounts, hashesOf, readAccounts } from "./account-changes.ts";
import { localeSql } from "./accounts.ts";
import { buildSql, readBuilderRights } from "./builder.ts";
import { listed } from "./catalog.ts";
import {
  type BothDefinitions,
  type Definitions,
  describe,
  differences,
  lostByRestore,
} from "./definitions.ts";
import { Dump } from "./dump.ts";
import { readDatabaseRights, readLocale } from "./facts.ts";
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

/** A side's definitions in this server's words: they are restored into an empty database, and dumped again. */
function restated(it: Import, sessions: Sessions, side: Side, dump: Dump, turn: Turn): Promise<Definitions> {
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
        for (const sql of await dump.scripts()) {
          await session.query(buildSql(it, rights, sql));
        }
        await using again = await Dump.of(it, server, session, turn.signal);
        return await again.definitions();
      });
    } finally {
      await postgres.query(drop);
    }
  });
}

export async function checkDefinitions(it: Import, sessions: Sessions, turn: Turn): Promise<void> {
  // A locked table must not make a comparison of all rows begin again.
  const dumpOf = (side: Side): Promise<Dump> =>
    Dump.of(it, it[side].server, sessions[side], turn.signal).catch((error: unknown) => {
      turn.signal.throwIfAborted();
      const why = /pg_dump: error: (.*)/.exec(messageOf(error))?.[1] ?? messageOf(error);
      throw materializerErrors.error(
        "sides_disagree",
        `the ${side} side's definitions can't be dumped: ${why}`,
      );
    });
  await using old = await dumpOf("old");
  await using ours = await dumpOf("new");
  const now = { old: await old.definitions(), new: await ours.definitions() };
  const agreed = await readAgreed(it, sessions.new, "schema");
  const { certain, possible } = differences(agreed, now);
  if (certain.length > 0) {
    throw refusal("definitions", certain, now);
  }
  let left = possible;
  const restate = (side: Side, dump: Dump): Promise<Definitions> =>
    restated(it, sessions, side, dump, turn).catch((error: unknown) => {
      turn.signal.throwIfAborted();
      const more = `. They may differ only in their words, but a trial restore has failed: ${messageOf(error)}`;
      throw refusal("definitions", left, now, more);
    });
  if (left.length > 0) {
    const wanted = await restate("old", old);
    const lost = lostByRestore(left, now, wanted);
    left = left.filter((name) => wanted[name] !== now.new[name]);
    const has = left.length === 0 ? {} : await restate("new", ours);
    left = [...lost, ...left.filter((name) => wanted[name] !== has[name])];
  }
  if (left.length > 0) {
    throw refusal("definitions", left, now);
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
