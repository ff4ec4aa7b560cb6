/** Reads how many tests passed and failed from what test runners print. */

export type Totals = { readonly passed: number; readonly failed: number };

export const nothing: Totals = { passed: 0, failed: 0 };

export function add(a: Totals, b: Totals): Totals {
  return { passed: a.passed + b.passed, failed: a.failed + b.failed };
}

/** node-tap's last words: `# { total: 296, pass: 295, fail: 1 }`. */
export function nodeTapTotals(output: string): Totals | undefined {
  const matches = [...output.matchAll(/^# \{ total: (\d+)([^}]*)\}/gm)];
  const last = matches.at(-1);
  if (last === undefined) {
    return undefined;
  }
  const count = (name: string) => Number(new RegExp(`\\b${name}: (\\d+)`).exec(last[2] ?? "")?.[1] ?? 0);
  // A test that is still to be written has not passed. A test that can't run on this machine counts neither as passed
  // nor as failed.
  return { passed: count("pass"), failed: count("fail") + count("todo") };
}

/** One reason for each test that node-tap has skipped. */
export const skipReasons = (output: string): string[] =>
  [...output.matchAll(/^\s*ok \d+ .*? # SKIP ?(.*)$/gm)].map(([, reason]) => reason || "no reason given");

/**
 * What a failed check says about its failure: its failing assertions, each with its place. A test that fails only because
 * a subtest did is left out. Without any assertion, these are its last lines.
 */
export function failureLines(output: string): string[] {
  const lines = output.split("\n");
  const found: string[] = [];
  let lastDepth = -1;
  for (const [index, line] of lines.entries()) {
    const [, indent, what] = /^( *)not ok \d+\s*(?:[-+] )?(.*?)(?: # time=.*)?$/.exec(line) ?? [];
    if (indent !== undefined) {
      if (indent.length >= lastDepth) {
        const rest = lines.slice(index + 1);
        const end = rest.findIndex((each) => /^ *(\.\.\.$|(not )?ok \d)/.test(each));
        const details = rest.slice(0, Math.max(0, end)).join("\n");
        const place = /fileName: (\S+)\s+lineNumber: (\d+)/.exec(details);
        found.push(place ? `${what} (${place[1]}:${place[2]})` : `${what}`);
      }
      lastDepth = indent.length;
    } else if (/^ *# Subtest/.test(line)) {
      lastDepth = -1;
    }
  }
  const more = found.length > 3 ? [`and ${found.length - 3} more`] : [];
  const last = lines.filter((line) => line.trim() !== "").slice(-6);
  return (found.length > 0 ? [...found.slice(0, 3), ...more] : last).map((line) => line.slice(0, 300));
}

/** pg_regress and pg_isolation_regress: `ok 1 - boolean 120 ms`, `# parallel group`, `not ok 3     + numeric 80 ms`. */
export function pgRegressTotals(output: string): Totals {
  const passed = [...output.matchAll(/^ok \d+\s/gm)].length;
  const failed = [...output.matchAll(/^not ok \d+\s/gm)].length;
  return { passed, failed };
}

/** Plain C test runners end with `N passed, M failed`. */
export function plainTotals(output: string): Totals | undefined {
  const last = [...output.matchAll(/^(\d+) passed, (\d+) failed$/gm)].at(-1);
  return last === undefined ? undefined : { passed: Number(last[1]), failed: Number(last[2]) };
}

/** Test files that `prove` ran: `t/001_stream_rep.pl .. ok`, `t/002.pl .. Dubious, …`. */
export function proveTotals(output: string): Totals {
  const passed = [...output.matchAll(/^(?:# )?t\/\S+\.pl \.+ ok$/gm)].length;
  const failed = [...output.matchAll(/^(?:# )?t\/\S+\.pl \.+ (?!ok$|skipped)/gm)].length;
  return { passed, failed };
}

export type Outcome = { readonly code: number; readonly output: string };

/** What the runner counted; if it ended badly or counted nothing, that is a failure whatever it says. */
export function judged(outcome: Outcome, totals: Totals | undefined): Totals {
  if (totals === undefined) {
    return { passed: 0, failed: 1 };
  }
  const brokeOff = outcome.code !== 0 && totals.failed === 0;
  return { passed: totals.passed, failed: totals.failed + (brokeOff || totals.passed === 0 ? 1 : 0) };
}
