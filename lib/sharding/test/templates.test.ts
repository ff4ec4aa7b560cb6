/** A template with other constants leads to the shard that the planner finds for that text, or to none. */
import { globSync, readFileSync } from "node:fs";
import path from "node:path";
import { Random } from "@quorate/lab/random.ts";
import t from "tap";
import {
  fills,
  outlineOf,
  planStatement,
  quickPlan,
  quickRoute,
  route,
  rowOf,
  Spans,
  templateOf,
} from "../src/index.ts";
import { mapOf, parse } from "./lib/map-text.ts";

const directory = path.join(import.meta.dirname, "../testdata");
const map = mapOf(readFileSync(path.join(directory, "shop.map"), "utf8"));
const setting = { map, searchPath: ["public"] };
const values = new Spans();

/** By an id, a statement leads to a row, and only perhaps to a shard. */
const sought = (row: number, likely: string | undefined): string => `row ${row}, likely on ${likely}`;

function planned(text: string): string | undefined | false {
  const plan = planStatement(parse(text), setting);
  if ("byId" in plan && plan.byId !== undefined) {
    const found = rowOf(plan.byId, []);
    return found !== undefined && sought(found.row, found.likely);
  }
  const way = route(plan, []);
  return way.kind === "place" ? way.at : way.kind === "any" ? undefined : false;
}

/** For another text: its shard, undefined for any, or false. */
function quickly(sample: string): (text: string) => string | undefined | false {
  const template = templateOf(Buffer.from(sample), parse(sample));
  const plan = template && quickPlan(planStatement(template.node, setting), undefined);
  return (text) => {
    const bytes = Buffer.from(`'${text}1'`);
    const shard =
      !!template &&
      !!plan &&
      fills(template, bytes, 1, bytes.length - 2, values) &&
      quickRoute(plan, bytes, values);
    return shard === false || plan?.byId === undefined ? shard : sought(values.row, shard);
  };
}

t.test("the planner's scenarios, with other constants", async (test) => {
  const random = new Random(1);
  const numbers = ["1", "2", "3", "007", "4294967296", "9007199254740993", "9223372036854775808"];
  const strings = [
    "1",
    " 2",
    "-3",
    "+4",
    "a",
    "it''s",
    "",
    "ü\\",
    "{1,2}",
    "a0eebc99-9C0B-4ef8-bb6d-6bb9bd380a11",
  ];
  const wrong: string[] = [];
  let routed = 0;
  for (const file of globSync(path.join(directory, "*.txt"))) {
    for (const scenario of readFileSync(file, "utf8").trimEnd().split("\n\n")) {
      const sample = (scenario.split("\n----\n")[0] ?? "").replace(/^--.*\n/gm, "").replace(/\$(\d)/g, "$1");
      const quick = /^(select|insert|update|delete|merge|with|call)/i.test(sample)
        ? quickly(sample)
        : undefined;
      for (let times = 0; quick !== undefined && times < 6; times++) {
        const [number, string] = [random.pick(numbers), random.pick(strings)];
        const text = sample.replace(/'(?:[^']|'')*'|\b\d+\b/g, (old) =>
          random.chance(0.2) ? old : old.startsWith("'") ? `'${string}'` : number,
        );
        const shard = quick(text);
        routed += Number(shard !== false);
        if (shard !== false && shard !== planned(text)) {
          wrong.push(text);
        }
      }
    }
  }
  test.same(wrong, []);
  test.ok(routed > 300, `${routed} were routed`);
});

t.test("only plain constants are holes", async (test) => {
  const of = (key: string) => `SELECT 'ü' FROM orders /* 5 ' */ WHERE customer = ${key}`;
  for (const [sample, other] of [
    ["1", "23"],
    ["-1", "-23"],
    ["'1'", "'23'"],
    ["1 AND 0.5 > -1.25", "23 AND 10.75 > -3.0"],
  ] as const) {
    test.equal(quickly(of(sample))(of(other)), planned(of(other)), other);
  }
  for (const [sample, other] of [
    ["0_0", "5_0"],
    ["0x0", "0x1"],
    ["1", "1.5"],
    ["1", "1 OR true"],
    ["- -1", "- -2"],
    ["'1'\n''", "'2'\n''"],
    ["E'1'", "E'2'"],
    ["$$1$$", "$$2$$"],
    ["'1'", "'1' OR ''=''"],
    ["$1 AND 1 = 1", "$1 AND 1 = 2"],
  ] as const) {
    test.equal(quickly(of(sample))(of(other)), false, other);
  }
  const grouped = (by: number) =>
    `SELECT FROM (SELECT customer, id FROM orders GROUP BY ${by}) s WHERE customer = 1`;
  test.type(quickly(grouped(1))(grouped(1)), "string");
  test.equal(quickly(grouped(1))(grouped(2)), false, "a position is no constant");
  const outline = (text: string) => outlineOf(Buffer.from(text), 0, text.length);
  test.equal(outline("SELECT 1, 'a' FROM t1"), outline("SELECT 234, 'b''c' FROM t1"));
  test.not(outline("SELECT 1 FROM t1"), outline("SELECT 1 FROM t2"));
});
