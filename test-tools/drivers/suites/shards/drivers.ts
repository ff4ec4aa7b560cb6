/** Batches, pipelines and COPY of three drivers. Each program prints a line for each step: its name, a tab, what it saw. */
import { cp } from "node:fs/promises";
import path from "node:path";
import { messageOf, run } from "@quorate/common";
import { madeReady, type Suite } from "../context.ts";
import { versions } from "../registries.ts";
import { Answers, linesOf, newDatabase } from "./target.ts";

const schema = `
create table items (tenant int, id int, name text, tags text[], price numeric check (price >= 0), primary key (tenant, id));
create table people (id bigserial primary key, name text);
create table visits (tenant int, id int generated always as identity, note text, primary key (tenant, id));
create table kinds (id serial primary key, name text)`;

const placing = `select quorate.shard_table('items', 'tenant'), quorate.shard_table('people', 'id'),
  quorate.shard_table('visits', 'tenant'), quorate.reference_table('kinds')`;

type Driver = {
  readonly name: string;
  prepare(directory: string): Promise<unknown>;
  command(directory: string, url: URL): readonly [string, ...string[]];
};

const source = (name: string): string => path.join(import.meta.dirname, name);
const timeoutMs = 1_800_000;

function suiteOf({ name, prepare, command }: Driver): Suite {
  const answers = new Answers();
  let directory = "";
  return {
    title: `batches, pipelines and COPY of ${name}`,
    known: [],
    async prepare({ keep }) {
      try {
        directory = await madeReady(`batches-${name}`, keep, async (own) => void (await prepare(own)));
        return undefined;
      } catch (error) {
        return messageOf(error).slice(-1_000);
      }
    },
    async run(way) {
      const database = await newDatabase(way);
      await database.sql(schema);
      await database.place(placing);
      const [program, ...args] = command(directory, database.url);
      const { stdout } = await run(program, args, { cwd: directory, timeoutMs });
      for (const [step = "", ...seen] of stdout
        .trim()
        .split("\n")
        .map((line) => line.split("\t"))) {
        await answers.note(way, step, seen.join("\t"));
      }
      for (const table of ["items", "people", "visits", "kinds"]) {
        await answers.note(way, `the rows of ${table}`, linesOf(database, table).then(String));
      }
      return answers.of(way);
    },
  };
}

export const psycopg3 = suiteOf({
  name: "psycopg3",
  prepare: (directory) =>
    run("python3", ["-m", "pip", "install", "-q", "--no-compile", "--target", directory, "psycopg[binary]"], {
      timeoutMs,
    }),
  command: (directory, url) => ["env", `PYTHONPATH=${directory}`, "python3", source("batches.py"), url.href],
});

export const pgx = suiteOf({
  name: "pgx",
  async prepare(cwd) {
    await cp(source("batches.go"), path.join(cwd, "batches.go"));
    for (const args of [
      "mod init batches",
      `get github.com/jackc/pgx/v5@${versions.pgx}`,
      "build -mod=mod",
    ]) {
      await run("go", args.split(" "), { cwd, timeoutMs });
    }
  },
  command: (directory, url) => [path.join(directory, "batches"), url.href],
});

export const pgjdbc = suiteOf({
  name: "pgjdbc",
  prepare(cwd) {
    const copy = "org.apache.maven.plugins:maven-dependency-plugin:3.6.1:copy";
    const artifact = `-Dartifact=org.postgresql:postgresql:${versions.pgjdbc}`;
    return run("mvn", ["-B", "-q", copy, artifact, `-DoutputDirectory=${cwd}`], { cwd, timeoutMs });
  },
  command: (_, { host, pathname, username, password }) => [
    "java",
    ...["-XX:TieredStopAtLevel=1", "-cp", `postgresql-${versions.pgjdbc}.jar`, source("batches.java")],
    `jdbc:postgresql://${host}${pathname}?user=${username}&password=${password}`,
  ],
});
