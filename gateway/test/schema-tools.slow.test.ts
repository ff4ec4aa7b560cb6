// needs: postgres, active-record
// timeout: 30 minutes
/**
 * Schema tools see the application's schema in a sharded database, and nothing else.
 *
 * It needs npm's registry, and Debian's ruby-activerecord and ruby-pg.
 */
import { mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import path from "node:path";
import { run } from "@quorate/common";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import tap, { test } from "tap";
import { startShards } from "./lib/shards.ts";

const timeoutMs = 600_000;
const { gateway, client } = await startShards(tap);
const url = `postgresql://app@127.0.0.1:${gateway.port}/app?sslmode=disable`;
const app = await client();
const dir = await mkdtemp(path.join(tmpdir(), "quorate-tools-"));
tap.teardown(() => rm(dir, { recursive: true }));

const model = (more: string): string => `
  import { integer, pgTable, primaryKey, serial, text } from "drizzle-orm/pg-core";
  export const tenants = pgTable("tenants", { id: serial("id").primaryKey() });
  export const notes = pgTable(
    "notes",
    { tenant: integer("tenant").notNull().references(() => tenants.id), id: serial("id"), body: text("body"), ${more} },
    (t) => [primaryKey({ columns: [t.tenant, t.id] })],
  );`;

test("drizzle-kit push", async (t) => {
  const packages = ["drizzle-kit@0.31", "drizzle-orm@0.45", "pg@8"];
  await run("npm", ["install", "--prefix", dir, "--no-audit", "--no-fund", ...packages], { timeoutMs });
  const push = async (more = ""): Promise<string> => {
    await writeFile(path.join(dir, "schema.ts"), model(more));
    const options = ["--dialect=postgresql", "--schema=schema.ts", `--url=${url}`, "--verbose"];
    const program = path.join(dir, "node_modules/.bin/drizzle-kit");
    return (await run(program, ["push", ...options], { cwd: dir, timeoutMs })).stdout;
  };
  await push();
  await app.query("select quorate.shard_table('tenants', 'id'), quorate.shard_table('notes', 'tenant')");
  t.match(await push(), /No changes detected/);
  t.same((await push('title: text("title")')).match(/ALTER .*;/g), [
    'ALTER TABLE "notes" ADD COLUMN "title" text;',
  ]);
  await t.resolves(app.query("select title from notes"));
});

test("Active Record's schema.rb", async (t) => {
  const ruby = async (at: string, code: string): Promise<string> => {
    const script = `require "active_record"; ActiveRecord::Base.establish_connection(ARGV[0]); ${code}`;
    return (await run("ruby", ["-e", script, at], { cwd: dir, timeoutMs })).stdout;
  };
  const dump = "ActiveRecord::SchemaDumper.dump";
  const schema = await ruby(url, dump);
  t.match(schema, /create_table "notes"/);
  t.notMatch(schema, /quorate/);
  await writeFile(path.join(dir, "schema.rb"), schema);
  const plain = await startPostgres();
  t.teardown(() => plain.stop());
  const elsewhere = `postgresql://postgres@127.0.0.1:${plain.port}/postgres`;
  await ruby(elsewhere, 'load "schema.rb"');
  t.equal(await ruby(elsewhere, dump), schema, "it loads on plain PostgreSQL");
});
