import { readFileSync, writeFileSync } from "node:fs";
import t from "tap";
import { failureTableDiagram, failureTableMarkdown } from "../src/failure-table-text.ts";
import { leaderRows, rulesetRows } from "../src/leader-rows.ts";
import { nodeRows } from "../src/node-rows.ts";

const path = new URL("../../../docs/failure-table.md", import.meta.url);

function between(text: string, mark: string, content: string): string {
  const from = `<!-- ${mark} -->`;
  const to = `<!-- /${mark} -->`;
  return `${text.slice(0, text.indexOf(from))}${from}\n\n${content}\n\n${text.slice(text.indexOf(to))}`;
}

const page = readFileSync(path, "utf8");
const wanted = between(page, "table", failureTableMarkdown());
if (process.env.REWRITE === "1") {
  writeFileSync(path, wanted);
}

t.equal(readFileSync(path, "utf8"), wanted, "docs/failure-table.md is what the rows say (REWRITE=1)");
const names = [...leaderRows, ...rulesetRows, ...nodeRows].map(({ name }) => name);
t.same(
  names.filter((name, at) => names.indexOf(name) !== at),
  ["dead_promise"],
  "only the row that is about the leader and about a node has its name twice",
);
t.same(
  names.filter((name) => !failureTableDiagram().includes(`  ${name} --> decision`)),
  [],
  "the diagram leads from each row to its decision",
);
t.end();
