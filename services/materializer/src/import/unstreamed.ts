/** Rows that no stream carries: of materialized views, of unlogged tables, and of the tables of extensions. */
import { otherSide, type Side } from "@quorate/sharding/workflow.ts";
import type pg from "pg";
import type { Turn } from "../mover.ts";
import { useOwnSettings } from "../own-settings.ts";
import { scoped, withSession } from "../server.ts";
import { actAs } from "../stream/tables.ts";
import { Writer } from "../stream/writer.ts";
import { type Accepting, checkLoss, type Loss, refuseOrAccept } from "../uncompared.ts";
import { column, listed, namesWhere, relations } from "./catalog.ts";
import type { Definitions } from "./definitions.ts";
import { extensionTables } from "./facts.ts";
import { patienceMs } from "./locks.ts";
import { readAgreed, rememberAgreed } from "./record.ts";
import type { Import, Sessions } from "./sides.ts";

/** They are copied in the pause. */
const maxUnloggedMb = 16;

type View = { readonly name: string; readonly mark: string; readonly isPopulated: boolean };

/** Each refresh writes the view's row of pg_class. A view comes behind those that it reads. */
const viewsSql = `with recursive reads (view, relation) as (
    select oid, oid from pg_class where relkind = 'm'
    union select view, refobjid from reads join pg_rewrite r on ev_class = relation
      join pg_depend on (classid, objid) = (r.tableoid, r.oid) and refclassid = 'pg_class'::regclass)
  select c.name, own.xmin::text as mark, c.relispopulated as "isPopulated"
  from ${relations} c join pg_class own using (oid) join (select view as oid, count(*) from reads group by 1) r using (oid)
  order by r.count, c.name`;

const readViews = async (session: pg.Client): Promise<View[]> => (await session.query<View>(viewsSql)).rows;
const marksOf = (views: readonly View[]): Definitions =>
  Object.fromEntries(views.map(({ name, mark }) => [name, mark]));

export const readRefreshes = async (session: pg.Client): Promise<Definitions> =>
  marksOf(await readViews(session));

async function refreshedAmong(
  it: Import,
  here: pg.Client,
  from: Side,
  views: readonly View[],
): Promise<View[]> {
  const agreed = await readAgreed(it, here, "refreshes");
  return views.filter(({ name, mark }) => agreed?.[from][name] !== mark);
}

/** Before the pause. What the serving side has refreshed is computed again on the other one. */
export async function repeatRefreshes(
  it: Import,
  sessions: Sessions,
  from: Side,
  turn: Turn,
  catchUp?: () => Promise<void>,
): Promise<void> {
  const to = otherSide(from);
  const views = await readViews(sessions[from]);
  const refreshed = await refreshedAmong(it, sessions.new, from, views);
  if (refreshed.length === 0) {
    return;
  }
  await catchUp?.();
  await withSession(it[to].server, turn.signal, async (session) => {
    await useOwnSettings(session);
    await session.query(`set row_security = on; set lock_timeout = ${patienceMs}`);
    for (const { name, isPopulated } of refreshed) {
      turn.doing(`refreshing ${name}`);
      await session
        .query(`refresh materialized view ${name} with ${isPopulated ? "" : "no"} data`)
        .catch((cause: unknown) => {
          throw new Error(`can't refresh ${name} on ${it[to].server.name}`, { cause });
        });
    }
  });
  const [serving, other] = [marksOf(views), await readRefreshes(sessions[to])];
  await rememberAgreed(
    it,
    sessions.new,
    "refreshes",
    from === "old" ? { old: serving, new: other } : { old: other, new: serving },
  );
}

/** About `c` of `relations`. A refresh shows only by its lock until it commits. */
const isBeingRefreshed = `relkind = 'm' and c.oid in (select relation from pg_locks
  where locktype = 'relation' and granted and mode in ('ExclusiveLock', 'AccessExclusiveLock')
    and database = (select oid from pg_database where datname = current_database()))`;

/** Behind the closed gate, which stops no refresh. To repeat one might take longer than the pause may. */
export function checkRefreshes(
  it: Import,
  sessions: Sessions,
  from: Side,
  options: Accepting,
): Promise<void> {
  return checkLoss(options, "materialized views", async () => {
    const running = await namesWhere(sessions[from], isBeingRefreshed);
    const done = await refreshedAmong(it, sessions.new, from, await readViews(sessions[from]));
    const names = [...new Set([...running, ...done.map(({ name }) => name)])];
    return names.length === 0
      ? undefined
      : {
          what: `these materialized views were refreshed during the switch: ${listed(names)}`,
          advice: "Pause what refreshes them, and try again",
          effect: "They arrive with older rows: refresh them again",
        };
  });
}

type Unlogged = {
  readonly name: string;
  readonly owner: string;
  readonly columns: string | null;
  readonly mb: number;
};

async function readUnlogged(session: pg.Client): Promise<Unlogged[]> {
  const { rows } = await session.query<Unlogged>(
    `select name, pg_get_userbyid(relowner) as owner, (pg_table_size(oid) / 2 ^ 20)::float8 as mb,
       (select string_agg(quote_ident(attname), ', ') from pg_attribute
         where attrelid = c.oid and attnum > 0 and not attisdropped and attgenerated = '') as columns
     from ${relations} c where relkind = 'r' and relpersistence = 'u' order by name`,
  );
  return rows;
}

const fit = (tables: readonly Unlogged[]): boolean =>
  tables.reduce((sum, { mb }) => sum + mb, 0) <= maxUnloggedMb;

function lossOfUnlogged(tables: readonly Unlogged[], from: Side): Loss | undefined {
  const largest = tables.toSorted((a, b) => b.mb - a.mb).map(({ name }) => name);
  return fit(tables)
    ? undefined
    : {
        what: `unlogged tables have more than the ${maxUnloggedMb} MB that a switch copies: ${listed(largest)}`,
        advice: "Truncate them, or add --uncompared: they then arrive empty",
        effect: `All of them arrive empty. Copy their rows from the ${from} side before you switch back, which empties them there`,
      };
}

/** Behind the closed gate. The other side's have been emptied. */
export async function copyUnlogged(
  it: Import,
  sessions: Sessions,
  { from, accept }: Accepting & { from: Side },
  turn: Turn,
): Promise<void> {
  const to = otherSide(from);
  const tables = await readUnlogged(sessions[from]);
  refuseOrAccept({ accept }, lossOfUnlogged(tables, from));
  if (tables.length === 0 || !fit(tables)) {
    return;
  }
  await scoped(turn.signal, async (signal) => {
    const owners = new Map((await readUnlogged(sessions[to])).map(({ name, owner }) => [name, owner]));
    const writer = await Writer.connect(it[to].server, signal);
    await writer.actAs("");
    await it[to].gate.inTurn(writer.client, turn);
    for (const { name, owner, columns } of tables) {
      const read = `${actAs(it[from].server, owner)}; select array_agg(t.*)::text as rows from only ${name} t`;
      const { rows } = [await sessions[from].query(read)].flat().at(-1)?.rows[0] ?? {};
      if (rows !== null) {
        await writer.actAs(owners.get(name) ?? owner);
        await writer.client.query(
          `insert into ${name} ${columns === null ? "" : `(${columns})`} overriding system value
           select ${columns ?? ""} from unnest($1::${name}[])`,
          [rows],
        );
      }
    }
    await writer.finish(async (client) => void (await client.query("commit")));
  });
}

/** By table. An empty one has no hash, whatever columns its version has. */
async function readExtensionRows(session: pg.Client): Promise<Map<string, string | undefined>> {
  const { rows } = await session.query<{ name: string; condition: string; isReadable: boolean }>(
    `select name, condition, has_table_privilege(t.oid, 'select') and has_schema_privilege(relnamespace, 'usage')
       and not row_security_active(t.oid) as "isReadable" from ${extensionTables} t join pg_class using (oid)`,
  );
  const hashes = new Map<string, string | undefined>();
  for (const { name, condition, isReadable } of rows) {
    const sql = `select sum(hashtextextended(md5(convert_to(row(t.*)::text, 'UTF8')), 0))
      from (select * from ${name} ${condition}) t having count(*) > 0`;
    hashes.set(name, isReadable ? (await column(session, sql))[0] : "unknown");
  }
  return hashes;
}

/** Refuses a switch that would lose such rows. An upgrade looks for those of extensions itself. */
export async function checkUnstreamed(
  it: Import,
  sessions: Sessions,
  from: Side,
  options: Accepting,
): Promise<void> {
  refuseOrAccept(options, lossOfUnlogged(await readUnlogged(sessions[from]), from));
  if (it.spec.upgradeOf === undefined) {
    await checkLoss(options, "the tables of extensions", async () => {
      const [old, ours] = await Promise.all([
        readExtensionRows(sessions.old),
        readExtensionRows(sessions.new),
      ]);
      const differing = [...old.keys()].filter((name) => old.get(name) !== ours.get(name));
      return differing.length === 0
        ? undefined
        : {
            what: `these tables of extensions have other rows on the old side, or can't be read there: ${listed(differing)}`,
            advice: "Copy them with pg_dump --data-only, or switch with --uncompared",
            effect: `Their rows stay on the ${from} side: copy them with pg_dump --data-only`,
          };
    });
  }
}
