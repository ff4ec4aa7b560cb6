/**
 * Which settings of a directory or an issuer the cluster uses. As with `quorate login ldap`, settings that fail their
 * trial don't replace settings that work. Only those are held back: the rest of the spec, with its revocations, is used.
 */
import type { LoginTrial } from "@quorate/config/logins-config.ts";
import { type Roster, withDone, withoutDone } from "../roster.ts";
import type { ClusterSpec } from "../spec.ts";

const services = { ldap: "the directory", oauth: "the issuer" } as const;
type ServiceName = keyof typeof services;

/** One section of the settings. */
export type Service = Omit<LoginTrial, "roles">;

export type TrialOutcome =
  | { readonly kind: "works" }
  | { readonly kind: "fails"; readonly problem: string }
  /** The trial is under way, or no leader has answered. */
  | { readonly kind: "unknown"; readonly why?: string };

export type LoginFacts = {
  /** With the wanted spec. */
  readonly roster: Roster;
  /** Of the spec that has been used so far. */
  readonly before: ClusterSpec["logins"];
  /** `wanted` is undefined if its secret can't be read. */
  readonly bindPassword: { readonly wanted: string | undefined; readonly present: string | undefined };
  readonly printOf: (service: Service) => string;
  /** A trial replaces the last one of its slot. */
  readonly outcomeOf: (slot: string, service: Service) => TrialOutcome;
};

export type UsableLogins = {
  readonly roster: Roster;
  /** For the gateways' secret. Undefined: they keep the one that they have. */
  readonly bindPassword: string | undefined;
  /** About settings that are held back because they fail. */
  readonly problems: readonly string[];
  /** About settings that are held back until their trial has ended. */
  readonly waits: readonly string[];
  /** About settings that are used although they fail. */
  readonly warnings: readonly string[];
};

type Verdict = {
  readonly isHeld: boolean;
  /** The print of settings that have just passed. */
  readonly passed?: string;
  readonly problem?: string;
  readonly wait?: string;
  readonly warning?: string;
};

/** The roster remembers the last settings that have passed, so that an outage of the service doesn't let wrong ones in. */
const workingKey = (name: ServiceName): string => `working ${name}`;

function serviceOf(name: ServiceName, logins: ClusterSpec["logins"], password?: string): Service | undefined {
  const section = logins?.[name];
  const bindPassword = name === "ldap" && logins?.ldapPasswordSecret !== undefined ? password : undefined;
  return section && { settings: { [name]: section }, bindPassword };
}

function verdictOn(name: ServiceName, facts: LoginFacts): Verdict {
  const { roster, before, bindPassword, printOf, outcomeOf } = facts;
  const { logins } = roster.spec;
  const wanted = serviceOf(name, logins, bindPassword.wanted);
  const present = serviceOf(name, before, bindPassword.present);
  if (wanted === undefined || !roster.isOpen) {
    return { isHeld: false };
  }
  if (name === "ldap" && logins?.ldapPasswordSecret !== undefined && wanted.bindPassword === undefined) {
    return { isHeld: present !== undefined };
  }
  const working = roster.done[workingKey(name)];
  if (logins?.skipTrial === true || working === printOf(wanted)) {
    return { isHeld: false };
  }
  const outcome = outcomeOf(name, wanted);
  if (outcome.kind === "works") {
    return { isHeld: false, passed: printOf(wanted) };
  }
  const waiting = (why?: string): Verdict => ({
    isHeld: true,
    wait: `Trying ${services[name]} with the new settings of logins.${name}${why ? `: ${why}` : ""}`,
  });
  const replaces = present !== undefined && printOf(present) !== printOf(wanted);
  if (outcome.kind === "unknown") {
    return replaces ? waiting(outcome.why) : { isHeld: false };
  }
  const failure = `the leader can't use ${services[name]}: ${outcome.problem}`;
  const wayOut = "set logins.skipTrial to true";
  if (replaces) {
    const earlier = working === printOf(present) ? "works" : outcomeOf(`present ${name}`, present).kind;
    if (earlier === "unknown") {
      return waiting();
    }
    if (earlier === "works") {
      const problem = `The new settings of logins.${name} aren't used, because ${failure}. The earlier settings stay in force. To use the new ones anyway, ${wayOut}`;
      return { isHeld: true, passed: printOf(present), problem };
    }
  }
  const warning = `The settings of logins.${name} are in force, but ${failure}. If only the gateways can reach it, ${wayOut}`;
  return { isHeld: false, warning };
}

export function usableLogins(facts: LoginFacts): UsableLogins {
  const verdicts = (["ldap", "oauth"] as const).map((name) => ({ name, ...verdictOn(name, facts) }));
  let { roster } = facts;
  let bindPassword = facts.bindPassword.wanted;
  for (const { name, isHeld, passed } of verdicts) {
    const { logins } = roster.spec;
    if (logins?.[name] === undefined) {
      roster = withoutDone(roster, workingKey(name));
      continue;
    }
    if (passed !== undefined) {
      roster = withDone(roster, workingKey(name), passed);
    }
    if (isHeld) {
      const { ldap, ldapPasswordSecret, oauth } = facts.before ?? {};
      const earlier = name === "ldap" ? { ldap, ldapPasswordSecret } : { oauth };
      roster = { ...roster, spec: { ...roster.spec, logins: { ...logins, ...earlier } } };
      bindPassword = name === "ldap" ? undefined : bindPassword;
    }
  }
  return {
    roster,
    bindPassword,
    problems: verdicts.flatMap(({ problem }) => problem ?? []),
    waits: verdicts.flatMap(({ wait }) => wait ?? []),
    warnings: verdicts.flatMap(({ warning }) => warning ?? []),
  };
}
