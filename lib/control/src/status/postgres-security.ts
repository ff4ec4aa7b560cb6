/** Pure: which releases of PostgreSQL are known to lack security fixes. */

/** For each major: the last minor before the newest security release, and that release's day. */
const lastUnfixed: readonly { readonly major: number; readonly minor: number; readonly fixedOn: string }[] = [
  { major: 17, minor: 11, fixedOn: "12 November 2026" },
  { major: 18, minor: 6, fixedOn: "12 November 2026" },
];

/** `version`: as Postgres says it, such as "18.6" or "18.6 (Debian 18.6-1)". Undefined: nothing is known against it. */
export function securityWarning(version: string): string | undefined {
  const [name, major, minor = "0"] = /^(\d+)(?:\.(\d+)|[a-z]+\d*)/.exec(version) ?? [];
  const known = lastUnfixed.find((each) => each.major === Number(major) && Number(minor) <= each.minor);
  return (
    known &&
    `PostgreSQL ${name} lacks the security fixes of ${known.fixedOn}. ` +
      `Move to ${known.major}.${known.minor + 1} or later as soon as you can get it (docs/porting.md#a-new-minor).`
  );
}

/** One for each such version. Null: of a node that doesn't say. */
export function securityWarnings(versions: readonly (string | null)[]): string[] {
  return [...new Set(versions.flatMap((version) => securityWarning(version ?? "") ?? []))];
}
