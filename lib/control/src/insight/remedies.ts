/** What to do about a session that is in the way, and how to name it in a sentence. Pure. */
import { shellWord } from "../shell-word.ts";
import type { Joined } from "./join-sessions.ts";
import type { Session } from "./live-types.ts";

export type Remedy = { readonly advice: string; readonly command: string };

/** For a finding. "quorate status" is the remedy of what ends by itself, and so there is nothing to run. */
export const remedyOf = ({ command }: Remedy): { remedy?: string } =>
  command === "quorate status" ? {} : { remedy: command };

/** Two units at most, because nobody needs the seconds of three hours. */
export function briefTime(ms: number): string {
  const seconds = Math.floor(ms / 1_000);
  const [minutes, hours, days] = [60, 3_600, 86_400].map((unit) => Math.floor(seconds / unit)) as [
    number,
    number,
    number,
  ];
  if (days > 0) {
    return `${days}d${hours % 24}h`;
  }
  if (hours > 0) {
    return `${hours}h${minutes % 60}m`;
  }
  return minutes > 0 ? `${minutes}m${seconds % 60}s` : seconds > 0 ? `${seconds}s` : `${Math.round(ms)}ms`;
}

export const counted = (count: number, noun: string, plural = `${noun}s`): string =>
  `${count.toLocaleString("en-US")} ${count === 1 ? noun : plural}`;

export function whoIs({
  application,
  user,
  address,
}: Pick<Session, "application" | "user" | "address">): string {
  const name = application === "" ? `user ${user}` : application;
  return address === null ? name : `${name} at ${address}`;
}

export function describeSession(session: Session): string {
  const { id, kind, state, stateMs, application } = session;
  const name =
    kind === "prepared" ? `the prepared transaction "${application}"` : `session ${id} (${whoIs(session)})`;
  return `${name}, ${state} for ${briefTime(stateMs)}`;
}

/** Control characters are written as escapes, so that the command can be shown and copied. */
export function sqlText(text: string): string {
  const escaped = text.replace(/[\\\p{Cc}\p{Cf}]/gu, (each) =>
    each === "\\" ? "\\\\" : `\\U${each.codePointAt(0)?.toString(16).padStart(8, "0")}`,
  );
  return `${escaped === text ? "" : "E"}'${escaped.replaceAll("'", "''")}'`;
}

type Where = { readonly shard?: string | null; readonly node?: string; readonly database?: string | null };

export function psqlCommand({ shard, node, database }: Where, sql: string): string {
  const conninfo = (name: string): string =>
    /^\w+$/.test(name) ? name : `dbname='${name.replace(/['\\]/g, "\\$&")}'`;
  return [
    "quorate psql --superuser",
    shard && `--shard ${shard}`,
    node && `--node ${node}`,
    "--",
    database && `-d ${shellWord(conninfo(database))}`,
    `-c ${/^[\w '.:()-]+$/.test(sql) ? `"${sql}"` : shellWord(sql)}`,
  ]
    .filter(Boolean)
    .join(" ");
}

/** Neither a prepared transaction nor the replay of WAL has a client that could be disconnected. */
export const canBeSignalled = ({ kind, database }: Session): boolean =>
  kind !== "prepared" && database !== null;

export function remedyFor({ session, prepared, processes }: Joined): Remedy {
  const { target, kind, state } = session;
  if (prepared?.gid.startsWith("quorate:")) {
    const advice =
      "It is part of a commit on several shards, which Quorate finishes by itself. Don't end it by hand.";
    return { advice, command: "quorate status" };
  }
  if (prepared !== undefined) {
    const where = { shard: prepared.server.shard, database: session.database };
    return {
      advice: "Ask its transaction manager whether it must be committed instead. Otherwise roll it back.",
      command: psqlCommand(where, `ROLLBACK PREPARED ${sqlText(session.application)}`),
    };
  }
  if (!canBeSignalled(session)) {
    return { advice: "It ends when the node has caught up with its leader.", command: "quorate status" };
  }
  if (kind === "autovacuum") {
    const advice = processes[0]?.backend.preventsWraparound
      ? "This vacuum prevents wraparound, so it starts again if you cancel it. It is better to cancel the statement that waits for it."
      : "Autovacuum normally gives way within a second. If it doesn't, cancel it.";
    return { advice, command: `quorate session cancel ${target}` };
  }
  if (kind === "internal") {
    const advice =
      "It belongs to Quorate or PostgreSQL. If you end it, its backup, workflow or job may have to start again.";
    return { advice, command: `quorate session end ${target}` };
  }
  const advice =
    state === "idle"
      ? "It keeps a lock although it has no transaction. End it to release the lock."
      : state === "idle in transaction"
        ? "Its client has left a transaction open. Ending it rolls that transaction back."
        : "Wait for its statement, or end it, which rolls its transaction back.";
  return { advice, command: `quorate session end ${target}` };
}
