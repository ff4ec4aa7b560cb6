/** What the check of an adoption finds in a server's facts alone. Pure. */
import { whyNotOpened } from "@quorate/common/postgres/newer-minor.ts";
import type { Finding } from "@quorate/config/import-spec.ts";
import type { Build, Facts } from "./facts.ts";

const maxNamed = 8;

export function listed(all: readonly string[]): string {
  const names = [...new Set(all)];
  const more = names.length > maxNamed ? ` and ${names.length - maxNamed} more` : "";
  return names.slice(0, maxNamed).join(", ") + more;
}

const finding =
  (level: Finding["level"]) =>
  (holds: boolean, topic: string, text: string, ...mend: string[]): Finding[] =>
    holds ? [{ level, topic, text, mend }] : [];

/** These return the finding if their first argument holds. */
export const blocks = finding("blocks");
export const warns = finding("warns");

export const useImport = 'Or use "quorate import", which copies rows instead of files.';
export const useNewerMinor: string = `Give Quorate a minor release that is as new as the server's (docs/install.md#a-new-minor). ${useImport}`;

/** `own` is this machine's PostgreSQL of the same major version. */
export function judgeBuild(theirs: Build, own: Build): Finding[] {
  const harm = whyNotOpened(theirs.version, own.version);
  return [
    ...blocks(
      theirs.architecture !== own.architecture || theirs.sizes !== own.sizes,
      "build",
      `Its files are for ${theirs.architecture} with the block and segment sizes ${theirs.sizes}, but this PostgreSQL is for ${own.architecture} with ${own.sizes}.`,
      `Use machines of the same kind. ${useImport}`,
    ),
    ...blocks(
      theirs.walSegment !== own.walSegment,
      "wal_segment_size",
      `Its WAL segments have ${theirs.walSegment}, but Quorate's backups need ${own.walSegment}.`,
      `Stop it cleanly, and run "pg_resetwal --wal-segsize=16". Its standbys must then be copied again. ${useImport}`,
    ),
    ...blocks(harm !== undefined, "version", `${harm}.`, useNewerMinor),
    ...warns(
      harm === undefined && theirs.number > own.number,
      "version",
      `It runs PostgreSQL ${theirs.version}, and the nodes will run ${own.version}, which lacks the later fixes.`,
    ),
    ...warns(
      !theirs.hasChecksums,
      "checksums",
      "Data checksums are off, so the cluster can neither detect nor repair corrupt pages, and they can't be switched on later.",
      'To get them, stop the server, and run "pg_checksums --enable" before the adoption.',
    ),
  ];
}

/** The first of app, app2 … that is the name of no role and no database. The application's own stay as they are. */
export function freeAppName({ roles, names }: Pick<Facts, "roles" | "names">): string {
  const taken = new Set([...names, ...roles.map(({ name }) => name)]);
  const candidates = Array.from({ length: taken.size + 1 }, (_, at) => (at === 0 ? "app" : `app${at + 1}`));
  return candidates.find((name) => !taken.has(name)) as string;
}

export function judgeNames({ names, databases, roles, isPostgresLimited, isClosed }: Facts): Finding[] {
  const schemas = databases.find(({ name }) => name === "postgres")?.ownSchemas ?? [];
  if (isClosed) {
    return blocks(
      true,
      "closed",
      "Another machine has closed this server in order to take over.",
      "If that cluster has taken no write, and will never run, reopen the server as docs/adopt.md says.",
    );
  }
  const reserved = [
    ...schemas.map((name) => `the schema ${name} in the database postgres`),
    ...names.filter((name) => name === "quorate").map((name) => `the database ${name}`),
    ...roles
      .filter(({ name, isSuperuser }) => name.startsWith("quorate_") || (name === "postgres" && !isSuperuser))
      .map(({ name }) => `the role ${name}`),
  ];
  const unread = names.filter(
    (name) => name !== "template0" && !databases.some((each) => each.name === name),
  );
  const first = roles.find(({ isFirst }) => isFirst)?.name;
  return [
    ...blocks(
      reserved.length > 0,
      "names",
      `Quorate needs these names for its own objects: ${listed(reserved)}.`,
      "Rename or drop them.",
    ),
    ...blocks(
      isPostgresLimited,
      "postgres_database",
      "The database postgres has a connection limit, but the cluster's own programs log in there.",
      "ALTER DATABASE postgres CONNECTION LIMIT -1;",
    ),
    ...warns(
      unread.length > 0,
      "unread",
      `These databases accept no connections, so their collations and extensions were not checked: ${listed(unread)}.`,
    ),
    ...warns(
      first !== "postgres",
      "superuser",
      `Its first superuser is ${first}, which stays as it is. The cluster uses a superuser postgres, so pg_upgrade will refuse a major upgrade in place.`,
    ),
  ];
}

export function judgeLogins({ roles, clients, databases }: Facts, isRunning: boolean): Finding[] {
  const having = (password: string): string[] =>
    roles.filter((role) => role.password === password && role.name !== "postgres").map(({ name }) => name);
  const [md5, none] = [having("md5"), having("none")];
  const asPostgres = clients.some(({ user, overNetwork }) => user === "postgres" && overNetwork);
  const hasTables = databases.some((each) => each.name === "postgres" && each.hasTables);
  const unstoppable = clients.filter((each) => hasTables && each.isSuperuser && each.database === "postgres");
  const plain = clients.filter(({ overNetwork, usesTls }) => overNetwork && !usesTls);
  const local = clients.filter(({ overNetwork }) => !overNetwork);
  const users = (some: Facts["clients"]): string => listed(some.map(({ user }) => user));
  return [
    ...blocks(
      md5.length > 0,
      "md5",
      `These roles have MD5 passwords, with which nobody can log in at a gateway: ${listed(md5)}.`,
      "Set the same passwords again after SET password_encryption = 'scram-sha-256'. The lines of pg_hba.conf can stay.",
      "For a role that nobody uses: ALTER ROLE … NOLOGIN;",
    ),
    ...warns(
      none.length > 0,
      "no_password",
      `These roles have no password, so they can't log in to the new cluster: ${listed(none)}.`,
      "Give them passwords, or company logins after the takeover (docs/security.md#company-logins).",
    ),
    ...(isRunning ? blocks : warns)(
      asPostgres || !isRunning,
      "postgres_login",
      `${isRunning ? "A client logs in as postgres over the network, which a cluster refuses" : "The role postgres will not be able to log in over the network"}.`,
      "Give such clients another role, which may be a superuser.",
    ),
    ...blocks(
      unstoppable.length > 0,
      "superuser_clients",
      `The database postgres has tables, and these superusers are connected to it: ${users(unstoppable)}. The takeover can't lock them out, so their later commits would be lost.`,
      "Stop these clients until the takeover is done, or give them a role that is no superuser.",
    ),
    ...warns(
      plain.length > 0,
      "tls",
      `These roles are connected without TLS, which the cluster requires of other machines: ${users(plain)}.`,
      "Make sure that their clients don't have sslmode=disable.",
    ),
    ...warns(
      local.length > 0,
      "sockets",
      `These roles are connected by the Unix socket, and will have to use the network: ${users(local)}.`,
    ),
  ];
}

/** A standby of the adoption would count as a synchronous one, although the old cluster can't promote it. */
export function judgeStandbyNames({ settings }: Facts): Finding[] {
  return blocks(
    settings["synchronous_standby_names"]?.includes("*") === true,
    "synchronous_standbys",
    "Its synchronous_standby_names has a *, so the new machines would acknowledge commits in place of its own standbys. A failover before the takeover could lose those commits.",
    "Name its standbys in that setting, and reload the configuration.",
  );
}

export function judgeSlotLimit({ settings, logicalSlots }: Facts): Finding[] {
  return warns(
    settings["max_slot_wal_keep_size"] === undefined && logicalSlots.length > 0,
    "slot_limit",
    "It doesn't set max_slot_wal_keep_size, so the nodes choose a limit by the size of their disks, from 4 GB up. A consumer that falls further behind loses its slot.",
    "To choose the limit yourself, add --set max_slot_wal_keep_size=SIZE.",
  );
}

export function judgeLosses(facts: Facts, isRunning: boolean, acceptsLoss: boolean): Finding[] {
  const loses = acceptsLoss ? warns : blocks;
  const accept = acceptsLoss ? [] : ["Or accept that with --accept-loss."];
  const unlogged = facts.databases.flatMap(({ name, unlogged }) =>
    unlogged.map((each) => `${each} in ${name}`),
  );
  const slots = facts.logicalSlots.filter(({ isRead }) => isRead !== true).map(({ name }) => name);
  return [
    ...loses(
      unlogged.length > 0,
      "unlogged",
      `These unlogged tables and sequences will arrive empty, and every restart or failover of the cluster empties them again: ${listed(unlogged)}.`,
      "To keep their contents: ALTER TABLE … SET LOGGED;",
      ...accept,
    ),
    ...loses(
      isRunning && slots.length > 0,
      "slots",
      `A logical slot comes along only if its consumer reads during the takeover, and these have none connected: ${listed(slots)}.`,
      "Start their consumers, or drop the slots.",
      ...accept,
    ),
    ...warns(
      facts.subscriptions.length > 0,
      "subscriptions",
      `These subscriptions continue in the new cluster, so their publishers must accept every node: ${listed(facts.subscriptions)}.`,
    ),
  ];
}
