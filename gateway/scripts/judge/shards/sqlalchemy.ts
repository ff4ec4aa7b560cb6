/** SQLAlchemy's suite on shards: with its tables at home, and with each table that has a column "id" sharded by it. */
import type { Suite } from "../context.ts";
import { sqlalchemyTests, sqlalchemy as unsharded } from "../registries.ts";
import type { Results } from "../verdict.ts";
import { newDatabase } from "./target.ts";

/** What every dialect must pass, and the ways in which the library and its ORM write rows. */
const usualTests = [
  "test/dialect/test_suite.py",
  "test/dialect/postgresql/test_on_conflict.py",
  "test/sql/test_insert_exec.py",
  "test/sql/test_returning.py",
  "test/orm/dml/test_bulk_statements.py",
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
