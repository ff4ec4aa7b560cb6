/** Decides whether the sharded copy has answered a replayed statement as one server does, and says how it differs. */
import { type Answer, areSame, isRefusalCode, tolerateFailure } from "./answers.ts";
import { type Cells, type CopyName, type Leeway, RowComparison, type RowOutcome } from "./rows.ts";
import { controlsTransaction, orderingOf, type Step } from "./steps.ts";

/** `plain` and `sharded` show a few lines of each side. */
export type Verdict =
  | { readonly kind: "same" }
  | {
      /** `expected`: only values differ that may. `failed`: in the same way on all copies. */
      readonly kind: "expected" | "failed" | "refused" | "different";
      readonly reason: string;
      readonly plain: readonly string[];
      readonly sharded: readonly string[];
    };

type Answers = Readonly<Record<CopyName, Answer>>;
type Rows = Readonly<Record<CopyName, readonly Cells[]>>;

const same: Verdict = { kind: "same" };
const maxShownRows = 3;
const maxShownCharacters = 300;

/** Besides the refusals' own codes, shards give these for their limits and conflicts (docs/shard-sql.md). */
const isTurnedDown = ({ error }: Answer): boolean =>
  isRefusalCode(error?.code) || /^(2D000|40001|40P01|42P16|5400[01])$/.test(error?.code ?? "");

/**
 * How the unsharded copies run a statement after the sharded one. They must not keep what that has turned down, but they
 * still try it in a transaction block, because one server may give the same error. `sharded`: undefined while it waits.
 */
export function wayAfter({ sql }: Step, sharded: Answer | undefined): "run" | "undo" | "skip" {
  // Inside a block, a procedure that commits would get 2D000 from one server too.
  if (sharded === undefined || !isTurnedDown(sharded) || sharded.error?.code === "2D000") {
    return "run";
  }
  if (!controlsTransaction(sql)) {
    return "undo";
  }
  return isRefusalCode(sharded.error?.code) ? "skip" : "run";
}

const shortened = (text: string): string =>
  text.length > maxShownCharacters ? `${text.slice(0, maxShownCharacters)} …` : text;

const shownRow = (cells: Cells): string => shortened(`(${cells.map((cell) => cell ?? "NULL").join(", ")})`);

/** The rows of an answer have one character for each byte, so that no encoding hides a difference. */
const asUtf8 = (bytes: string): string =>
  new TextDecoder().decode(Uint8Array.from(bytes, (character) => character.charCodeAt(0)));

/** `text`: of a DataRow, or of a line of COPY TO. */
function cellsOf(text: string): Cells {
  if (text.startsWith("d")) {
    return text.slice(2, -1).split("\t");
  }
  const cells: (string | null)[] = [];
  for (let at = 4; at < text.length;) {
    const length = [0, 1, 2, 3].reduce((sum, offset) => (sum << 8) | text.charCodeAt(at + offset), 0);
    cells.push(length < 0 ? null : text.slice(at + 4, at + 4 + length));
    at += 4 + Math.max(0, length);
  }
  return cells;
}

const isRow = (text: string): boolean => /^[Dd] /.test(text);
export const tagOf = (result: readonly string[]): string =>
  result.find((text) => text.startsWith("C "))?.slice(2, -1) ?? "";
const descriptionOf = (result: readonly string[]): string =>
  result.find((text) => text.startsWith("T ")) ?? "";

const summaryOf = ({ results, error, status }: Answer): string =>
  error === undefined
    ? status === "closed"
      ? "the connection was closed"
      : results.map(tagOf).join(", ")
    : shortened(`ERROR ${error.code}: ${error.message}`);

const each = <From, To>(
  of: Readonly<Record<CopyName, From>>,
  map: (one: From) => To,
): Record<CopyName, To> => ({
  plain: map(of.plain),
  control: map(of.control),
  sharded: map(of.sharded),
});

/** `reason`: for the case that they differ. */
export function verdictOfRows({ isSame, masked, counts, only }: RowOutcome, reason: string): Verdict {
  if (isSame) {
    return masked.length === 0
      ? same
      : { kind: "expected", reason: masked.join("; "), plain: [], sharded: [] };
  }
  const lines = (copy: "plain" | "sharded"): string[] => [
    ...(counts.plain === counts.sharded ? [] : [`${counts[copy]} ${counts[copy] === 1 ? "row" : "rows"}`]),
    ...only[copy].map(shownRow),
  ];
  return { kind: "different", reason, plain: lines("plain"), sharded: lines("sharded") };
}

function compare(names: readonly string[], rows: Rows, leeway: Leeway): [RowOutcome, RowComparison] {
  const comparison = new RowComparison(names, leeway);
  for (;;) {
    for (const copy of comparison.wanted) {
      for (const cells of rows[copy]) {
        comparison.add(copy, cells);
      }
    }
    const outcome = comparison.endPass();
    if (outcome !== undefined) {
      return [outcome, comparison];
    }
  }
}

/** Errors and notices may quote times and random values too. */
const judgeTexts = (name: string, texts: Record<CopyName, string[]>, leeway: Leeway): Verdict =>
  verdictOfRows(
    compare(
      [`the ${name}`],
      each(texts, (all) => all.map((text) => [text])),
      leeway,
    )[0],
    `other ${name}`,
  );

/**
 * Masked times look alike, but they don't tie. Wherever the time changes from one row to the next on both copies, the
 * same rows must have come before. Columns after one that has ids or random values decide nothing.
 */
function followsTimes(rows: Rows, masked: Rows, keys: readonly number[]): boolean {
  const isRandom = (key: number): boolean =>
    masked.plain.some(
      (cells, at) => cells[key] !== rows.plain[at]?.[key] && cells[key]?.includes("<time>") !== true,
    );
  const end = keys.findIndex(isRandom);
  const deciding = end < 0 ? keys : keys.slice(0, end);
  const changesAt = (copy: CopyName, at: number): boolean =>
    deciding.some((key) => rows[copy][at]?.[key] !== rows[copy][at + 1]?.[key]);
  const surplus = new Map<string, number>();
  const count = (cells: Cells | undefined, change: number): void => {
    const text = JSON.stringify(cells);
    const sum = (surplus.get(text) ?? 0) + change;
    void (sum === 0 ? surplus.delete(text) : surplus.set(text, sum));
  };
  return masked.plain.every((cells, at) => {
    count(cells, 1);
    count(masked.sharded[at], -1);
    return surplus.size === 0 || !changesAt("plain", at) || !changesAt("sharded", at);
  });
}

/** The rows are the same ones. `keys`: the positions of the columns of ORDER BY, or -1 for what the answer lacks. */
function judgeOrder(rows: Rows, comparison: RowComparison, keys: readonly number[]): Verdict {
  const masked = each(rows, (all) => all.map((cells) => comparison.withoutIds(comparison.masked(cells))));
  const firstDifference = (copy: CopyName, columns?: readonly number[]): number => {
    const textOf = (cells: Cells = []): string => JSON.stringify(columns?.map((at) => cells[at]) ?? cells);
    return masked.plain.findIndex((cells, at) => textOf(cells) !== textOf(masked[copy][at]));
  };
  const expected = (reason: string): Verdict => ({ kind: "expected", reason, plain: [], sharded: [] });
  const at = firstDifference("sharded");
  if (at < 0) {
    return same;
  }
  if (keys.length === 0) {
    return expected("the order of rows without ORDER BY");
  }
  if (firstDifference("control") >= 0) {
    return expected("an order that changes with each run");
  }
  if (!keys.includes(-1) && firstDifference("sharded", keys) < 0 && followsTimes(rows, masked, keys)) {
    return expected("the order of rows that tie in ORDER BY");
  }
  const shown = (copy: CopyName): string[] => rows[copy].slice(at, at + maxShownRows).map(shownRow);
  const reason = `another order of rows${keys.includes(-1) ? ", unless they tie in ORDER BY" : ""}`;
  return { kind: "different", reason, plain: shown("plain"), sharded: shown("sharded") };
}

function judgeResult(sql: string, position: number, answers: Answers, leeway: Leeway): Verdict[] {
  const results = each(answers, (answer) => answer.results[position] ?? []);
  const descriptions = each(results, descriptionOf);
  if (descriptions.plain !== descriptions.sharded) {
    const [plain, sharded] = [[descriptions.plain.slice(2)], [descriptions.sharded.slice(2)]];
    return [{ kind: "different", reason: "other columns (name:type:size)", plain, sharded }];
  }
  const rows = each(results, (result) => result.filter(isRow).map(cellsOf));
  const described = [...descriptions.plain.slice(2).matchAll(/(.*?):\d+:[0-9a-f]{16},?/gs)];
  const names =
    described.length > 0
      ? described.map(([, name = ""]) => name)
      : (rows.plain[0] ?? []).map((_, at) => `column ${at + 1}`);
  const { orderBy, isLimited } = orderingOf(sql, position);
  const [outcome, comparison] = compare(names, rows, leeway);
  const reason = isLimited && orderBy.length === 0 ? "other rows, with LIMIT but no ORDER BY" : "other rows";
  const keys = orderBy.map((item = "") => (/^\d+$/.test(item) ? Number(item) - 1 : names.indexOf(item)));
  const isComparable = outcome.isSame && outcome.counts.plain === outcome.counts.control;
  const tags = each(results, tagOf);
  const ofTags: Verdict = {
    kind: tags.plain === tags.control ? "different" : "expected",
    reason: tags.plain === tags.control ? "another count of rows" : "a count that changes with each run",
    plain: [tags.plain],
    sharded: [tags.sharded],
  };
  const ofRows = [
    verdictOfRows(outcome, reason),
    isComparable ? judgeOrder(rows, comparison, keys) : same,
  ].map((verdict) =>
    verdict.kind === "same"
      ? verdict
      : { ...verdict, plain: verdict.plain.map(asUtf8), sharded: verdict.sharded.map(asUtf8) },
  );
  return [...ofRows, tags.plain === tags.sharded ? same : ofTags];
}

/** The first difference, or else everything that was expected. */
function worstOf(verdicts: readonly Verdict[]): Verdict {
  const reasons = new Set(verdicts.flatMap((verdict) => (verdict.kind === "same" ? [] : verdict.reason)));
  return (
    verdicts.find(({ kind }) => kind === "different") ??
    (reasons.size === 0
      ? same
      : { kind: "expected", reason: [...reasons].join("; "), plain: [], sharded: [] })
  );
}

function judgeOutcome({ sql, parameters }: Step, answers: Answers, leeway: Leeway): Verdict {
  const { plain, control, sharded } = answers;
  const sides = { plain: [summaryOf(plain)], sharded: [summaryOf(sharded)] };
  const codes = each(answers, ({ error }) => error?.code);
  const errors = each(answers, ({ error }) => [`${error?.code} ${error?.message}`]);
  const [allowed] =
    tolerateFailure(sharded, plain, {
      executions: parameters === undefined ? undefined : 1,
      writesSeveralRows: /^\s*(COPY|INSERT\b.*(\)\s*,\s*\(|\bSELECT\b))/is.test(sql),
    }) ?? [];
  const isAlike = codes.plain === codes.sharded && judgeTexts("errors", errors, leeway).kind !== "different";
  if (codes.plain !== undefined && isAlike) {
    return { kind: "failed", reason: `ERROR ${codes.plain}`, ...sides };
  }
  if (allowed !== undefined && allowed.error === sharded.error) {
    return { kind: "expected", reason: "which of several faulty rows is reported", ...sides };
  }
  const isRefusedAlone = isRefusalCode(codes.sharded) && codes.sharded !== codes.control;
  if (!isRefusedAlone && (codes.plain !== codes.control || plain.status !== control.status)) {
    return { kind: "expected", reason: "an error that doesn't come in each run", ...sides };
  }
  if (isTurnedDown(sharded)) {
    return { kind: "refused", reason: `ERROR ${codes.sharded}`, ...sides };
  }
  const reason =
    codes.sharded === undefined
      ? codes.plain === undefined
        ? "another outcome"
        : "an error only without shards"
      : codes.plain === undefined
        ? "an error only on shards"
        : "another error";
  return { kind: "different", reason, ...sides };
}

/** The answers must have their rows in the order in which they came. */
export function judgeAnswers(step: Step, answers: Answers, leeway: Leeway): Verdict {
  const { plain, sharded } = answers;
  if (
    (plain.error ?? sharded.error) !== undefined ||
    plain.status !== sharded.status ||
    plain.results.length !== sharded.results.length
  ) {
    return judgeOutcome(step, answers, leeway);
  }
  if (areSame(plain, sharded)) {
    return same;
  }
  const notices = each(answers, (answer) => answer.notices.map((text, at) => `${at + 1}. ${text}`));
  return worstOf([
    ...plain.results.flatMap((_, position) => judgeResult(step.sql, position, answers, leeway)),
    judgeTexts("notices", notices, leeway),
  ]);
}
