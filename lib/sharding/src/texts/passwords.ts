/** Each shard would salt a password differently, and one login couldn't pass on all. So all get the same verifier. */
import { as } from "../planner/tree.ts";
import type { Statement } from "./statements.ts";
import { quotedText, tokensOf } from "./tokens.ts";

/** PostgreSQL stores these as they are. */
const hashed =
  /^(md5[0-9a-f]{32}|SCRAM-SHA-256\$\d+:[A-Za-z0-9+/=]+\$[A-Za-z0-9+/]{43}=:[A-Za-z0-9+/]{43}=)$/;

/** Of CREATE ROLE and ALTER ROLE. Undefined: there is none, it is empty, or it is hashed already. */
export function passwordOf({ node }: Statement): string | undefined {
  const option = (as(node, "CreateRoleStmt") ?? as(node, "AlterRoleStmt"))?.options
    ?.map((each) => as(each, "DefElem"))
    .find((each) => each?.defname === "password");
  const password = as(option?.arg, "String")?.sval ?? "";
  return password === "" || hashed.test(password) ? undefined : password;
}

export function withVerifier({ text }: Statement, verifier: string): string {
  return tokensOf(text)
    .filter(({ kind }, at, tokens) => kind === "string" && tokens[at - 1]?.value === "password")
    .reduceRight(
      (rest, { start, end }) => `${rest.slice(0, start)} ${quotedText(verifier)}${rest.slice(end)}`,
      text,
    );
}
