/** What the new cluster gets: the roles and settings as they are, and one import for each database. */
import { createHash } from "node:crypto";
import { type ImportSpec, importSpecSchema } from "@quorate/config/import-spec.ts";
import { type TwinPlan, upgradeRole } from "@quorate/config/twin.ts";
import { asPlainOption } from "@quorate/sharding/sql/sharding-extension.ts";
import { scramVerifier } from "@quorate/wire/scram.ts";
import type { ClusterNode, Shard } from "../../deployment/deployment.ts";
import { askLeader as askSidecar, leaderNode } from "../../deployment/observe.ts";
import { withSocketOf } from "../../deployment/superuser.ts";
import { betweenSteps } from "../../interrupt.ts";
import { say } from "../../report.ts";
import {
  type Both,
  copyRoles,
  copySettings,
  createDatabases,
  dropDatabases,
} from "../../shards/copy-accounts.ts";
import { column, Sessions } from "../../shards/sessions.ts";
import {
  allWorkflows,
  askLeader,
  beginWorkflow,
  hasEnded,
  type StartOptions,
  type Workflow,
} from "../../workflows/records.ts";
import { watch } from "../../workflows/verbs.ts";
import { postgresPrograms } from "../installation.ts";
import { copyDatabaseRights, copySystemRights } from "./carry.ts";
import { type Part, partsOf, persist, type Upgrade } from "./clusters.ts";
import { shardedNames } from "./members.ts";
import { isOwnDatabase } from "./obstacles.ts";

/** Its summary is the database's name. */
const workflowName = (database: string): string =>
  `upgrade-${/^\w{1,40}$/.test(database) ? database : createHash("sha256").update(database).digest("hex").slice(0, 12)}`;

export const importsOf = ({ next }: Upgrade, timeoutMs?: number): Promise<Workflow[]> =>
  persist(
    'a leader of the new cluster ("quorate status --twin")',
    async () => (await allWorkflows(next)).filter(({ name, summary }) => name === workflowName(summary)),
    timeoutMs === undefined ? undefined : { timeoutMs },
  );

const databasesSql = "select datname from pg_database where datallowconn and datconnlimit <> -2 order by 1";

export async function databasesOf(cluster: Shard): Promise<string[]> {
  return (await persist("a leader", () => askLeader<{ datname: string }>(cluster, databasesSql))).map(
    ({ datname }) => datname,
  );
}

/** Those of `databases` that have no import. */
export const lackingImports = (databases: readonly string[], imports: readonly Workflow[]): string[] =>
  databases.filter((name) => !isOwnDatabase(name) && !imports.some(({ summary }) => summary === name));

const addressesOf = (nodes: readonly Pick<ClusterNode, "host" | "ports">[]) =>
  nodes.map(({ host, ports }) => ({ host, port: ports.postgres, grpcPort: ports.grpc }));

/** `isSharded`: it is for all shards of the database. */
export async function specFor(
  old: Shard,
  plan: TwinPlan,
  database: string,
  isSharded = false,
): Promise<ImportSpec> {
  const { password } = plan;
  const upgradeOf = addressesOf(old.file.nodes);
  const shards = isSharded
    ? plan.shards?.map(({ name, record }) => ({ name, nodes: addressesOf(record.nodes) }))
    : undefined;
  const rootCert = old.file.tls && (await askSidecar(old, "secret", { name: "authority" }));
  const source = {
    ...upgradeOf[0],
    user: upgradeRole,
    database,
    rootCert,
    sslmode: rootCert ? "verify-full" : "disable",
  };
  return importSpecSchema.parse({ source, secret: { password }, database, upgradeOf, shards });
}

/** Roles with their passwords, settings, and the rights that no import brings. `between` makes databases. */
export async function copyAccounts(
  { major }: TwinPlan,
  [source, target]: readonly [Shard, Shard],
  between?: (both: Both) => Promise<void>,
): Promise<void> {
  const binDir = await postgresPrograms(major);
  await withSocketOf(await leaderNode(source), async (from) =>
    withSocketOf(await leaderNode(target), async (to) => {
      await using sessions = new Sessions();
      const both = {
        home: await sessions.open(from, "postgres"),
        added: await sessions.open(to, "postgres"),
      };
      await copyRoles({ binDir, from, to }, both);
      await between?.(both);
      await copySettings(both);
      await copyDatabaseRights(both);
      for (const database of await column(both.added, databasesSql)) {
        if ((await column(both.home, databasesSql)).includes(database)) {
          await using inside = new Sessions();
          const pair = {
            home: await inside.open(from, database, asPlainOption),
            added: await inside.open(to, database, asPlainOption),
          };
          await (between && copyExtensions(pair, database));
          for (const sql of await copySystemRights(pair, isOwnDatabase(database))) {
            say(
              `warns   ${database}: the other cluster lacks the object that this statement refers to: ${sql}`,
            );
          }
        }
      }
    }),
  );
}

/** Those that no import brings. */
async function copyExtensions({ home, added }: Both, database: string): Promise<void> {
  const statements = await column(
    home,
    `select concat(case when extname !~ '^quorate' and schema <> 'pg_catalog' then format('create schema if not exists %s;', schema) end,
       format('create extension if not exists %I', extname), case when extname !~ '^quorate' then ' schema ' || schema end) as sql
     from pg_extension, cast(extnamespace::regnamespace as text) schema
     where extname = 'quorate' or ($1 and not (extname = 'pg_stat_statements' and oid < 16384)) order by oid`,
    [isOwnDatabase(database)],
  );
  await added.query(statements.join(";"));
}

async function prepare(
  { plan, old, next }: Part,
  databases: readonly string[],
  imports: readonly Workflow[],
): Promise<void> {
  if (
    (await askLeader(old, "select from pg_roles where rolname = $1 and rolsuper", upgradeRole)).length === 0
  ) {
    await askLeader(old, `create role ${upgradeRole} superuser login`);
  }
  // Monitors can read statements, so it holds no password.
  await askLeader(old, `alter role ${upgradeRole} password '${scramVerifier(plan.password)}'`);
  const lacking = lackingImports(databases, imports);
  // Before the first import that is the first database of every new cluster, whose owner may have to go.
  await withSocketOf(await leaderNode(next), async (server) => {
    await using sessions = new Sessions();
    await dropDatabases(
      await sessions.open(server, "postgres"),
      (name) => imports.length > 0 && !lacking.includes(name),
    );
  });
  await copyAccounts(plan, [old, next], createDatabases);
}

/** One database after the other, until all follow. Only while the old cluster serves all of them. */
export async function fill(upgrade: Upgrade, options: StartOptions): Promise<void> {
  const { plan, old, next } = upgrade;
  const [databases, imports] = [await databasesOf(old), await importsOf(upgrade)];
  if (imports.length === 0 || lackingImports(databases, imports).length > 0) {
    say("copying the roles and settings");
    for (const part of partsOf(upgrade)) {
      await persist("the roles to be copied", () => prepare(part, databases, imports));
    }
  }
  const sharded = await persist("a leader", () => shardedNames(old));
  for (const database of databases.filter((each) => !isOwnDatabase(each))) {
    const name = workflowName(database);
    await persist(`the copy of ${database} to begin`, async () => {
      if (lackingImports([database], await importsOf(upgrade)).length > 0) {
        say(`copying the database ${database}`);
        const spec = JSON.stringify(await specFor(old, plan, database, sharded.includes(database)));
        await beginWorkflow(
          next,
          options,
          "quorate.start_workflow($1, 'import', $2, $3)",
          name,
          database,
          spec,
        );
        betweenSteps();
      }
    });
    await watch(next, name, ({ workflow }) => workflow.compared !== null || hasEnded(workflow));
  }
}
