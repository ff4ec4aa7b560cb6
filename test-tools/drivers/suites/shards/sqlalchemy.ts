/** SQLAlchemy's suite on shards: with its tables at home, and with each table that has a column "id" sharded by it. */
import type { Suite } from "../context.ts";
import { sqlalchemyTests, sqlalchemy as unsharded } from "../registries.ts";
import type { Results } from "../verdict.ts";
import { newDatabase } from "./target.ts";

/** A short part of what every dialect must pass, and of the ORM's tests. The argument `test` runs all. */
const usualTests = [
  ..."InsertBehavior Returning SimpleUpdateDelete RowCount CTE Join ServerSideCursors"
    .split(" ")
    .map((name) => `test/dialect/test_suite.py::${name}Test`),
  "test/orm/test_versioning.py::VersioningTest",
];

/** Both suites compare with the same run. */
const direct = new Map<string, Results>();

const suiteOf = (title: string, key: string): Suite => ({
  title: `SQLAlchemy's suite, ${title}`,
  known: [],
  mayBeRefused: true,
  prepare: async (given) => unsharded.prepare?.(given),
  async run(way, tests) {
    const known = way === "direct" ? direct.get(tests.join()) : undefined;
    if (known !== undefined) {
      return known;
    }
    const database = await newDatabase(way);
    await database.sql("create schema test_schema; create schema test_schema_2; create extension hstore");
    await database.place(`alter database $database set quorate.shard_by = '${key}'`);
    const uri = database.url.href.replace(/^\w+/, "postgresql+psycopg");
    const results = await sqlalchemyTests(uri, tests.length > 0 ? tests : usualTests);
    if (way === "direct") {
      direct.set(tests.join(), results);
    }
    return results;
  },
});

export const sqlalchemy = suiteOf("with single tables", "");
export const sqlalchemySharded = suiteOf('with tables sharded by "id"', "id");
