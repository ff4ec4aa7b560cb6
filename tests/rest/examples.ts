/**
 * Sends each `curl` command of PostgREST's API reference, as read from its pages. A file in examples/ has the tables
 * for a page, "----", and a line for each command: its number, its status, and checks after " | ".
 *
 *   rows, sorted  the body has the rows of this hand-written query: in any order, or in that order
 *   json, text    the body is this JSON, or matches this pattern
 *   bytes         the body is the value of this query
 *   header, then  the answer has this header; this condition holds afterwards
 *   mend          "old => new" corrects a slip in the page's command
 */
import { existsSync, globSync, readFileSync } from "node:fs";
import path from "node:path";
import { isDeepStrictEqual } from "node:util";
import type { TestPostgres } from "@quorate/lab/servers/plain.ts";
import { type Got, jsonOrText, type Result, resultOf, type Sent, send } from "./exchange.ts";
import { serve } from "./serve.ts";

const commandPattern = /^ *curl ((?:.*\\\n(?: *#.*\n)?)*(?:.*<< ?(\w+)\n([\s\S]*?)\n *\2|.*))/gm;

function requestOf(command: string, input: string): Sent {
  const text = command.replace(/<<.*/s, "").replace(/\\\n(?: *#.*\n)?/g, " ");
  const words = [...text.matchAll(/"([^"]*)"|'([^']*)'|(\S+)/g)].map(
    ([, double, single, plain]) => double ?? single ?? plain ?? "",
  );
  const after = (...flags: string[]): string[] =>
    words.filter((_, at) => flags.includes(words[at - 1] ?? ""));
  const url = words.find((word) => word.includes("localhost"))?.replace(/^.*?localhost(?::3000)?/, "") ?? "";
  const data = after("-d", "--data-binary")
    .map((each) => (each === "@-" ? input.replace(/^ +/gm, "") : each))
    .join("&");
  const headers = after("-H").map((each) => each.split(": ") as [string, string]);
  for (const usual of [
    ["Accept", "*/*"],
    ["Content-Type", "application/x-www-form-urlencoded"],
  ] as [string, string][]) {
    if (!headers.some(([name]) => name === usual[0])) {
      headers.push(usual);
    }
  }
  if (words.includes("--get")) {
    return { method: "GET", url: `${url}?${data}`, headers, body: "" };
  }
  return {
    method: after("-X")[0] ?? (words.includes("-I") ? "HEAD" : data ? "POST" : "GET"),
    url,
    headers,
    body: data,
  };
}

async function holds(
  kind: string,
  text: string,
  got: Got,
  ask: (sql: string) => Promise<string>,
): Promise<boolean> {
  const body = jsonOrText(got.body.toString());
  switch (kind) {
    case "mend":
      return true;
    case "json":
      return isDeepStrictEqual(body, JSON.parse(text));
    case "text":
      return new RegExp(text, "s").test(got.body.toString());
    case "bytes":
      return got.body.toString("hex") === (await ask(`select encode((${text}), 'hex')`));
    case "header":
      return Object.entries(got.headers).some(([name, values]) => `${name}: ${values}` === text);
    case "then":
      return (await ask(`select ${text}`)) === "t";
    case "rows":
    case "sorted": {
      // No rows give null, so an example can't pass by finding nothing.
      const wanted = jsonOrText(await ask(`select json_agg(wanted) from (select ${text}) wanted`));
      const arrange = (rows: unknown[]): unknown[] =>
        kind === "rows" ? rows.map((row) => JSON.stringify(row)).sort() : rows;
      return (
        Array.isArray(body) && Array.isArray(wanted) && isDeepStrictEqual(arrange(body), arrange(wanted))
      );
    }
    default:
      throw new Error(`"${kind}" is no kind of check`);
  }
}

async function judgePage(
  postgres: TestPostgres,
  page: string,
  commands: RegExpExecArray[],
): Promise<Result[]> {
  const file = path.join(import.meta.dirname, `examples/${page}.txt`);
  const [tables = "", lines = ""] = existsSync(file) ? readFileSync(file, "utf8").split("\n----\n") : [];
  const ask = (sql: string): Promise<string> => postgres.sql(sql, page);
  await postgres.sql(`create database ${page}`);
  await ask(tables);
  const own = JSON.parse(/^-- settings: (.*)/m.exec(tables)?.[1] ?? "{}");
  const server = await serve(postgres, page, {
    schemas: ["public"],
    anonRole: "visitor",
    aggregates: true,
    plans: true,
    txEnd: "commit-allow-override",
    ...own,
  });
  const results: Result[] = [];
  try {
    for (const [at, [, command = "", , input = ""]] of commands.entries()) {
      const id = `${page}:${at + 1}`;
      const [head, ...rest] =
        lines
          .split("\n")
          .find((line) => line.startsWith(`${at + 1} `))
          ?.split(" | ") ?? [];
      if (head === undefined) {
        results.push({ id, outcome: "skipped", note: "No check is written for it." });
        continue;
      }
      const checks = rest.map((each) => each.split(/ (.*)/));
      const [old = "", mended = ""] = checks.find(([kind]) => kind === "mend")?.[1]?.split(" => ") ?? [];
      const got = await send(server.port, requestOf(command.replace(old, mended), input));
      const faults = head.endsWith(` ${got.status}`) ? [] : [`status ${got.status}`];
      for (const [kind = "", text = ""] of checks) {
        if (!(await holds(kind, text, got, ask))) {
          faults.push(
            `not ${kind} ${text}: ${kind === "header" ? JSON.stringify(got.headers) : got.body.subarray(0, 300)}`,
          );
        }
      }
      results.push(resultOf(id, faults));
    }
  } finally {
    await server.stop();
  }
  return results;
}

export async function judgeExamples(postgres: TestPostgres, checkout: string): Promise<Result[]> {
  await postgres.sql("create role visitor in role pg_read_all_data, pg_write_all_data role trusted");
  const results: Result[] = [];
  for (const file of globSync(`${checkout}/docs/references/api/*.rst`).sort()) {
    const commands = [...readFileSync(file, "utf8").matchAll(commandPattern)];
    if (commands.length > 0) {
      results.push(...(await judgePage(postgres, path.basename(file, ".rst"), commands)));
    }
  }
  return results;
}
