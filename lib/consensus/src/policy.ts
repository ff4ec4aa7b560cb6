/**
 * A policy is a wish ("survive one zone"); applied to a list of nodes it gives a ruleset. Policies are plug-ins:
 * pure functions of the nodes. Loading a user's module is a shell's work; everything else about it is here.
 */

import { regionsOf, standbyPolicy } from "./regions.ts";
import { all, any, atLeast, maxRuleDepth, maxRuleSize, node, parseRule, type Rule } from "./rule.ts";
import { type CohortNode, checkRuleset, formatRuleset, type Json, type Ruleset } from "./ruleset.ts";
import { compareIds, type NodeId } from "./types.ts";

export type PolicyOptions = Readonly<Record<string, unknown>>;
type JsonOptions = { readonly [key: string]: Json };

/** What a policy says: per eligible leader a rule, as a tree or as its text. */
export type PolicyLeaders = Readonly<Record<string, Rule | string>>;

export interface Policy {
  readonly name: string;
  /** One line that helps an operator to choose. */
  readonly summary: string;
  compile(nodes: readonly CohortNode[], options: PolicyOptions): { readonly leaders: PolicyLeaders };
}

export type PolicyRefusal = {
  readonly code: "unknown_policy" | "policy_refused" | "policy_impure" | "policy_result" | "ruleset_refused";
  readonly message: string;
};

export type CompiledPolicy =
  | { readonly ok: true; readonly ruleset: Ruleset }
  | { readonly ok: false; readonly refusals: readonly PolicyRefusal[] };

/** Thrown by a policy for nodes or options that it can't serve. */
export class PolicyError extends Error {}

function ids(nodes: readonly CohortNode[]): NodeId[] {
  return nodes.map((member) => member.id);
}

/** Nodes that option "ineligible" names are in the cohort but may not lead. */
function mayLead(nodes: readonly CohortNode[], options: PolicyOptions): CohortNode[] {
  const excluded = new Set(idList(options, "ineligible"));
  for (const id of excluded) {
    if (!nodes.some((member) => member.id === id)) {
      throw new PolicyError(`option "ineligible" names ${id}, which is not a node`);
    }
  }
  return nodes.filter((member) => !excluded.has(member.id));
}

function idList(options: PolicyOptions, name: string): string[] {
  const value = options[name] ?? [];
  if (!Array.isArray(value) || value.some((item) => typeof item !== "string")) {
    throw new PolicyError(`option "${name}" must be a list of node ids`);
  }
  return value;
}

function wholeNumber(options: PolicyOptions, name: string, fallback: number): number {
  const value = options[name] ?? fallback;
  if (typeof value !== "number" || !Number.isInteger(value) || value < 1) {
    throw new PolicyError(`option "${name}" must be a whole number of at least 1`);
  }
  return value;
}

function perLeader(leaders: readonly CohortNode[], rule: (leader: CohortNode) => Rule): PolicyLeaders {
  return Object.fromEntries(leaders.map((leader) => [leader.id, rule(leader)]));
}

const majorityOf = (members: readonly NodeId[]): Rule =>
  simplify(atLeast(Math.floor(members.length / 2) + 1, members.map(node)));

const majority: Policy = {
  name: "majority",
  summary: "more than half of the nodes hold every acknowledged transaction",
  compile(nodes, options) {
    const rule = majorityOf(ids(nodes));
    return { leaders: perLeader(mayLead(nodes, options), () => rule) };
  },
};

const anyN: Policy = {
  name: "any-n",
  summary: "the leader and any n other nodes (option n, default 1) hold every acknowledged transaction",
  compile(nodes, options) {
    const n = wholeNumber(options, "n", 1);
    if (nodes.length < n + 1) {
      throw new PolicyError(
        `any-n with n = ${n} needs at least ${n + 1} nodes, but there are only ${nodes.length}`,
      );
    }
    return {
      leaders: perLeader(mayLead(nodes, options), (leader) => {
        const others = ids(nodes).filter((id) => id !== leader.id);
        return all([node(leader.id), simplify(atLeast(n, others.map(node)))]);
      }),
    };
  },
};

function crossing(name: string, place: "zone" | "region"): Policy {
  return {
    name,
    summary: `the leader and a node in another ${place} hold every acknowledged transaction`,
    compile(nodes, options) {
      return {
        leaders: perLeader(mayLead(nodes, options), (leader) => {
          const elsewhere = nodes.filter((member) => member[place] !== leader[place]);
          if (elsewhere.length === 0) {
            throw new PolicyError(
              `${name}: there is no node outside ${place} "${leader[place]}" of ${leader.id}`,
            );
          }
          return all([node(leader.id), any(ids(elsewhere).map(node))]);
        }),
      };
    },
  };
}

const twoZones: Policy = {
  name: "two-zones",
  summary: "nodes in two different zones (option zones, default 2) hold every acknowledged transaction",
  compile(nodes, options) {
    const wanted = wholeNumber(options, "zones", 2);
    const zones = new Map<string, NodeId[]>();
    for (const member of nodes) {
      zones.set(member.zone, [...(zones.get(member.zone) ?? []), member.id]);
    }
    if (zones.size < wanted) {
      throw new PolicyError(
        `two-zones needs nodes in at least ${wanted} zones, but there are only ${zones.size}`,
      );
    }
    const perZone = [...zones.keys()].sort(compareIds).map((zone) => any((zones.get(zone) ?? []).map(node)));
    const rule = simplify(atLeast(wanted, perZone));
    return { leaders: perLeader(mayLead(nodes, options), () => rule) };
  },
};

const standbyRegion: Policy = {
  name: standbyPolicy,
  summary:
    "a majority of the region primary=NAME holds every acknowledged transaction; with sync, of each other region, too",
  compile(nodes, options) {
    const { primary, sync = false, ...others } = options;
    // A mistyped "sync" must not give the asynchronous mode.
    const [unknown] = Object.keys(others);
    if (unknown !== undefined || !["true", "false"].includes(String(sync))) {
      throw new PolicyError(`write ${standbyPolicy}:primary=NAME, or ${standbyPolicy}:primary=NAME,sync`);
    }
    const regions = regionsOf(nodes);
    const leaders = regions.get(String(primary));
    if (leaders === undefined) {
      throw new PolicyError(
        `option "primary" must name the region of a node: ${[...regions.keys()].join(", ")}`,
      );
    }
    const isSync = String(sync) === "true";
    if (isSync && regions.size === 1) {
      throw new PolicyError(`sync needs nodes outside region ${primary}`);
    }
    const rule = isSync ? all([...regions.values()].map(majorityOf)) : majorityOf(leaders);
    return { leaders: Object.fromEntries(leaders.map((id) => [id, rule])) };
  },
};

const explicit: Policy = {
  name: "explicit",
  summary: 'option leaders gives the rule of each node that may lead: {"n1": "2(n2,n3)"}',
  compile(_nodes, options) {
    const { leaders } = options;
    if (typeof leaders !== "object" || leaders === null || Array.isArray(leaders)) {
      throw new PolicyError('option "leaders" must be an object with a rule text for each node id');
    }
    return { leaders: leaders as PolicyLeaders };
  },
};

function simplify(rule: Rule): Rule {
  const only = rule.kind === "atLeast" && rule.rules.length === 1 ? rule.rules[0] : undefined;
  return only ?? rule;
}

export const builtInPolicies: readonly Policy[] = [
  majority,
  anyN,
  crossing("cross-zone", "zone"),
  twoZones,
  crossing("cross-region", "region"),
  standbyRegion,
  explicit,
];

export function findPolicy(name: string): Policy | undefined {
  return builtInPolicies.find((policy) => policy.name === name);
}

/** Recognises what a user's module exports: `name`, `compile`, and perhaps `summary`. */
export function policyFromModule(exports: unknown, path: string): Policy | PolicyRefusal {
  const module = typeof exports === "object" && exports !== null ? (exports as Record<string, unknown>) : {};
  const { compile, name, summary } = module;
  if (typeof compile !== "function") {
    return { code: "unknown_policy", message: `${path} exports no function "compile"` };
  }
  return {
    name: typeof name === "string" ? name : path,
    summary: typeof summary === "string" ? summary : `policy of ${path}`,
    compile: (nodes, options) => compile(nodes, options) as { leaders: PolicyLeaders },
  };
}

export type CompileRequest = {
  readonly policy: Policy;
  readonly nodes: readonly CohortNode[];
  readonly options?: PolicyOptions;
  readonly version: number;
};

/** Runs the policy twice, on separate frozen copies, and compares: it must be a pure function of the set of nodes. */
export function compilePolicy({ policy, nodes, options = {}, version }: CompileRequest): CompiledPolicy {
  const sorted = [...nodes].sort((a, b) => compareIds(a.id, b.id));
  const first = runPolicy(policy, sorted, options, version);
  const second = runPolicy(policy, sorted, options, version);
  if (!first.ok || !second.ok) {
    return first.ok ? second : first;
  }
  if (formatRuleset(first.ruleset) !== formatRuleset(second.ruleset)) {
    return refused(
      "policy_impure",
      `policy ${policy.name} returned two different rulesets for the same nodes`,
    );
  }
  const refusals = checkRuleset(first.ruleset);
  if (refusals.length > 0) {
    return { ok: false, refusals: refusals.map(({ message }) => ({ code: "ruleset_refused", message })) };
  }
  return first;
}

function refused(code: PolicyRefusal["code"], message: string): CompiledPolicy {
  return { ok: false, refusals: [{ code, message }] };
}

function runPolicy(
  policy: Policy,
  nodes: readonly CohortNode[],
  options: PolicyOptions,
  version: number,
): CompiledPolicy {
  let leaders: PolicyLeaders;
  try {
    leaders = policy.compile(
      deepFreeze(structuredClone(nodes)),
      deepFreeze(structuredClone(options)),
    ).leaders;
  } catch (error) {
    return refused("policy_refused", error instanceof Error ? error.message : String(error));
  }
  if (typeof leaders !== "object" || leaders === null) {
    return refused("policy_result", `policy ${policy.name} returned no "leaders"`);
  }
  const rules = new Map<NodeId, Rule>();
  for (const [id, given] of Object.entries(leaders)) {
    const text = typeof given === "string" ? given : ruleText(given, 1);
    if (text === null) {
      return refused(
        "policy_result",
        `policy ${policy.name} returned something else than a rule for leader ${id}`,
      );
    }
    const parsed = parseRule(text);
    if (!parsed.ok) {
      return refused("policy_result", `the rule "${text}" of leader ${id} is not valid: ${parsed.message}`);
    }
    rules.set(id as NodeId, parsed.rule);
  }
  const kept = Object.keys(options).length === 0 ? {} : { options: structuredClone(options) as JsonOptions };
  return { ok: true, ruleset: { version, name: policy.name, cohort: nodes, leaders: rules, ...kept } };
}

/** A user's module may return anything: the text of a rule tree, or null when it is none. */
function ruleText(value: unknown, depth: number): string | null {
  if (typeof value !== "object" || value === null || depth > maxRuleDepth) {
    return null;
  }
  const { kind, id, k, rules } = value as Record<string, unknown>;
  if (kind === "node") {
    return typeof id === "string" ? id : null;
  }
  if (kind !== "atLeast" || typeof k !== "number" || !Array.isArray(rules) || rules.length > maxRuleSize) {
    return null;
  }
  const children = rules.map((rule) => ruleText(rule, depth + 1));
  return children.includes(null) ? null : `${k}(${children.join(",")})`;
}

function deepFreeze<Value>(value: Value): Value {
  if (typeof value === "object" && value !== null && !Object.isFrozen(value)) {
    Object.freeze(value);
    for (const child of Object.values(value)) {
      deepFreeze(child);
    }
  }
  return value;
}
