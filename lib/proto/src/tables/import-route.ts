/**
 * What an import tells gateways, and how it makes them wait (gateway/README.md#imports). The runner writes it, and every
 * worker of a gateway reads it on the leader.
 */
import { z } from "zod";

/** Settings of the imported database. Only a superuser can make them, and they are in a catalog that all databases share. */
export const importSettings = {
  /** "old" or "new". It changes in the transaction that decides a switch. */
  serves: "quorate_import.serves",
  /** `OldServer` as JSON. It never changes. */
  oldServer: "quorate_import.old_server",
  /** The importing cluster's system identifier. A copy from a backup has another one, and must not reach the old server. */
  cluster: "quorate_import.cluster",
  /** Both sides may be closed since then, in seconds of the leader's clock. Unlike a lock it outlives runner and leader. */
  closedAt: "quorate_import.closed_at",
} as const;

/** Every role can read it, so it holds no secret. */
export const oldServerSchema = z.object({
  host: z.string(),
  port: z.int(),
  database: z.string(),
  /** In a major upgrade: they say which node is the old server, instead of `host` and `port`. */
  sidecars: z.array(z.object({ host: z.string(), grpcPort: z.int() })).optional(),
  /** The same for the other shards of a sharded database. */
  shards: z.record(z.string(), z.array(z.object({ host: z.string(), grpcPort: z.int() }))).optional(),
  tls: z
    .object({
      /** What is checked of its certificate. "name" includes the authority. */
      checks: z.enum(["nothing", "authority", "name"]),
      /** PEM. Without it, the authorities that Node knows. */
      ca: z.string().optional(),
    })
    .optional(),
  /** Each pair has the OIDs of a type that isn't built in: first on the old server, then in this cluster. */
  types: z.array(z.tuple([z.int(), z.int()])),
});

export type OldServer = z.infer<typeof oldServerSchema>;

/** An expression: the setting's value for the database, or null. `database` is an expression, too. */
export const importSettingSql = (setting: keyof typeof importSettings, database: string): string =>
  `(SELECT pg_catalog.substr(c, ${importSettings[setting].length + 2}) ` +
  "FROM pg_catalog.pg_db_role_setting s, pg_catalog.pg_database o, pg_catalog.unnest(s.setconfig) c " +
  "WHERE s.setrole OPERATOR(pg_catalog.=) 0::pg_catalog.oid AND s.setdatabase OPERATOR(pg_catalog.=) o.oid " +
  `AND o.datname OPERATOR(pg_catalog.=) ${database} AND pg_catalog.starts_with(c, '${importSettings[setting]}=') ` +
  `AND pg_catalog.concat('${importSettings.cluster}=', (pg_catalog.pg_control_system()).system_identifier) OPERATOR(pg_catalog.=) ANY (s.setconfig))`;

export const clockSecondsSql = "pg_catalog.date_part('epoch', pg_catalog.clock_timestamp())";

/** If no runner opens a side in this time, clients are better off with reads and errors. */
const maxClosedSeconds = 10;

/** An expression: true if clients are to wait for a side to open. Another leader's clock may be behind. */
export const isClosedSql = (database: string): string =>
  `pg_catalog.abs(${importSettingSql("closedAt", database)}::pg_catalog.float8 OPERATOR(pg_catalog.-) ${clockSecondsSql}) ` +
  `OPERATOR(pg_catalog.<) ${maxClosedSeconds}`;

/** Where runner and gateways meet: advisory locks and channels belong to a database. */
export const meetingDatabase = "postgres";

/** The runner says there that it has taken the lock `hold`. */
export const holdChannel = "quorate_import";

/** The keys for quorate.workflow_lock(). `database` is an expression. */
export const importLocks = (database: string): { readonly hold: string; readonly use: string } => ({
  /** While the runner has it, gateways begin no transaction. */
  hold: `1903521651, pg_catalog.hashtext(${database})`,
  /** A worker shares it for as long as its clients may have transactions. */
  use: `1903521652, pg_catalog.hashtext(${database})`,
});

/**
 * The application_name of a worker's session. Behind it are the processes on the serving side whose transactions would
 * hold up a switch, as many as fit.
 */
export const watchName = (processIds: readonly number[]): string =>
  ["quorate gateway", ...processIds.slice(0, 5)].join(" ");

export const processIdsIn = (name: string): number[] => (name.match(/\d{1,9}/g) ?? []).map(Number);
