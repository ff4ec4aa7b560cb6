/**
 * The AFTER triggers of a write on several shards wait until all its parts are written. A shard reports them as far work,
 * so far-keys.ts has them fired. See docs/internals/decisions/0071-triggers-wait.md.
 */
import type { ShardSession } from "../connections/shard-session.ts";

/** For each connection to a server. */
const known = new WeakMap<object, boolean>();

async function canWait(member: ShardSession): Promise<boolean> {
  const { server } = member.session.branch;
  const found =
    (server && known.get(server)) ??
    !/^1\.[012]$/.test((await member.ask("SHOW quorate.sql_version"))[0]?.[0] ?? "1.0");
  void (server && known.set(server, found));
  return found;
}

/** PEER(0.3): Such a shard fires its triggers at once. They would overtake those that wait, so then none may wait. */
export async function letTriggersWait(members: readonly ShardSession[]): Promise<boolean> {
  for (const member of members) {
    if (!(await canWait(member))) {
      return false;
    }
  }
  return true;
}

let writes = 0;

/**
 * Returns what must follow the text of each part of one write, see extension/src/sharding/triggers/parts.c. The semicolon
 * keeps the comment out of pg_stat_statements.
 */
export async function markForParts(
  { hasRest }: { readonly hasRest?: boolean },
  members: readonly ShardSession[],
): Promise<string> {
  return hasRest !== true && members.length > 1 && (await letTriggersWait(members))
    ? `\n;\n/* quorate: a part of write ${++writes} */`
    : "";
}
