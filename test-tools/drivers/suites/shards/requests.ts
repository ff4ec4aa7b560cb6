/** In what a test's requests were answered differently on shards. An assertion rarely shows that. Pure. */

export type Request = {
  readonly sql: string;
  readonly rows: readonly string[];
  readonly tags: readonly string[];
  /** The SQLSTATE and the message. */
  readonly error?: string;
};

/** The most serious comes first. SQL leaves the last two to the server, because the statement has no ORDER BY. */
const kinds = ["ERROR", "ANSWER", "SORTED", "LIMITED", "UNSORTED"] as const;

type Finding = { readonly kind: (typeof kinds)[number]; readonly text: string };

/** Times, random ids and the ids of objects differ between any two runs. */
const masked = (text: string): string =>
  text.replaceAll(
    /\d{4}-\d\d-\d\d[ T][\d:.]+|[\da-f]{8}(-?[\da-f]{4}){3}-?[\da-f]{12}|(?<![\d.])\d{5,}/g,
    "…",
  );

const shown = ({ rows, tags, error }: Request): string =>
  (error ?? [...tags, ...rows].join(" ")).slice(0, 300);

function findingOf(direct: Request | undefined, through: Request): Finding | undefined {
  const sql = through.sql.replaceAll(/\s+/g, " ").trim();
  if (through.error !== undefined) {
    const isSame = masked(through.error) === masked(direct?.error ?? "");
    return isSame ? undefined : { kind: "ERROR", text: `${through.error}\n  in ${sql.slice(0, 600)}` };
  }
  if (direct === undefined) {
    return undefined;
  }
  const [wanted, found] = [direct.rows.map(masked), through.rows.map(masked)];
  const endsAlike = direct.error === undefined && direct.tags.join() === through.tags.join();
  if (endsAlike && wanted.join() === found.join()) {
    return undefined;
  }
  const text = `${sql.slice(0, 600)}\n  one server: ${shown(direct)}\n  shards:     ${shown(through)}`;
  const isSorted = /\border by\b/i.test(sql);
  if (endsAlike && wanted.toSorted().join() === found.toSorted().join()) {
    // The rows of INSERT … RETURNING come in the order of VALUES, and libraries rely on that.
    return { kind: isSorted || /^insert\b.*\bvalues\b/i.test(sql) ? "SORTED" : "UNSORTED", text };
  }
  const isLimited = endsAlike && !isSorted && /\b(limit|offset|fetch first)\b/i.test(sql);
  return { kind: isLimited ? "LIMITED" : "ANSWER", text };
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
