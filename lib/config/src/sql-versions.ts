/** The versions of Quorate's own extensions (sql/README.md). Pure. */

/** One comes after those that it requires. */
export const ownExtensions: readonly string[] = [
  "quorate",
  "quorate_sharding",
  "quorate_workflows",
  "quorate_materialized",
];

/** By extension. */
export type Versions = Readonly<Record<string, string>>;

/** Below 0: `a` is older. What is no version at all counts as newer, so that nobody touches it. */
export function compareSqlVersions(a: string, b: string): number {
  const numbersOf = (version: string): number[] =>
    /^\d+\.\d+$/.test(version) ? version.split(".").map(Number) : [Number.MAX_SAFE_INTEGER, 0];
  const [[majorA = 0, minorA = 0], [majorB = 0, minorB = 0]] = [numbersOf(a), numbersOf(b)];
  return majorA - majorB || minorA - minorB;
}

/** The previous release works with a newer version, unless its first number has risen. */
export const isTooNew = (stored: string, library: string): boolean =>
  Number.parseInt(stored, 10) > Number.parseInt(library, 10);

/** The same, as a condition on a row of pg_extension. */
export const isTooNewSql = `(substring(extversion from '^[0-9]+')::numeric >
  substring(current_setting('quorate.sql_version', true) from '^[0-9]+')::numeric) is true`;
