/** The suites of query builders and ORMs on shards, and the reason for each test that ends otherwise than on one server. */
import type { Suite } from "../context.ts";
import { drizzle, knex, kysely, sequelize, typeorm } from "../libraries.ts";
import { suiteOnShards } from "../library.ts";
import { sqlalchemy } from "../registries.ts";
import type { Known } from "../verdict.ts";

const withSingleTables: readonly Known[] = [];

const withShardedTables: readonly Known[] = [];

export const libraries: Readonly<Record<string, Suite>> = Object.fromEntries(
  Object.entries({ knex, kysely, sequelize, typeorm, drizzle, sqlalchemy }).flatMap(([name, library]) => [
    [name, suiteOnShards(name, library, withSingleTables)],
    [`${name}-sharded`, suiteOnShards(name, library, [...withSingleTables, ...withShardedTables], "id")],
  ]),
);
