/** Which tables the policies read, by themselves or in the functions that they call. */
import { codeReader } from "./code.ts";
import type { Facts, FunctionFacts, PolicyFacts } from "./facts.ts";

export type PolicyReads = {
  readonly policy: PolicyFacts;
  readonly tables: readonly string[];
  /** The functions that it reaches, each with the tables that it reads. */
  readonly functions: readonly { readonly own: FunctionFacts; readonly tables: readonly string[] }[];
};

export function policyReadsOf(facts: Facts): PolicyReads[] {
  const usesOf = codeReader(facts);
  return (facts.policies ?? []).map((policy) => {
    const { tables, callees } = usesOf({
      name: policy.name,
      schema: "public",
      relname: policy.name,
      source: `SELECT ${policy.using}; SELECT ${policy.check}`,
      volatility: "stable",
      isTrigger: false,
      isDeclared: false,
      changesRole: false,
    });
    const called = facts.functions.filter(({ name }) => callees.has(name));
    const functions = called.map((own) => ({ own, tables: [...usesOf(own).tables.keys()] }));
    return { policy, tables: [...tables.keys()], functions };
  });
}
