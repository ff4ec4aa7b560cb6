/** The suites of query builders and ORMs on shards, and the reason for each test that ends otherwise than on one server. */
import type { Suite } from "../context.ts";
import { drizzle, knex, kysely, sequelize, typeorm } from "../libraries.ts";
import { suiteOnShards } from "../library.ts";
import { sqlalchemy } from "../registries.ts";
import type { Known } from "../verdict.ts";

const anyTest = /^/;

/** What a test said begins with the kind of its difference (requests.ts). */
const withSingleTables: readonly Known[] = [
  {
    test: /introspect getTables|able to list schemas/,
    said: /'quorate'/,
    reason: "extension: a list of all schemas or tables also has those of the schema quorate",
  },
  {
    test: anyTest,
    said: /^ERROR 0A000: two-phase commit by the client /,
    reason: "refused: two-phase commit by the client",
  },
  {
    test: anyTest,
    said: /^ERROR 0A000: this client_encoding /,
    reason: "refused: a client encoding other than UTF8",
  },
];

const withShardedTables: readonly Known[] = [
  { test: anyTest, said: /^UNSORTED /, reason: "order: the same rows, of a statement without ORDER BY" },
  { test: anyTest, said: /^NESTED /, reason: "order: the same elements, of an aggregate without ORDER BY" },
  { test: anyTest, said: /^LIMITED /, reason: "order: other rows, for a LIMIT without ORDER BY" },
  {
    test: anyTest,
    said: /"XCL_\w+" of the sharded table \S+ must contain its key/,
    reason: "refused: an exclusion constraint without the key",
  },
  {
    test: anyTest,
    said: /the sharded table \S+ would have no valid key/,
    reason: 'refused: the column "id" has a type that no key can have',
  },
  {
    test: anyTest,
    said: /^ERROR 0A000: this MERGE is not supported.*\n.* then insert /,
    reason: "refused: a MERGE that inserts, and whose condition doesn't compare the key",
  },
  {
    test: anyTest,
    said: /^ERROR 0A000: .*\n.* on conflict \([^)]*\) where .* do update /i,
    reason: "refused: an upsert by a partial index, whose existing row has another key",
  },
  {
    test: anyTest,
    said: /^ERROR 0A000: .* is on another shard .*\n {2}in create temporary view /i,
    reason: "refused: a temporary view of a sharded table",
  },
  {
    test: anyTest,
    said: /^ERROR 0A000: a query can fill a new table only if its rows are at home/,
    reason: "refused: a query that fills a new table which quorate.shard_by would shard",
  },
];

export const libraries: Readonly<Record<string, Suite>> = Object.fromEntries(
  Object.entries({ knex, kysely, sequelize, typeorm, drizzle, sqlalchemy }).flatMap(([name, library]) => [
    [name, suiteOnShards(name, library, withSingleTables)],
    [`${name}-sharded`, suiteOnShards(name, library, [...withSingleTables, ...withShardedTables], "id")],
  ]),
);
