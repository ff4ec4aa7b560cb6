/** From a parsed command to an operation, and from its result to the output. */
import type { Target } from "@quorate/control/deployment/target.ts";
import { type Input, type Name, perform, type Result } from "@quorate/control/operations/index.ts";
import { reportingTo } from "@quorate/control/report.ts";
import { type Found, printJson, Terminal } from "../format/terminal.ts";

/** The options of a command: where, what, and for whom. */
export type Options<Of extends Name> = Target & Input<Of> & { readonly json?: boolean };

/** Without it, people have read all in the events. */
export type Formatter<Shown> = (result: NonNullable<Shown>, found: Found) => void | Promise<void>;

/** Prints the events of `work`, and then its result. */
export async function runAndPrint<Shown extends object | undefined>(
  { json = false }: { readonly json?: boolean | undefined },
  work: (terminal: Terminal) => Promise<Shown>,
  format?: Formatter<Shown>,
): Promise<Shown> {
  const terminal = new Terminal(json);
  const result = await reportingTo(terminal, () => work(terminal));
  if (json) {
    printJson(result);
  } else if (result !== undefined) {
    await format?.(result, terminal.found);
  }
  await terminal.finish();
  return result;
}

/** Doesn't print the result. */
export function performWith<Of extends Name>(
  terminal: Terminal,
  name: Of,
  options: Options<Of>,
): Promise<Result<Of>> {
  const { json: _, at, cert, dir, shard, twin, tenant, ...input }: Target & { json?: boolean } = options;
  const given = Object.entries({ at, cert, dir, shard, twin, tenant }).filter(
    ([, value]) => value !== undefined,
  );
  const target: Target = Object.fromEntries(given);
  const inFleet = tenant !== undefined && {
    open: async () => (await import("@quorate/fleet/tenant.ts")).findTenant(tenant, target),
  };
  return perform(name, { ...target, ...inFleet }, input as Input<Of>, terminal);
}

export function run<Of extends Name>(
  name: Of,
  options: Options<Of>,
  format?: Formatter<Result<Of>>,
): Promise<Result<Of>> {
  return runAndPrint(options, (terminal) => performWith(terminal, name, options), format);
}

/** The action of a command that only runs its operation. `fields`: those that its arguments fill, in their order. */
export function actionFor<Of extends Name>(
  name: Of,
  ...fields: (keyof Input<Of>)[]
): (...parsed: unknown[]) => Promise<void> {
  return async (...parsed) => {
    await run(name, withArguments(fields, parsed));
  };
}

/** Commander passes the arguments, then the options. */
export function withArguments<Given>(fields: readonly PropertyKey[], parsed: readonly unknown[]): Given {
  return {
    ...(parsed[fields.length] as Given),
    ...Object.fromEntries(fields.map((field, at) => [field, parsed[at]])),
  };
}
