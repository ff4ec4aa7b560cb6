/** Whether ordinary roles can still connect, and if not, who has the connections. */
import { readFile } from "node:fs/promises";
import { codeOf, descendants } from "@quorate/common";
import pg from "pg";
import type { Facts, Failure } from "./probe.ts";

/** Describes a group of sessions with the same role, database and client. `client` is "[local]" for a socket. */
export type Holder = {
  readonly role: string;
  readonly database: string;
  readonly client: string;
  readonly count: number;
  readonly idle: number;
  readonly inTransaction: number;
};

const maxHoldersShown = 3;

const usageSql = `select current_setting('max_connections')::int as maximum,
  current_setting('superuser_reserved_connections')::int + current_setting('reserved_connections')::int as reserved,
  (select coalesce(json_agg(holder), '[]') from (
    select coalesce(usename, '') as role, coalesce(datname, '') as database,
      coalesce(host(client_addr), '[local]') as client, count(*) as count,
      count(*) filter (where state = 'idle') as idle,
      count(*) filter (where state like 'idle in transaction%') as "inTransaction"
    from pg_stat_activity where backend_type = 'client backend' and pid <> pg_backend_pid() group by 1, 2, 3
  ) holder) as holders`;

/** A backend's title is "postgres: ROLE DATABASE CLIENT ACTIVITY". WAL senders have connections of their own. Pure. */
export function holdersInTitles(titles: readonly string[]): Holder[] {
  const title = /^postgres: (?:\S+: )?(?!walsender )(\S+) (\S+) (\[local\]|\S+(?=\(\d+\)))\S* ?([^\0]*)/;
  const sessions = titles.flatMap((text) => {
    const [, role, database = "", client = "", activity = ""] = title.exec(text) ?? [];
    return role === undefined ? [] : [{ role, database, client, activity: activity.trim() }];
  });
  const alike = Map.groupBy(sessions, ({ role, database, client }) => `${role} ${database} ${client}`);
  return [...alike.values()].flatMap((group) =>
    group.slice(0, 1).map(({ role, database, client }) => ({
      role,
      database,
      client,
      count: group.length,
      idle: group.filter(({ activity }) => activity === "idle").length,
      inTransaction: group.filter(({ activity }) => activity.startsWith("idle in transaction")).length,
    })),
  );
}

const countOf = (holders: readonly Holder[]): number => holders.reduce((sum, { count }) => sum + count, 0);

function whoHas(holders: readonly Holder[]): string {
  // A session that is still logging in has no role yet.
  const named = holders.filter(({ role }) => role !== "");
  const shown = named.sort((a, b) => b.count - a.count).slice(0, maxHoldersShown);
  const parts = shown.map((holder) => {
    const { role, database, client, count, idle, inTransaction } = holder;
    const states = Object.entries({
      active: count - idle - inTransaction,
      idle,
      "idle in transaction": inTransaction,
    })
      .filter(([, number]) => number > 0)
      .map(([state, number]) => `${number} ${state}`);
    const [who, where] = [role, database].map(pg.escapeIdentifier);
    return `${count} by role ${who} in database ${where} from ${client} (${states.join(", ")})`;
  });
  const others = countOf(holders) - countOf(shown);
  return [...parts, ...(others > 0 ? [`${others} by others`] : [])].join("; ");
}

const lasting =
  'To keep it from coming back, connect through the gateways, or raise max_connections with "quorate cluster set".';

/** Not even a superuser gets in, so only the titles of the processes can tell. */
async function withoutSession({ node, pid }: Facts["status"]): Promise<Failure> {
  const titles = (pid === null ? [] : descendants(pid)).map((each) =>
    readFile(`/proc/${each.pid}/cmdline`, "utf8").catch(() => ""),
  );
  const holders = holdersInTitles(await Promise.all(titles));
  return {
    reason: `all connections are taken, even those for superusers${holders.length === 0 ? "" : `: ${whoHas(holders)}`}`,
    mend: `Stop some of those clients. Or find one of their processes with "ps -fu postgres" on ${node}, and end it with "kill PID", never with "kill -9". ${lasting}`,
  };
}

export async function connections({ sql, status }: Pick<Facts, "sql" | "status">): Promise<Failure | null> {
  let usage: { maximum: number; reserved: number; holders: Holder[] } | undefined;
  try {
    [usage] = await sql<NonNullable<typeof usage>>(usageSql);
  } catch (error) {
    if (codeOf(error) === "53300") {
      return await withoutSession(status);
    }
    throw error;
  }
  const { maximum = 0, reserved = 0, holders = [] } = usage ?? {};
  const used = countOf(holders);
  return used < maximum - reserved
    ? null
    : {
        reason: `${used} of ${maximum} connections are taken, and only superusers and reserved roles may use the last ${reserved}: ${whoHas(holders)}`,
        mend: `Stop some of those clients. Or run "quorate psql --superuser --node ${status.node}", find them in pg_stat_activity, and end them with pg_terminate_backend(pid). ${lasting}`,
      };
}
