/**
 * Peewee's whole suite on shards: with its tables at home, and with each table that has a column "id" sharded by it.
 * PyPI's packages have no tests, so it is the distribution's source package, or the tree or tarball in PEEWEE_SOURCE.
 */
import { cp, readFile, rm } from "node:fs/promises";
import path from "node:path";
import { messageOf, run } from "@quorate/common";
import { madeReady, type Suite, suiteTimeoutMs, type Way } from "../context.ts";
import { sourcePackage } from "../source-package.ts";
import { type Known, type Results, resultLines } from "../verdict.ts";
import { newDatabase } from "./target.ts";

/** The known differences belong to these versions. */
const version = "3.17.7";
const drivers = ["psycopg2-binary==2.9.13", "psycopg[binary]==3.3.11"];

let directory: string | undefined;

async function install(own: string): Promise<void> {
  const source = await sourcePackage("peewee", "PEEWEE_SOURCE", own);
  if (!(await readFile(path.join(source, "peewee.py"), "utf8")).includes(`__version__ = '${version}'`)) {
    throw new Error(`this is not the source of Peewee ${version}: name that in PEEWEE_SOURCE`);
  }
  await cp(source, path.join(own, "original"), { recursive: true });
  const pip = ["-m", "pip", "install", "-q", "--target", path.join(own, "drivers"), ...drivers];
  await run("python3", pip, { timeoutMs: 600_000 });
}

/** `tests`: as runtests.py names them. */
async function runTests(way: Way, key: string, tests: readonly string[]): Promise<Results> {
  const database = await newDatabase(way, "peewee_test");
  await database.sql("create extension hstore");
  await database.place(`alter database $database set quorate.shard_by = '${key}'`);
  const { hostname, port, username, password } = database.url;
  // Some tests leave files behind, and fail if they find them.
  const cwd = path.join(directory ?? "", "peewee");
  await rm(cwd, { recursive: true, force: true });
  await cp(path.join(cwd, "../original"), cwd, { recursive: true });
  const results = path.join(cwd, "results.jsonl");
  // Without the machine's own packages (-S), which would decide which tests exist.
  await run("python3", ["-S", path.join(import.meta.dirname, "peewee-runner.py"), ...tests], {
    cwd,
    env: {
      PYTHONPATH: ".:../drivers",
      PEEWEE_TEST_BACKEND: process.env["PEEWEE_TEST_BACKEND"] ?? "postgresql",
      PEEWEE_SLOW_TESTS: "1",
      PGHOST: hostname,
      PGPORT: port,
      PGUSER: username,
      PGPASSWORD: decodeURIComponent(password),
      JUDGE_RESULTS: results,
    },
    timeoutMs: suiteTimeoutMs,
  });
  return resultLines((await readFile(results, "utf8")).split("\n").filter(Boolean));
}

const suiteOf = (title: string, key: string, known: readonly Known[]): Suite => ({
  title: `Peewee's suite, ${title}`,
  known,
  directRun: "peewee",
  mayBeRefused: true,
  async prepare({ keep }) {
    try {
      directory ??= await madeReady(`peewee-${version}`, keep, install);
      return undefined;
    } catch (error) {
      return messageOf(error).slice(-1_000);
    }
  },
  run: (way, tests) => runTests(way, key, tests),
});

export const peewee = suiteOf("with single tables", "", []);
export const peeweeSharded = suiteOf('with tables sharded by "id"', "id", [
  {
    test: "models.TestFieldInheritance.test_deferred_fk_creation",
    said: /SQLSTATE 42703: column "a_id" does not exist/,
    reason: 'it finds the table "b" of TestCrossJoin, whose setUp() was refused halfway',
  },
  {
    test: "db_tests.TestThreadSafety.test_multiple_readers",
    said: /AssertionError: 0 != 40/,
    reason: "its threads count the rows of all shards, and end at the refusal",
  },
]);
