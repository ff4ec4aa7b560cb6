/**
 * What a superuser, a hardening guide or a configuration tool ordinarily does to PostgreSQL. To try another act, add a
 * row. tests/long/superuser.slow.test.ts does the acts of a group, changes the leader, and checks all that the cluster needs.
 */

export type Act = {
  /** Statements for the leader, each in its own transaction. */
  readonly sql: string;
  /** Default: postgres. */
  readonly database?: string;
  /** The error. Without it the act must go through, and be harmless. */
  readonly refused?: RegExp;
  readonly warns?: RegExp;
  /** After the checks, so that the next group begins with a usual cluster. */
  readonly undo?: string;
};

const ownRoles = ["quorate_replication", "quorate_gateway"];
const stays = /stay as they are/;

const ofRoles = ownRoles.flatMap((role): Act[] => [
  { sql: `alter role ${role} password 'rotated'`, warns: stays },
  { sql: `alter role ${role} password null`, warns: stays },
  { sql: `alter role ${role} valid until '2001-01-01'`, warns: stays },
  { sql: `alter role ${role} nologin`, refused: /cannot take LOGIN/ },
  { sql: `alter role ${role} connection limit 0`, refused: /cannot limit the connections/ },
  { sql: `alter role ${role} rename to other`, refused: /cannot drop or rename the role/ },
  { sql: `drop role ${role}`, refused: /cannot be dropped/ },
  { sql: `do $$ begin drop owned by ${role}; drop role ${role}; end $$`, refused: /cannot/ },
  { sql: `delete from pg_authid where rolname = '${role}'`, refused: /cannot drop or rename the role/ },
  { sql: `reassign owned by ${role} to app` },
  { sql: `drop owned by ${role}` },
  { sql: `revoke all on database postgres from ${role}` },
]);

const setting = (scope: string, name: string, value: string): Act => ({
  sql: `alter ${scope} set ${name} = ${value}`,
  undo: `alter ${scope} reset ${name}`,
});

const hostileSettings = [
  ["statement_timeout", "1"],
  ["idle_session_timeout", "1"],
  ["default_transaction_read_only", "on"],
  ["default_transaction_isolation", "serializable"],
  ["search_path", "nowhere"],
  ["role", "app"],
  ["session_preload_libraries", "nosuch"],
  ["exit_on_error", "on"],
] as const;

export const acts: Readonly<Record<string, readonly Act[]>> = {
  "roles and rights": [
    ...ofRoles,
    { sql: "alter role quorate_replication noreplication", refused: /cannot take REPLICATION/ },
    { sql: "alter role postgres nologin", refused: /cannot take LOGIN/ },
    { sql: "alter role postgres nosuperuser", refused: /permission denied/ },
    { sql: "alter role postgres password 'x' valid until '2001-01-01' connection limit 0" },
    { sql: "update pg_authid set rolcanlogin = false", refused: /cannot take LOGIN/ },
    { sql: "update pg_authid set rolsuper = false", refused: /cannot take SUPERUSER/ },
    {
      sql: "update pg_authid set rolpassword = null, rolvaliduntil = '2001-01-01' where rolname ~ '^quorate_[rg]'",
    },
    { sql: "revoke connect on database postgres from public", database: "app" },
    {
      sql: "revoke connect on database postgres from quorate_gateway",
      database: "app",
      refused: /take CONNECT/,
    },
    { sql: "revoke all on pg_authid from quorate_gateway" },
    { sql: "revoke all on all tables in schema pg_catalog from public" },
    { sql: "revoke all on all functions in schema pg_catalog from public" },
    { sql: "revoke all on schema pg_catalog, public from public" },
    { sql: "revoke pg_monitor from quorate_control" },
    {
      sql: "alter database postgres allow_connections false",
      database: "app",
      refused: /refuse connections/,
    },
    { sql: "update pg_database set datallowconn = false", refused: /refuse connections/ },
    { sql: "alter database postgres connection limit 0", refused: /cannot limit the connections/ },
    { sql: "drop database postgres with (force)", database: "app", refused: /cannot drop or rename/ },
    { sql: "alter database postgres rename to other", database: "app", refused: /cannot drop or rename/ },
    { sql: "drop extension quorate cascade", refused: /cannot drop the extension/ },
  ],
  "settings and triggers": [
    ...["database postgres", "role postgres", ...ownRoles.map((role) => `role ${role}`)].flatMap((scope) =>
      hostileSettings.map(([name, value]) => setting(scope, name, value)),
    ),
    setting("role all", "application_name", "everybody"),
    {
      sql: "create function public.deny() returns event_trigger language plpgsql as $$ begin raise 'no logins'; end $$",
    },
    {
      sql: "create event trigger deny on login execute function public.deny()",
      undo: "drop event trigger deny",
    },
  ],
};
