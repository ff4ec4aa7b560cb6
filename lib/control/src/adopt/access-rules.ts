/** The lines of a server's pg_hba.conf become the access rules of the gateways. Pure. */
import { isIPv4 } from "node:net";
import { isLoopback } from "@quorate/config/config-file.ts";
import type { Finding } from "@quorate/config/import-spec.ts";
import { poolerSettingsSchema } from "@quorate/config/pooler-settings.ts";
import { asRuleName } from "@quorate/config/stock-hba.ts";
import { blocks, listed, warns } from "./findings.ts";

/** A row of pg_hba_file_rules. A line with a mistake has only its place. */
export type HbaLine = {
  readonly place: string;
  readonly type: string | null;
  readonly databases: readonly string[] | null;
  readonly users: readonly string[] | null;
  readonly address: string | null;
  readonly netmask: string | null;
  readonly method: string | null;
  readonly needsCertificate: boolean;
  readonly hasQuotedKeyword?: boolean;
};

/** In quotes, a keyword is a plain name, but a rule would take it for the keyword. `text` begins with the line. */
export function quotesKeyword(text: string): boolean {
  const [line = ""] = text.replace(/\\\r?\n/g, "").split("\n", 1);
  const [, databases = "", users = "", address = ""] = line.match(/(?:"[^"]*"|,\s*|[^\s",])+/g) ?? [];
  return (
    /(^|,\s*)"(all|same(user|role|group)|replication)"/.test(databases) ||
    /(^|,\s*)"(all"|\+)/.test(users) ||
    /^"(all|samehost|samenet)"/.test(address)
  );
}

export type AccessRule = Readonly<Record<string, string | readonly string[] | null>>;

/** A gateway asks for the password in each of these cases. */
const byPassword = new Set(["trust", "password", "md5", "scram-sha-256"]);

const allows = ({ type, method, needsCertificate }: HbaLine): boolean =>
  type !== "hostgssenc" && byPassword.has(method ?? "") && !needsCertificate;

function prefixLength(netmask: string): number {
  const parts = isIPv4(netmask)
    ? netmask.split(".").map(Number)
    : netmask.split(":").map((part) => Number.parseInt(part || "0", 16));
  return parts.map((part) => part.toString(2).replaceAll("0", "")).join("").length;
}

const ruleOf = (line: HbaLine): AccessRule => ({
  type: line.type === "hostnogssenc" ? "host" : line.type,
  database: line.databases?.map(asRuleName) ?? null,
  user: line.users?.map(asRuleName) ?? null,
  address: line.netmask === null ? line.address : `${line.address}/${prefixLength(line.netmask)}`,
  action: allows(line) ? "allow" : "reject",
});

/** Without its options, which may have the password for LDAP. */
function describeLine(line: HbaLine): string {
  const { place, type, databases, users, method } = line;
  return type === null
    ? place
    : `${place} (${[type, databases, users, ruleOf(line)["address"], method].join(" ")})`;
}

/** `ownRoles` may log in from everywhere, as in every cluster. */
export function accessRules(
  lines: readonly HbaLine[],
  ownRoles: readonly string[],
): { readonly access: AccessRule[]; readonly findings: Finding[] } {
  const remote = lines.filter(({ type }) => type !== "local");
  const isValid = (line: HbaLine): boolean =>
    poolerSettingsSchema.safeParse({ access: [ruleOf(line)] }).success;
  const used = remote.filter(({ type }) => type !== "hostgssenc");
  const invalid = used.filter((line) => !isValid(line));
  const quoted = used.filter(({ hasQuotedKeyword }) => hasQuotedKeyword === true);
  const foreign = remote.filter((line) => line.type !== null && line.method !== "reject" && !allows(line));
  const access = [{ user: ownRoles, action: "allow" }, ...used.map(ruleOf)];
  const places = (some: readonly HbaLine[]): string => listed(some.map(describeLine));
  const isFar = ({ address }: HbaLine): boolean => address !== "samehost" && !isLoopback(address ?? "");
  return {
    access,
    findings: [
      ...blocks(
        !poolerSettingsSchema.safeParse({ access }).success,
        "hba",
        invalid.length > 0
          ? `These lines can't become access rules of a gateway: ${places(invalid)}.`
          : `pg_hba.conf has ${used.length} lines for the network, which is more than a gateway takes.`,
        "Correct the file. The server needn't reload it.",
      ),
      ...blocks(
        quoted.length > 0,
        "hba_quotes",
        `These lines have a keyword such as "all" in quotes, where it is a plain name. A gateway would take it for the keyword: ${places(quoted)}.`,
        "Remove that name, or write it as a regular expression, like /^all$. The server needn't reload the file.",
      ),
      ...warns(
        foreign.length > 0,
        "hba_methods",
        `These lines need more than a password, so the gateways will reject their clients: ${places(foreign)}.`,
        "After the takeover, set up company logins (docs/security.md#company-logins), and change the access rules.",
      ),
      ...warns(
        !used.some((line) => allows(line) && isFar(line)),
        "hba_local",
        "pg_hba.conf admits no other machine, so each gateway will admit only clients on its own machine.",
        "Add lines for the application's machines to that file first.",
      ),
    ],
  };
}
