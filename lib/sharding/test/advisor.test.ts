/**
 * The advisor's scenarios in testdata/advice.scenarios. A table is "NAME [SIZE] [WRITES/s [updated]]: COLUMNS". Behind a column,
 * "+" makes it a serial primary key, "!" unique, "?" nullable, ">TABLE" a foreign key, and ">>TABLE" one that cascades.
 * ">~TABLE" can be deferred, and ">-TABLE" isn't validated.
 * "(a b)" is a unique index, and "sharded TABLE by COLUMN" a present place. Code may be
 * "definer", "deferred", "statement", "truncate" or "opening", which fires before a statement.
 * A policy is "policy NAME on TABLE: CONDITION".
 * The word "advised" shows how to fix each obstacle.
 * The word "counted" shows how many tables can be sharded, and "explained" shows the statements that ask all shards.
 * `REWRITE=1` writes the advice that is given now; read the difference before you keep it.
 */
import { readFileSync, writeFileSync } from "node:fs";
import path from "node:path";
import { loadModule, parseSync } from "libpg-query";
import t from "tap";
import type { Facts, ForeignKeyFacts, FunctionFacts, TableFacts } from "../src/advisor/facts.ts";
import { adviceOf, Catalog, candidatesOf, percent, placementFor } from "../src/advisor/index.ts";

await loadModule();

const seconds = 86_400;
const matches = (text: string, pattern: RegExp): string[][] =>
  [...text.matchAll(pattern)].map((each) => each.slice(1));

/** A foreign key refers to the first column of its parent in the scenario's `text`, if that is serial. */
function tableOf(
  [name = "", size = "0MB", rate = "0", updated, list = ""]: string[],
  text: string,
): [TableFacts, ForeignKeyFacts[]] {
  const bytes = Number.parseInt(size, 10) * (size.endsWith("GB") ? 2 ** 30 : 2 ** 20);
  const own = matches(list, /(?:^|, )(\w+)([+!?]?)(?:(>[>~-]?)(\w+))?/g);
  const uniques = [
    ...own.filter(([, mark]) => mark === "+" || mark === "!").map(([column = ""]) => [column]),
    ...matches(list, /\((.*)\)/g).map(([columns = ""]) => columns.split(" ")),
  ];
  const writes = Number(rate) * seconds;
  const table: TableFacts = {
    ...{
      name,
      schema: "public",
      relname: name,
      isPartitioned: false,
      partitions: [],
      hindrances: [],
      place: null,
    },
    ...{ bytes, rows: bytes / 128, writes, inserts: updated === undefined ? writes : 0 },
    columns: own.map(([column = "", mark]) => ({
      name: column,
      type: "integer",
      isNullable: mark === "?",
      default: mark === "+" ? "drawn" : null,
      sequence: mark === "+" ? `${name}_${column}_seq` : null,
    })),
    uniques: uniques.map((columns) => ({
      name: `${name}_${columns}`,
      columns,
      kind: "whole",
      nullsAreEqual: false,
    })),
  };
  const keys = own.flatMap(([column = "", , arrow, parent]) => {
    const key = {
      name: `${name}_${column}`,
      table: name,
      partition: null,
      columns: [column],
      references: [new RegExp(`^${parent}\\b[^:]*: (\\w+)\\+`, "m").exec(text)?.[1] ?? "id"],
    };
    return parent === undefined
      ? []
      : [{ ...key, parent, isValid: arrow !== ">-", cascades: arrow === ">>", isDeferrable: arrow === ">~" }];
  });
  return [table, keys];
}

function factsOf(text: string): Facts {
  const tables = matches(text, /^(\w+)(?: (\d+[MG]B))?(?: (\d+)\/s)?( updated)?: (.*)/gm).map((each) =>
    tableOf(each, text),
  );
  const code = matches(
    text,
    /^(?:trigger|function) (\w+)(?: on (\w+))?(?: (definer|deferred|statement|opening|truncate))?: (.*)/gm,
  );
  const keys = new Map(matches(text, /^sharded (\w+) by (\w+)/gm) as [string, string][]);
  const policies = matches(text, /^policy (\w+) on (\w+): (.*)/gm).map(
    ([name = "", table = "", using = ""]) => ({
      ...{ name, table, using, check: null, roles: ["public"] },
      ...{ isPermissive: true, isForReading: true, isEnabled: true },
    }),
  );
  return {
    seconds,
    isSerializable: false,
    tables: tables.map(([table]) => {
      const key = keys.get(table.name);
      return { ...table, place: key === undefined ? null : { key } };
    }),
    foreignKeys: tables.flatMap(([, keys]) => keys),
    functions: code.map(
      ([relname = "", table, mark, source = ""]): FunctionFacts => ({
        ...{
          name: `${relname}(${source.includes("$1") ? "integer" : ""})`,
          schema: "public",
          relname,
          source,
        },
        ...{
          volatility: "volatile",
          isTrigger: table !== undefined,
          isDeclared: false,
          changesRole: mark === "definer",
        },
      }),
    ),
    triggers: code.flatMap(([name = "", table, mark]) =>
      table
        ? [
            {
              name,
              table,
              function: `${name}()`,
              isForRows: !/^(statement|opening|truncate)$/.test(mark ?? ""),
              isOnlyForTruncate: mark === "truncate",
              isAfter: mark !== undefined && mark !== "opening",
              isDeferrable: mark === "deferred",
            },
          ]
        : [],
    ),
    hiddenQueries: policies.map(({ name, table, using }) => {
      const uses = matches(using, /FROM (\w+)/g).flat();
      return { kind: "policy", name, table, uses };
    }),
    policies,
    views: [],
  };
}

function advised(text: string): string {
  const catalog = new Catalog(factsOf(text));
  const candidates = candidatesOf(catalog);
  const placement = candidates[0] && placementFor(catalog, candidates[0]);
  const statements = matches(text, /^call (\d+): (.*)/gm).map(([calls, sql = ""]) => ({
    calls: Number(calls),
    text: sql,
  }));
  const { verdict, reasons, details, obstacles, declare, despite, calls, tenantTables } = adviceOf(
    catalog,
    { candidates, placement, answers: [], statements },
    (sql) => parseSync(sql).stmts,
  );
  const shares = Object.entries("shares" in calls ? calls.shares : {}).filter(([, share]) => share > 0);
  return [
    [verdict, ...reasons].join(": "),
    ...(text.includes("counted") ? [`${tenantTables.sharded} of ${tenantTables.all} tables`] : []),
    ...details.map(({ table, place }) => `${table} ${place}`),
    ...obstacles
      .filter(({ topic, text }) => topic !== "reference_table" || text.endsWith("of all writes"))
      .map((each) => `${each.level}: ${each.text}${text.includes("advised") ? `\n  ${each.mend}` : ""}`),
    ...Object.keys(declare).map((name) => `declares ${name}`),
    ...despite.map((name) => `skips the check of ${name}`),
    ...shares.map(([way, share]) => `${way} ${percent(share)}`),
    ...("statements" in calls && text.includes("explained") ? calls.statements : []).map(
      ({ summary, why }) => `${summary}\n  ${why}`,
    ),
  ].join("\n");
}

t.test("scenarios", async (t) => {
  const file = path.join(import.meta.dirname, "../testdata/advice.scenarios");
  const [header, ...blocks] = readFileSync(file, "utf8").trimEnd().split("\n\n");
  const cases = blocks.map((each) => each.split(/\n----\n?/));
  if (process.env["REWRITE"] === "1") {
    writeFileSync(
      file,
      `${[header, ...cases.map(([text = ""]) => `${text}\n----\n${advised(text)}`)].join("\n\n")}\n`,
    );
    return;
  }
  for (const [text = "", advice] of cases) {
    t.equal(advised(text), advice, text.split("\n", 1).join());
  }
});
