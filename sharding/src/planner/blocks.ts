/** DO blocks. Migrations wrap definitions in them, to make only what is missing. */
import type { DoStmt } from "libpg-query";
import { tokensOf } from "../texts/tokens.ts";
import type { Setting } from "./needs.ts";
import { as } from "./tree.ts";

const defining = /^(create|alter|drop|comment|grant|revoke)$/;

/** It would be done once on each shard. */
const working =
  /^(insert|update|delete|merge|with|copy|truncate|call|perform|notify|listen|commit|rollback)$/;

/**
 * Such a block runs on all shards. A wrong guess gives an error: a shard refuses a definition that only it gets, and
 * the commit fails if the shards have made different ones.
 */
export function onlyDefines({ args = [] }: DoStmt, { temporary }: Setting): boolean {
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
  const isTemporary = tokens.some(
    ({ value }) => /^(temp|temporary|pg_temp)$/.test(value) || temporary?.has(value),
  );
  return (
    !isTemporary && verbs.some((verb) => defining.test(verb)) && !verbs.some((verb) => working.test(verb))
  );
}
