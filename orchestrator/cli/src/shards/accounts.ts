/**
 * Databases and roles are the same on all shards. These changes are no transactions: home comes last, so the same
 * command can finish an interrupted one.
 */
import { localQuery, ownSession } from "@quorate/backup/local-sql.ts";
import pg from "pg";
import { type OpenCluster, shardsOf } from "../cluster/files.ts";
import { cliErrors } from "../error-codes.ts";
import { leaderNode } from "../sightings.ts";
import { withSocketOf } from "../superuser.ts";

type Leader = {
  readonly shard: string;
  readonly run: (sql: string, values?: readonly string[], database?: string) => ReturnType<typeof localQuery>;
};

/** Statements may hold verifiers. */
const options = `${ownSession} -c log_min_error_statement=panic -c log_statement=none`;

/** Home's comes first. Fails before any change if a shard has none. */
function leadersOf(cluster: OpenCluster): Promise<Leader[]> {
  return Promise.all(
    shardsOf(cluster).map(async (shard): Promise<Leader> => {
      const node = await leaderNode(shard);
      return {
        shard: shard.file.cluster,
        run: (sql, values = [], database = "postgres") =>
          withSocketOf(node, (server) =>
            localQuery(server, sql, { applicationName: "quorate", options, values, database }),
          ),
      };
    }),
  );
}

async function oneValue({ run }: Leader, ...query: Parameters<Leader["run"]>): Promise<unknown> {
  const [row = {}] = await run(...query);
  return Object.values(row)[0];
}

/** Not from quorate.map(), which may wait for the locks of a transaction in doubt. */
async function knownShards(leader: Leader, database: string): ReturnType<Leader["run"]> {
  const isShard = (await oneValue(leader, "select quorate.map_version()", [], database)) !== null;
  return isShard ? leader.run("select name, identifier from quorate.shards", [], database) : [];
}

/** Does nothing where it was done before. */
async function shardDatabase(leaders: readonly Leader[], database: string): Promise<void> {
  const names = leaders.map(({ shard }) => shard);
  const identifiers = await Promise.all(
    leaders.map((leader) => oneValue(leader, "select system_identifier::text from pg_control_system()")),
  );
  const known = await Promise.all(leaders.map((leader) => knownShards(leader, database)));
  const stranger = known
    .flat()
    .find(({ name, identifier }) => identifiers[names.indexOf(String(name))] !== identifier);
  if (stranger !== undefined) {
    throw cliErrors.error(
      "shards_differ",
      `the shard ${stranger["name"]} isn't the cluster that the other shards know (system identifier ${stranger["identifier"]}): put its own data back`,
    );
  }
  for (const { shard, run } of leaders.filter((_, at) => known[at]?.length === 0).reverse()) {
    const values = [shard, names[0] ?? "", `{${names}}`, `{${identifiers}}`];
    await run("select quorate.init_shard($1, $2, $3, $4)", values, database);
  }
}

/** At each start. The gateway logs in everywhere with what a client proved once, so the salts must be equal, too. */
export async function joinShards(home: OpenCluster): Promise<void> {
  const leaders = await leadersOf(home);
  const { user, database } = home.file.app;
  await shardDatabase(leaders, database);
  const [wanted = [], ...found] = await Promise.all(
    leaders.map(({ run }) =>
      run("select rolname, rolpassword from pg_authid where rolname in ($1, 'quorate_monitor')", [user]),
    ),
  );
  for (const [at, { run }] of leaders.slice(1).entries()) {
    for (const { rolname, rolpassword } of wanted) {
      if (rolpassword !== null && !found[at]?.some((role) => role["rolpassword"] === rolpassword)) {
        await run(
          `alter role ${pg.escapeIdentifier(String(rolname))} password ${pg.escapeLiteral(String(rolpassword))}`,
        );
      }
    }
  }
}

/** Until it is complete everywhere, only superusers can connect. */
export async function createDatabase(home: OpenCluster, name: string, sql: string): Promise<void> {
  const leaders = await leadersOf(home);
  const limits = await Promise.all(
    leaders.map((leader) =>
      oneValue(leader, "select datconnlimit from pg_database where datname = $1", [name]),
    ),
  );
  const interrupted = limits[0] === 0;
  const taken = leaders.find((_, at) => limits[at] !== undefined && !interrupted);
  if (taken !== undefined) {
    throw cliErrors.error(
      "refused",
      `the database ${name} already exists on ${taken.shard}: choose another name`,
    );
  }
  for (const [at, { run }] of leaders.entries()) {
    if (limits[at] === undefined) {
      await run(`${sql} connection limit 0`);
    }
    if ((await run("select from pg_extension where extname = 'quorate'", [], name)).length === 0) {
      await run("create extension quorate", [], name);
    }
  }
  await shardDatabase(leaders, name);
  for (const { run } of leaders.toReversed()) {
    await run(`alter database ${pg.escapeIdentifier(name)} connection limit -1`);
  }
}

export async function setRole(
  home: OpenCluster,
  how: "create" | "alter",
  name: string,
  sqlTo: (what: typeof how) => string,
): Promise<void> {
  const leaders = await leadersOf(home);
  const exists = await Promise.all(
    leaders.map((leader) => oneValue(leader, "select true from pg_roles where rolname = $1", [name])),
  );
  if ((exists[0] === true) === (how === "create")) {
    const problem =
      how === "create" ? "already exists: choose another name" : 'does not exist: use "quorate role create"';
    throw cliErrors.error("refused", `the role ${name} ${problem}`);
  }
  for (const [at, { run }] of [...leaders.entries()].reverse()) {
    await run(sqlTo(exists[at] === true ? "alter" : "create"));
  }
}
