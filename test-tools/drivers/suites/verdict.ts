/** What a suite said on a direct connection and through the gateway, compared. Pure. */
import { differenceOf, type Request } from "./shards/requests.ts";

export type Outcome = "ok" | "failed" | "skipped";

export type TestResult = {
  readonly outcome: Outcome;
  /** What it said when it failed: for pg_regress the lines that differ. */
  readonly detail?: string;
  /** What it has sent, if that was recorded. */
  readonly requests?: readonly Request[];
};

export type Results = ReadonlyMap<string, TestResult>;

/** A difference that docs/gateway-differences.md explains. */
export type Known = {
  readonly test: string | RegExp;
  readonly reason: string;
  /** If given, the test may differ in nothing but such lines. */
  readonly lines?: RegExp;
  /** If given, the test must have said this. */
  readonly said?: RegExp;
};

export type Difference = {
  readonly test: string;
  readonly direct: Outcome | "missing";
  readonly through: Outcome | "missing";
  readonly detail: string;
  /** Why it is so, if that is known. */
  readonly reason: string | undefined;
};

export type Verdict = {
  readonly suite: string;
  readonly direct: Readonly<Record<Outcome, number>>;
  readonly through: Readonly<Record<Outcome, number>>;
  readonly differences: readonly Difference[];
  /** Failed directly: what they say of the gateway is nothing. */
  readonly failedDirectly: readonly string[];
};

/** The lines of a diff that were added or removed. */
export function changedLines(diff: string): string[] {
  return diff.split("\n").filter((line) => /^[-+](?!--|\+\+)/.test(line) && line.slice(1).trim() !== "");
}

function explains(known: Known, test: string, detail: string): boolean {
  if (typeof known.test === "string" ? known.test !== test : !known.test.test(test)) {
    return false;
  }
  const { lines, said } = known;
  if (said?.test(detail) === false) {
    return false;
  }
  return lines === undefined || changedLines(detail).every((line) => lines.test(line.slice(1)));
}

function count(results: Results): Record<Outcome, number> {
  const counts: Record<Outcome, number> = { ok: 0, failed: 0, skipped: 0 };
  for (const { outcome } of results.values()) {
    counts[outcome]++;
  }
  return counts;
}

/** By chance, on a busy machine: that it passes through the gateway is no fault of the gateway's. */
function failsDirectly(direct: TestResult | undefined, through: TestResult | undefined): string | undefined {
  return direct?.outcome === "failed" && through?.outcome === "ok"
    ? "it fails without the gateway"
    : undefined;
}

export function compare(suite: string, direct: Results, through: Results, known: readonly Known[]): Verdict {
  const differences: Difference[] = [];
  for (const test of new Set([...direct.keys(), ...through.keys()])) {
    const [one, other] = [direct.get(test), through.get(test)];
    if (one?.outcome === other?.outcome) {
      continue;
    }
    const said = other?.detail ?? one?.detail ?? "";
    const detail = other?.requests ? `${differenceOf(one?.requests ?? [], other.requests)}\n${said}` : said;
    differences.push({
      test,
      direct: one?.outcome ?? "missing",
      through: other?.outcome ?? "missing",
      detail,
      reason: known.find((each) => explains(each, test, detail))?.reason ?? failsDirectly(one, other),
    });
  }
  const failedDirectly = [...direct]
    .filter(([, { outcome }]) => outcome === "failed")
    .map(([test, { detail }]) => `${test}: ${detail?.split("\n").slice(-3).join(" | ") ?? ""}`);
  return { suite, direct: count(direct), through: count(through), differences, failedDirectly };
}

/** A test that ends as it does directly when it is repeated: most have a time limit that a busy machine misses. */
export function afterRepetition(verdict: Verdict, again: Results, count: number): Verdict {
  const reason = `by chance: when repeated, it ended as directly (repetition ${count})`;
  const differences = verdict.differences.map((each) =>
    each.reason === undefined && again.get(each.test)?.outcome === each.direct ? { ...each, reason } : each,
  );
  return { ...verdict, differences };
}

/** What only shards say. PostgreSQL itself uses these codes, too, so the words count. */
const refusals: readonly (readonly [RegExp, string?])[] = [
  [/^0A000: this statement needs rows of .* from several shards/, "rows of several shards in one statement"],
  [/^0A000: .* is on another shard than the rest/, "tables of several shards in one statement"],
  [/^0A000: the key for .* is not known/, "a key that is not known before the statement runs"],
  [/^0A000: each shard of .* could compute another value/, "a value that each shard would compute by itself"],
  [/^0A000: can't make .* from a temporary table/, "a table from a temporary one"],
  [/^0A000: (.*) is not supported (?:in a sharded database|for a sequence that other shards)/],
  [/^0A000: .*cannot draw from sequence/, "a sequence in the transaction that has made it"],
  [/^42P16: foreign key .* could refer to a row on another shard/, "a foreign key without the key"],
  [/^42P16: .* must contain its key/, "an exclusion constraint without the key"],
  [/^42P16: the sharded table .* would have no valid key/, "a column that can't be a key"],
];

/** For the tests that pass directly, and end with a refusal on shards. */
export function withRefusals(verdict: Verdict): Verdict {
  const differences = verdict.differences.map((each) => {
    const cause = /^SQLSTATE (.*)$/m.exec(each.detail)?.[1] ?? "";
    const [pattern, kind] = refusals.find(([own]) => own.test(cause)) ?? [];
    const isRefused = pattern !== undefined && each.reason === undefined && each.through === "failed";
    return isRefused ? { ...each, reason: `refused: ${kind ?? pattern.exec(cause)?.[1]}` } : each;
  });
  return { ...verdict, differences };
}

export const unexplained = (verdict: Verdict): readonly Difference[] =>
  verdict.differences.filter(({ reason }) => reason === undefined);

/** A suite that ran nothing has judged nothing. */
export const passed = (verdict: Verdict): boolean =>
  unexplained(verdict).length === 0 && verdict.through.ok > 0 && verdict.direct.ok > 0;

/** Of pg_regress, pg_isolation_regress: `ok 3   + name   12 ms`. */
export function pgRegressResults(output: string, diffs: string): Results {
  const details = new Map<string, string>();
  for (const part of diffs.split(/^(?=diff )/m)) {
    const name = /^diff .*\/(\S+)\.out\s*$/m.exec(part)?.[1];
    if (name !== undefined) {
      details.set(name, part);
    }
  }
  const results = new Map<string, TestResult>();
  for (const [, not, name = ""] of output.matchAll(/^(not )?ok \d+\s+[-+]\s+(\S+)/gm)) {
    const detail = details.get(name) ?? "";
    results.set(name, not === undefined ? { outcome: "ok" } : { outcome: "failed", detail });
  }
  return results;
}

/**
 * Of runners of our own: a line `[name, outcome, detail]` for each test; the end of what it said is kept. Any other line is
 * a request of the next test (shards/recorder.ts).
 */
export function resultLines(lines: readonly string[]): Results {
  const results = new Map<string, TestResult>();
  const sent: Request[] = [];
  for (const line of lines) {
    if (line.startsWith("{")) {
      sent.push(JSON.parse(line) as Request);
      continue;
    }
    const [name, outcome, detail] = JSON.parse(line) as [string, Outcome, string];
    const said = detail.split("\n").filter((each) => !/^\s+at |^\s*$/.test(each)); // without JavaScript's call stacks
    const requests = [...(results.get(name)?.requests ?? []), ...sent.splice(0)];
    results.set(name, {
      outcome,
      detail: said.slice(-8).join("\n"),
      ...(requests.length > 0 && { requests }),
    });
  }
  return results;
}

/** Names for tests that may have the same title: the second one is "title (2)". */
export function numberer(): (title: string) => string {
  const seen = new Map<string, number>();
  return (title) => {
    const count = (seen.get(title) ?? 0) + 1;
    seen.set(title, count);
    return count === 1 ? title : `${title} (${count})`;
  };
}

/** Of `go test -json`: each test, and each package that failed without a test that did. */
export function goResults(output: string): Results {
  const results = new Map<string, TestResult>();
  const said = new Map<string, string>();
  const blamed = new Set<string>();
  const outcomes: Readonly<Record<string, Outcome>> = { pass: "ok", fail: "failed", skip: "skipped" };
  for (const line of output.split("\n").filter((each) => each.startsWith("{"))) {
    const event = JSON.parse(line) as { Action: string; Package?: string; Test?: string; Output?: string };
    const { Package: folder = "", Test: test } = event;
    // Names of temporary files are never the same.
    const name = `${folder} ${(test ?? "(all)").replaceAll(/\d{6,}/g, "N")}`;
    const outcome = outcomes[event.Action];
    if (event.Action === "output") {
      said.set(name, ((said.get(name) ?? "") + (event.Output ?? "")).slice(-2_000));
    } else if (
      outcome !== undefined &&
      (test !== undefined || (outcome === "failed" && !blamed.has(folder)))
    ) {
      results.set(name, { outcome, detail: said.get(name) ?? "" });
      if (outcome === "failed") {
        blamed.add(folder);
      }
    }
  }
  return results;
}

const entities: Readonly<Record<string, string>> = { lt: "<", gt: ">", quot: '"', apos: "'", amp: "&" };

const fromXml = (text: string): string =>
  text.replaceAll(/&(#\d+|\w+);/g, (_, name: string) =>
    name.startsWith("#") ? String.fromCodePoint(Number(name.slice(1))) : (entities[name] ?? name),
  );

/** Of Maven's surefire: one file for each class. */
export function surefireResults(files: readonly string[]): Results {
  const results = new Map<string, TestResult>();
  const nameOf = numberer();
  const tests = /<testcase ([^>]*?)(?:\/>|>(.*?)<\/testcase>)/gs;
  for (const [, attributes = "", content = ""] of files.flatMap((file) => [...file.matchAll(tests)])) {
    const attribute = (name: string) =>
      fromXml(new RegExp(`(?:^| )${name}="([^"]*)"`).exec(attributes)?.[1] ?? "");
    const name = nameOf(`${attribute("classname").replace(/^.*\./, "")}.${attribute("name")}`);
    const failure = /<(?:failure|error)\b[^>]*>(.*?)<\//s.exec(content);
    const outcome = failure !== null ? "failed" : content.includes("<skipped") ? "skipped" : "ok";
    const detail = fromXml(failure?.[1] ?? "").slice(0, 1_000);
    results.set(name, { outcome, detail });
  }
  return results;
}
