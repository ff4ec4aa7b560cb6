/** DO blocks. Migrations wrap definitions in them, to make only what is missing, or to check and fill rows. */
import type { DoStmt } from "libpg-query";
import type { ShardPlan } from "../plans.ts";
import { tokensOf } from "../texts/tokens.ts";
import type { Setting } from "./needs.ts";
import { as } from "./tree.ts";

const defining = /^(create|alter|drop|comment|grant|revoke)$/;

/** It would be done once on each shard. */
const working = /^(insert|update|delete|merge|with|copy|truncate|call|perform|notify|listen)$/;

/** Also in strings. A name that a block computes begins with a percent sign or a quote. */
const readNames = /\b(?:from|join)\s+(?:only\s+)?(?:[\w"]+\.)?("[^"]+"|\w+|[%'])/gi;
const calledNames = /(\w+)\s*\(/g;

/** Unless it is a reference table, each shard would find other rows. */
function mayReadRows(body: string, { map }: Setting): boolean {
  const own = [...map.schemas].filter(([name]) => name !== "pg_catalog" && name !== "quorate");
  const namesBy = (pattern: RegExp): string[] =>
    [...body.matchAll(pattern)].map(([, name = ""]) =>
      name[0] === '"' ? name.slice(1, -1) : name.toLowerCase(),
    );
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

/**
 * A block that only defines runs on all shards. If it also uses rows, home runs it for all. A wrong guess gives an error:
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
    const words = text && /^(?:e?'|\$\w*\$)\s*(\w+)/i.exec(body.slice(text.start, text.end));
    return [words?.[1]?.toLowerCase() ?? value];
  });
  const has = (pattern: RegExp): boolean => verbs.some((verb) => pattern.test(verb));
  const isTemporary = tokens.some(
    ({ value }) => /^(temp|temporary|pg_temp)$/.test(value) || setting.temporary?.has(value),
  );
  if (isTemporary || !has(defining) || has(/^(commit|rollback)$/)) {
    return { kind: "place", at: setting.map.home };
  }
  const works = has(working);
  const block = { works, namesCopies: works && namesCopies(body, setting) };
  return {
    kind: "everywhere",
    changes: "definitions",
    ...((works || mayReadRows(body, setting)) && { block }),
  };
}
