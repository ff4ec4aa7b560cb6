/** The suite of a library that needs one database. It can run on a node, and on shards. */
import { readFile, rm } from "node:fs/promises";
import path from "node:path";
import { messageOf } from "@quorate/common";
import { type Database, databaseOn, type Given, type Suite, type Way, withNode } from "./context.ts";
import { type Part, readPart } from "./parts.ts";
import { withRecordedDatabase } from "./shards/raw.ts";
import { type Known, resultLines } from "./verdict.ts";

export type Place = {
  /** Where the library and its tests are. */
  readonly directory: string;
  /** Where each test's line goes (resultLines). */
  readonly results: string;
  readonly part: Part;
};

export type Library = {
  readonly title: string;
  /** The name that the suite expects. */
  readonly database: string;
  /** Through the gateway of a node. */
  readonly known?: readonly Known[];
  /** Returns the directory. */
  prepare(given: Given): Promise<string>;
  run(database: Database, place: Place, tests: readonly string[]): Promise<void>;
};

type Provider = (
  way: Way,
  given: Given,
  results: string,
  work: (database: Database) => Promise<void>,
) => Promise<void>;

function runnerOf(library: Library, provide: Provider): Pick<Suite, "prepare" | "run"> {
  let ready: { readonly directory: string; readonly given: Given } | undefined;
  return {
    async prepare(given) {
      try {
        ready = { directory: await library.prepare(given), given };
        return undefined;
      } catch (error) {
        return messageOf(error).slice(-1_000);
      }
    },
    async run(way, tests) {
      if (ready === undefined) {
        throw new Error("not prepared");
      }
      const { directory, given } = ready;
      const results = path.join(directory, "results.jsonl");
      const place = { directory, results, part: readPart(given.part, given.seed) };
      await rm(results, { force: true });
      await provide(way, given, results, (database) => library.run(database, place, tests));
      return resultLines((await readFile(results, "utf8")).split("\n").filter(Boolean));
    },
  };
}

export const suiteOf = (library: Library): Suite => ({
  title: library.title,
  known: library.known ?? [],
  ...runnerOf(library, (way, _given, _results, work) =>
    withNode(way, async (target) => work(await databaseOn(target, library.database))),
  ),
});

/** With a `key`, each table that has this column is sharded by it. Otherwise all tables are single. */
export const suiteOnShards = (name: string, library: Library, known: readonly Known[], key = ""): Suite => ({
  title: `${library.title}, with ${key === "" ? "single tables" : `tables sharded by "${key}"`}`,
  known,
  directRun: name,
  ...runnerOf(library, (way, { shards = "2" }, results, work) =>
    withRecordedDatabase(way, { shards: Number(shards), key }, { name: library.database, results }, work),
  ),
});
