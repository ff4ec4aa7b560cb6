/** DO blocks. Migrations wrap definitions in them, to make only what is missing, or to check and fill rows. */
import type { DoStmt } from "libpg-query";
import type { ShardPlan } from "../plans.ts";
import { tokensOf } from "../texts/tokens.ts";
import type { Setting } from "./needs.ts";
import { as } from "./tree.ts";

const defining = /^(create|alter|drop|comment|grant|revoke)$/;

/** It would be done once on each shard. */
const working = /^(insert|update|delete|merge|with|copy|truncate|call|perform|notify|listen)$/;

/** Also in strings. Other shards may have children of the partition's rows, which must be found before the next statement. */
const detaches = /\bdetach\b/i;

/** Also in strings. A name that a block computes begins with a percent sign or a quote. */
const readNames = /\b(?:from|join)\s+(?:only\s+)?(?:[\w"]+\.)?("[^"]+"|\w+|[%'])/gi;
const calledNames = /(\w+)\s*\(/g;

const unquoted = (name: string): string => (name[0] === '"' ? name.slice(1, -1) : name.toLowerCase());

/** Unless it is a reference table, each shard would find other rows. */
function mayReadRows(body: string, { map }: Setting): boolean {
  const own = [...map.schemas].filter(([name]) => name !== "pg_catalog" && name !== "quorate");
  const namesBy = (pattern: RegExp): string[] =>
    [...body.matchAll(pattern)].map(([, name = ""]) => unquoted(name));
  const isPlaced = (name: string): boolean =>
    own.some(([, { relations }]) => (relations.get(name)?.kind ?? "reference") !== "reference");
  return (
    namesBy(readNames).some((name) => /^[%']$/.test(name) || isPlaced(name)) ||
    namesBy(calledNames).some((name) => own.some(([, { routines }]) => routines.has(name)))
  );
}

function namesCopies(body: string, { map }: Setting): boolean {
  const words = new Set(body.toLowerCase().split(/[^\p{L}\p{N}_]+/u));
  return [...map.schemas.values()].some(({ relations }) =>
    [...relations].some(([name, { kind }]) => kind === "reference" && words.has(name.toLowerCase())),
  );
}

const writtenNames =
  /\b(insert\s+into|update|delete\s+from|merge\s+into)\s+(?:only\s+)?(?:[\w"]+\.)?("[^"]+"|\w+)/gi;

/** It has a write that home can't make alone, and that the others can repeat. */
function writesOtherShards(body: string, { map }: Setting): boolean {
  return [...body.matchAll(writtenNames)].some(([, verb = "", name = ""]) =>
    [...map.schemas.values()].some(({ relations }) => {
      const relation = relations.get(unquoted(name));
      return relation?.kind === "sharded"
        ? !/^insert/i.test(verb) && relation.group.ranges.some(({ shard }) => shard !== map.home)
        : relation?.kind === "reference";
    }),
  );
}

/** All shards have the same objects, so all of them get these errors, or none. */
const aboutObjects = /^(duplicate_|undefined_|invalid_table_definition$|or$)/;

/** Rows decide whether a definition fails, so only some shards might come to the handler. */
function catchesErrorsOfRows(words: readonly string[]): boolean {
  const first = words.findIndex((word, at) => word === "exception" && words[at + 1] === "when");
  return words.some(
    (word, at) =>
      first >= 0 &&
      at > first &&
      word === "when" &&
      !words.slice(at + 1, words.indexOf("then", at)).every((each) => aboutObjects.test(each)),
  );
}

/**
 * A block that only defines runs on all shards. If it uses their rows, home runs it for all. A wrong guess gives an error:
 * a shard refuses a definition that only it gets, and the commit fails if the shards have made different ones.
 */
export function planBlock({ args = [] }: DoStmt, setting: Setting): ShardPlan {
  const option = (name: string): string | undefined =>
    as(args.map((node) => as(node, "DefElem")).find((each) => each?.defname === name)?.arg, "String")?.sval;
  const body = (option("language") ?? "plpgsql") === "plpgsql" ? (option("as") ?? "") : "";
  const tokens = tokensOf(body);
  const verbs = tokens.flatMap(({ value }, at) => {
    if (!/^(begin|then|else|loop|;)$/.test(tokens[at - 1]?.value ?? "")) {
      return [];
    }
    const text =
      value === "execute" ? tokens.slice(at, at + 5).find(({ kind }) => kind === "string") : undefined;
    const words =
      text && /^(?:e?'|\$\w*\$)\s*(?:create\s+(?=temp))?(\w+)/i.exec(body.slice(text.start, text.end));
    return [words?.[1]?.toLowerCase() ?? value];
  });
  const has = (pattern: RegExp): boolean => verbs.some((verb) => pattern.test(verb));
  const isTemporary =
    has(/^temp(orary)?$/) ||
    tokens.some(({ value }) => /^(temp|temporary|pg_temp)$/.test(value) || setting.temporary?.has(value));
  const works = has(working);
  const needsAll = has(defining) || (works && writesOtherShards(body, setting));
  if (isTemporary || !needsAll || has(/^(commit|rollback)$/)) {
    return { kind: "place", at: setting.map.home };
  }
  const isLed =
    works ||
    mayReadRows(body, setting) ||
    detaches.test(body) ||
    catchesErrorsOfRows(tokens.map(({ value }) => value));
  const block = { works, namesCopies: works && namesCopies(body, setting) };
  return {
    kind: "everywhere",
    changes: "definitions",
    ...(isLed && { block }),
  };
}
