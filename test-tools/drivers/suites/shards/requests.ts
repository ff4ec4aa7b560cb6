/** In what a test's requests were answered differently on shards. An assertion rarely shows that. Pure. */

export type Request = {
  readonly sql: string;
  readonly rows: readonly string[];
  readonly tags: readonly string[];
  /** The SQLSTATE and the message. */
  readonly error?: string;
};

/** The most serious comes first. SQL leaves LIMITED and UNSORTED to the server, because the statement has no ORDER BY.
 * NESTED is the same for the elements of an aggregate. EXTENSION is about our own schema, which many requests may show. */
const kinds = ["ERROR", "ANSWER", "SORTED", "LIMITED", "UNSORTED", "NESTED", "EXTENSION"] as const;

type Finding = { readonly kind: (typeof kinds)[number]; readonly text: string };

/** Times, random ids and the ids of objects differ between any two runs. */
const masked = (text: string): string =>
  text.replaceAll(
    /\d{4}-\d\d-\d\d[ T][\d:.]+|[\da-f]{8}(-?[\da-f]{4}){3}-?[\da-f]{12}|(?<![\d.])\d{5,}/g,
    "…",
  );

const shown = ({ rows, tags, error }: Request): string =>
  (error ?? [...tags, ...rows].join(" ")).slice(0, 300);

/** Without what is in brackets, such as subqueries. */
function outermost(sql: string): string {
  const rest = sql.replaceAll(/\([^()]*\)/g, " ");
  return rest === sql ? sql : outermost(rest);
}

/** The rows as if their JSON arrays had no order. */
const withoutOrder = (rows: readonly string[]): string =>
  rows
    .map((row) =>
      row
        .split(/[\s,[\]]+/)
        .sort()
        .join(),
    )
    .sort()
    .join();

function kindOf(direct: Request | undefined, through: Request): Finding["kind"] | undefined {
  const { sql, error, tags } = through;
  if (error !== undefined) {
    return masked(error) === masked(direct?.error ?? "") ? undefined : "ERROR";
  }
  if (direct === undefined) {
    return undefined;
  }
  if (direct.error !== undefined || direct.tags.join() !== tags.join()) {
    return "ANSWER";
  }
  const [wanted, found] = [direct.rows.map(masked), through.rows.map(masked)];
  if (wanted.join() === found.join()) {
    return undefined;
  }
  if (wanted.toSorted().join() === found.toSorted().join()) {
    // The rows of INSERT … RETURNING come in the order of VALUES, and libraries rely on that.
    return /\border by\b|^\s*insert\b.*\bvalues\b/is.test(outermost(sql)) ? "SORTED" : "UNSORTED";
  }
  if (/\border by\b/i.test(sql)) {
    return "ANSWER";
  }
  if (/_agg\(/i.test(sql) && withoutOrder(wanted) === withoutOrder(found)) {
    return "NESTED";
  }
  return /\b(limit|offset|fetch first)\b/i.test(sql) ? "LIMITED" : "ANSWER";
}

function findingOf(direct: Request | undefined, through: Request): Finding | undefined {
  const kind = kindOf(direct, through);
  if (kind === undefined) {
    return undefined;
  }
  const sql = through.sql.replaceAll(/\s+/g, " ").trim().slice(0, 600);
  const text =
    direct === undefined || kind === "ERROR"
      ? `${through.error}\n  in ${sql}`
      : `${sql}\n  one server: ${shown(direct)}\n  shards:     ${shown(through)}`;
  const isOurs = sql.includes('"quorate"') || through.rows.some((row) => row.includes("'quorate'"));
  return { kind: isOurs ? "EXTENSION" : kind, text };
}

/**
 * Describes the first of the most serious differences, beginning with its kind. Each request is compared with the one that
 * had the same text on one server, because a test may use several connections at once.
 */
export function differenceOf(direct: readonly Request[], through: readonly Request[]): string {
  const byText = Map.groupBy(direct, ({ sql }) => masked(sql));
  const [first] = through
    .flatMap((each) => findingOf(byText.get(masked(each.sql))?.shift(), each) ?? [])
    .sort((one, other) => kinds.indexOf(one.kind) - kinds.indexOf(other.kind));
  return first === undefined ? "SAME answers" : `${first.kind} ${first.text}`;
}
