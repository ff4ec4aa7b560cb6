/** SQLite's sqllogictest, from a checkout. Each table is sharded. PostgreSQL's answers count, not those in the files. */
import { globSync, readFileSync } from "node:fs";
import path from "node:path";
import type { Given, Suite } from "./suite.ts";

type Entry = { readonly line: number; readonly isQuery: boolean; readonly sql: string };

const testsIn = ({ sources }: Given): string => path.join(sources, "sqllogictest/test");

/** Those for PostgreSQL. */
export function recordsOf(text: string): Entry[] {
  const records: Entry[] = [];
  let line = 1;
  for (const block of text.replaceAll("\r", "").split("\n\n")) {
    const isOurs = !/^skipif postgresql|^onlyif (?!postgresql)/m.test(block);
    if (isOurs && /^halt/m.test(block)) {
      break;
    }
    const [, word, sql] = /^(statement|query) .*\n([\s\S]*?)(?:\n----|$(?![\s\S]))/m.exec(block) ?? [];
    records.push(...(isOurs && sql !== undefined ? [{ line, isQuery: word === "query", sql }] : []));
    line += block.split("\n").length + 1;
  }
  return records;
}

export const sqllogictest: Suite = {
  title: "sqllogictest",
  isSpread: true,
  files(given, wanted) {
    const all = globSync("**/*.test", { cwd: testsIn(given) }).sort();
    return all.filter((file) => wanted.length === 0 || wanted.some((start) => file.startsWith(start)));
  },
  async run(trio, file, given) {
    const all = recordsOf(readFileSync(path.join(testsIn(given), file), "utf8"));
    const inserts = all.map(({ sql }) => sql).filter((sql) => /^INSERT.*NULL/is.test(sql));
    let queries = 0;
    const records = all
      .filter(({ isQuery }) => !isQuery || queries++ % given.every === 0)
      .slice(0, given.most);
    await trio.prepare("DROP SCHEMA IF EXISTS logic CASCADE; CREATE SCHEMA logic; SET search_path = logic");
    for (const { line, sql } of records) {
      const table = /^CREATE TABLE (\w+)/i.exec(sql)?.[1];
      const hasNulls = table && inserts.some((insert) => new RegExp(`INTO ${table}\\b`, "i").test(insert));
      const needsKey = hasNulls && !/PRIMARY KEY|UNIQUE/i.test(sql);
      const { error } = await trio.judge(line, needsKey ? sql.replace(/\)\s*$/, ", added_key serial)") : sql);
      if (table !== undefined && error === undefined) {
        const key = needsKey ? "added_key" : await trio.keyOf(table);
        const why = await trio.place([[table, key]]);
        trio.judged.push(...(why === undefined ? [] : [{ outcome: "refused", line, sql, why } as const]));
      }
    }
  },
};
