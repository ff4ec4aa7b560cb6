// needs: time
/**
 * The planner's scenarios in testdata/: a comment, a statement, "----", its plan. "-- path:" sets the search path, and
 * "-- pinned:" names the tables that row-level security confines to one key.
 * `REWRITE=1` writes the plans that are made now; read the difference before you keep it.
 */
import { globSync, readFileSync, writeFileSync } from "node:fs";
import path from "node:path";
import t from "tap";
import { describePlan, errorOf, planStatement, withPinned } from "../src/index.ts";
import { refusalIds } from "../src/refusals.ts";
import { mapOf, parse } from "./lib/map-text.ts";

const directory = path.join(import.meta.dirname, "../testdata");
const map = mapOf(readFileSync(path.join(directory, "shop.map"), "utf8"));
const files = globSync(path.join(directory, "*.txt")).sort();

function planned(text: string): string {
  const searchPath = /^-- path: (.*)/m.exec(text)?.[1]?.split(", ") ?? ["public"];
  const hasTemporary = !/^-- without temporary tables/m.test(text);
  const setting = { map, searchPath, ...(hasTemporary && { temporary: new Set(["scratch"]) }) };
  const pinned = /^-- pinned: (.*)/m
    .exec(text)?.[1]
    ?.split(", ")
    .map((name) => ["public", name]);
  return describePlan(planStatement(parse(text), pinned ? withPinned(setting, pinned) : setting));
}

for (const file of files) {
  t.test(path.basename(file), async (test) => {
    const cases = readFileSync(file, "utf8")
      .trimEnd()
      .split("\n\n")
      .map((each) => each.split("\n----\n"));
    if (process.env["REWRITE"] === "1") {
      writeFileSync(file, cases.map(([text = ""]) => `${text}\n----\n${planned(text)}\n`).join("\n"));
    }
    for (const [text = "", plan] of cases) {
      test.equal(planned(text), plan, text.replaceAll("\n", " "));
    }
  });
}

t.test("statements that would take too long are refused", async (test) => {
  const doubling = Array.from({ length: 40 }, (_, at) => `q${at + 1} AS (SELECT FROM q${at} a, q${at} b)`);
  test.match(planned(`WITH q0 AS (TABLE orders), ${doubling.join(", ")} TABLE q40`), /too_complex/);
  const stars = `${"SELECT *, *, *, *, *, *, *, *, *, * FROM (".repeat(9)}TABLE orders${") s".repeat(9)}`;
  test.match(planned(stars), /too_complex/);
  const keys = Array.from({ length: 20_000 }, (_, at) => at);
  const chain = (length: number): string => {
    const names = Array.from({ length }, (_, at) => `o${at}`);
    const equal = names.slice(1).map((name, at) => `o${at}.customer = ${name}.customer`);
    return `SELECT FROM ${names.map((name) => `orders ${name}`)} WHERE ${equal.join(" AND ")} AND ${names.at(-1)}.customer`;
  };
  test.match(planned(`${chain(200)} IN (${keys.slice(0, 1_200)})`), /too_complex/);
  test.match(planned(`${chain(4)} IN (${keys})`), /^one /, "control: a few joins with a long list are not");
  const many = keys.slice(0, 5_000).map((at) => `q${at} AS (SELECT)`);
  test.match(planned(`WITH ${many} SELECT`), /too_complex/);
  test.match(
    planned(`SELECT FROM orders WHERE customer IN (${keys})`),
    /^one \(0, 1, 2, /,
    "control: a long list is not",
  );
});

t.test("functions may read sharded tables only if all of them are declared", async (test) => {
  const isNested = (text: string): boolean =>
    "nested" in planStatement(parse(text), { map, searchPath: ["public"] });
  test.ok(isNested("SELECT pay(1, 2), lower('A')"));
  test.ok(isNested("CALL pay(1, 2)"));
  test.notOk(isNested("SELECT pay(1, 2), report()"));
  test.notOk(isNested("CALL pay(report(), 2)"));
  test.notOk(isNested("SELECT FROM orders WHERE customer = 1"));
});

t.test("each refusal has a scenario, and is in the README", async (test) => {
  const scenarios = files.map((file) => readFileSync(file, "utf8")).join("");
  const readme = readFileSync(path.join(directory, "../README.md"), "utf8");
  for (const id of refusalIds) {
    test.ok(id === "too_complex" || scenarios.includes(`refused: ${id}`), id);
    const { code, message, hint } = errorOf({ id, name: "*x*" });
    test.match(readme, `| \`${id}\` | \`${code}\` | ${message} | ${hint} |`);
  }
});
