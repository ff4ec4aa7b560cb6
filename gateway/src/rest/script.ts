/** The statements around a request's own, and how they are sent. Pure. */
import type { RestConfig } from "@quorate/config/rest-config.ts";
import type { Request, Statement, Work } from "@quorate/rest";
import pg from "pg";
import type { Known } from "./schema-cache.ts";
import type { Caller } from "./tokens.ts";

export type Script = {
  /** Undefined: the statements commit by themselves, in one round trip. */
  readonly begin: string | undefined;
  readonly onFollower: boolean;
  readonly statements: readonly Statement[];
};

const isolations = /^(read committed|repeatable read|serializable)$/i;
const sampledTrace = /^00-(?!0{32})[\da-f]{32}-(?!0{16})[\da-f]{16}-[\da-f][13579bdf]$/;

function cookiesOf(header = ""): Record<string, string> {
  return Object.fromEntries(
    header.split(";").flatMap((each) => {
      const at = each.indexOf("=");
      return at < 0 ? [] : [[each.slice(0, at).trim(), each.slice(at + 1).trim()]];
    }),
  );
}

export function scriptOf(
  config: RestConfig,
  request: Request,
  work: Work,
  caller: Caller,
  { roleSettings }: Known,
): Script {
  const ofRole = roleSettings.get(caller.role) ?? new Map<string, string>();
  const { cookie, ...headers } = request.headers;
  const path = request.url.split("?", 1)[0] ?? "";
  const settings = new Map([
    ...ofRole,
    ...work.settings,
    ["search_path", [work.schema, ...config.extraSearchPath].map(pg.escapeIdentifier).join(", ")],
    ["role", caller.role],
    ["request.jwt.claims", caller.claims],
    ["request.method", request.method],
    ["request.path", path],
    ["request.headers", JSON.stringify(headers)],
    ["request.cookies", JSON.stringify(cookiesOf(cookie))],
  ]);
  if (work.readOnly || /^(on|t|y|1)/i.test(ofRole.get("default_transaction_read_only") ?? "")) {
    settings.set("transaction_read_only", "on");
  }
  const calls = [...settings.keys()].map(
    (name, at) => `pg_catalog.set_config(${pg.escapeLiteral(name)}, $${at + 1}, true)`,
  );
  const { traceparent = "", prefer = "" } = headers;
  const trace = sampledTrace.test(traceparent) ? ` /*traceparent='${traceparent}'*/` : "";
  const hook = config.preRequest?.split(".").map(pg.escapeIdentifier).join(".");
  const isolation = isolations
    .exec(work.isolation ?? ofRole.get("default_transaction_isolation") ?? "")?.[0]
    .toLowerCase();
  const onFollower = work.readOnly && config.read !== "leader" && isolation !== "serializable";
  // Rows may turn out to be too large. Then the write must not have been committed.
  const returnsRows = !work.readOnly && (/representation/i.test(prefer) || path.lastIndexOf("/") > 0);
  const isExplicit = onFollower || returnsRows || isolation !== undefined || work.end !== "commit";
  const modes = `${isolation ? ` ISOLATION LEVEL ${isolation}` : ""}${work.readOnly ? " READ ONLY" : ""}`;
  return {
    begin: isExplicit ? `BEGIN${modes}` : undefined,
    onFollower,
    statements: [
      { text: `SELECT ${calls.join(", ")}${trace}`, values: [...settings.values()] },
      ...(hook === undefined ? [] : [{ text: `SELECT ${hook}()`, values: [] }]),
      ...work.statements,
    ],
  };
}
