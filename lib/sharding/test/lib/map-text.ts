/** Maps, written as in testdata/shop.map. */
import { loadModule, type Node, parseSync } from "libpg-query";
import type { KeyType } from "../../src/key-hash.ts";
import {
  evenRanges,
  type Group,
  type Relation,
  type Routine,
  type ShardMap,
  type TableColumn,
} from "../../src/map.ts";
import { as } from "../../src/planner/tree.ts";

await loadModule();

export const parse = (text: string): Node => parseSync(text).stmts?.[0]?.stmt as Node;

function columnOf(text: string): TableColumn {
  const [, name = "", type = "other", mark] = /^(\w+)(?: (\w+)([!=*])?)?(?: of \S+)?$/.exec(text) ?? [];
  const column = { name, type: type === "other" ? null : (type as KeyType) };
  return mark === undefined
    ? column
    : { ...column, default: mark === "!" ? "volatile" : mark === "*" ? "generated" : "fixed" };
}

export function mapOf(text: string): ShardMap {
  const groups = new Map<string, Group>();
  const schemas = new Map<string, { relations: Map<string, Relation>; routines: Map<string, Routine> }>();
  for (const line of text.split("\n").filter((each) => /^\w/.test(each))) {
    const [head = "", list = "", ...query] = line.split(": ");
    const [kind, dotted = "", first = "", ...more] = head.split(" ");
    const [name = "", schemaName = "public"] = dotted.split(".").toReversed();
    const schema = schemas.get(schemaName) ?? { relations: new Map(), routines: new Map() };
    schemas.set(schemaName, schema);
    const columns = list.split(", ").map(columnOf);
    const [second = "", third, fourth = ""] = more;
    if (kind === "group") {
      groups.set(name, { name, type: first as KeyType, ranges: evenRanges(more) });
    } else if (kind === "routine") {
      const group = groups.get(second);
      const key = group && { key: { group, position: Number(third), name: fourth } };
      schema.routines.set(name, {
        volatile: first === "volatile",
        ...key,
        ...(second === "same" && { same: true }),
      });
    } else if (kind === "view") {
      const [select = "", ...rules] = query.join(": ").split("; ");
      const marks = [first, ...more];
      const writes = {
        triggers: marks,
        checks: marks.includes("checks"),
        rules: rules.flatMap((each) => as(parse(each), "RuleStmt") ?? []),
      };
      schema.relations.set(name, { kind, columns, query: as(parse(select), "SelectStmt"), writes });
    } else {
      const ids = new Map(
        [...list.matchAll(/(\w+) \S+ of ([^\s,]+)/g)].map(([, column, id]) => [column, id]),
      );
      schema.relations.set(name, {
        kind,
        columns,
        place: first,
        group: groups.get(first),
        ...(second === "follows" ? { key: "", follows: third } : { key: second }),
        ...(ids.size > 0 && { ids, keepsKey: true }),
        ...(third === "triggers" && { statementTriggers: true }),
      });
    }
  }
  return { home: "s1", schemas };
}
