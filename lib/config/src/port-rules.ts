/**
 * The cluster's access rules as lines that guard PostgreSQL's own port. Pure.
 *
 * A gateway logs in with its client's role, so PostgreSQL can tell it from a direct client only by its address. From
 * the gateways' machines, a role may therefore open a database if the rules admit that from any address at all. The
 * gateway has checked the rest. From all other machines, the rules count as they are written.
 */
import { type AccessRule, linesOfRules, rulesOf } from "./stock-hba.ts";

export type Guard = {
  /** As it was written. */
  readonly access: unknown;
  /** The lists of other gateways that differ from it. Null stands for a gateway without rules. */
  readonly othersAccess?: readonly unknown[];
  /** Addresses of other machines that run gateways. */
  readonly gateways: readonly string[];
  readonly needsTls: boolean;
};

const atom = String.raw`(?:[\w @.,:/-]|\\[dws.$^*+?()[\]{}|\\]|\[\^?(?:\w-\w|[\w@.])+-?\])`;
const repeat = String.raw`(?:[*+?]|\{\d(?:,\d?)?\})?`;
const branches = `(?:[$^|]|${atom}${repeat})*`;
const plainPattern = new RegExp(String.raw`^/(?:[$^|]|${atom}${repeat}|\(${branches}\)[*+?]?)+$`);

/** One pattern that PostgreSQL can't compile would keep it from starting, so it gets only those of a simple form. */
function isExpressible(name: string): boolean {
  if (!name.startsWith("/")) {
    return !/\p{Cc}/u.test(name);
  }
  try {
    return name.length <= 200 && plainPattern.test(name) && new RegExp(name.slice(1)) !== undefined;
  } catch {
    return false;
  }
}

/** PostgreSQL can't look up every zone, and doesn't take a mapped address for the IPv4 address. */
const isPlainAddress = (address: string): boolean => !/%|^[0:]*:ffff:/i.test(address);

/** Undefined: that can't be known here. `user` may be a pattern. */
function isNamed(name: string, user: string): boolean | undefined {
  if (name === "all" || name === user) {
    return true;
  }
  if (user.startsWith("/") || name.startsWith("+")) {
    return undefined;
  }
  return name.startsWith("/") && new RegExp(name.slice(1)).test(user);
}

/** Where a line can't say the same as a rule, it fits more clients if the action is `doubt`, and otherwise fewer. */
function fitted(rule: AccessRule, doubt: AccessRule["action"], only?: readonly string[]): AccessRule[] {
  const widens = rule.action === doubt;
  const fit = (given: string | string[], isExact: (each: string) => boolean): string[] => {
    const all = [given].flat();
    return widens && !all.every(isExact) ? ["all"] : all.filter(isExact);
  };
  const named = fit(rule.user, isExpressible);
  const user = only?.filter((each) => named.some((name) => isNamed(name, each) ?? widens)) ?? named;
  const [database, address] = [fit(rule.database, isExpressible), fit(rule.address, isPlainAddress)];
  return user.length * database.length * address.length === 0 ? [] : [{ ...rule, user, database, address }];
}

/** The lines decide every login of the roles in `only`, or of all roles. `method` is that of the lines that admit. */
export function portLines(guard: Guard, method: string, only?: readonly string[]): string[] {
  const { access, othersAccess = [], gateways, needsTls } = guard;
  const rules = rulesOf(access);
  const last: AccessRule[] = rulesOf([{ action: "reject" }]);
  const isForAllClients = ({ type, address }: AccessRule): boolean =>
    type === "host" && [address].flat().includes("all");
  const ofGateways =
    othersAccess.length === 0
      ? rules.filter((rule) => rule.action === "allow" || isForAllClients(rule))
      : [...rules, ...othersAccess.flatMap(rulesOf)].filter(({ action }) => action === "allow");
  const from = (address: string[]): AccessRule[] =>
    [...ofGateways, ...last].flatMap((rule) => fitted({ ...rule, type: "host", address }, "allow", only));
  // Only PostgreSQL knows a group's members. Its line may also hit roles outside `only` if no gateway admits them.
  const staysAsWritten = (rule: AccessRule, at: number): boolean =>
    othersAccess.length === 0 &&
    isForAllClients(rule) &&
    [rule.database].flat().every(isExpressible) &&
    [rule.user].flat().every((name) => name.startsWith("+") && isExpressible(name)) &&
    rules.slice(0, at + 1).every(({ action }) => action === "reject");
  const direct = [...rules, ...last].flatMap((rule, at) =>
    fitted(rule, "reject", staysAsWritten(rule, at) ? undefined : only),
  );
  return [
    ...linesOfRules(from(["samehost"]), false, method),
    ...linesOfRules([...from(gateways.filter(isPlainAddress)), ...direct], needsTls, method),
  ];
}
