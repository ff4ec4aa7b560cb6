/** Pure: which releases of PostgreSQL are known to lack security fixes. */

/** The newest security release of PostgreSQL. */
const fixes = {
  day: "12 November 2026",
  /** By its release notes and advisories. */
  risk: "They close about 50 CVEs, and some of those let anybody who can create objects in a database run code as the server's system user.",
  /** For each major, the first minor that has them. */
  firstMinors: new Map([
    [17, 12],
    [18, 7],
  ]),
  /** The newest pinned release that has them. */
  pinned: { major: 17, version: "17.12" },
};

/** `version`: as Postgres says it, such as "18.6" or "18.6 (Debian 18.6-1)". Undefined: nothing is known against it. */
export function securityWarning(version: string): string | undefined {
  const [name, major, minor = "0"] = /^(\d+)(?:\.(\d+)|[a-z]+\d*)/.exec(version) ?? [];
  const firstMinor = fixes.firstMinors.get(Number(major));
  if (firstMinor === undefined || Number(minor) >= firstMinor) {
    return undefined;
  }
  const { pinned } = fixes;
  const alternative =
    Number(major) === pinned.major
      ? ""
      : ` PostgreSQL ${pinned.version} has the fixes, and new clusters get it unless you choose another --major.`;
  return (
    `PostgreSQL ${name} lacks the security fixes of ${fixes.day}. ${fixes.risk} ` +
    `Move to ${major}.${firstMinor} or later as soon as you can get it (docs/install.md#a-new-minor).${alternative}`
  );
}

/** One for each such version. Null: of a node that doesn't say. */
export function securityWarnings(versions: readonly (string | null)[]): string[] {
  return [...new Set(versions.flatMap((version) => securityWarning(version ?? "") ?? []))];
}

/** For what people read every day. The page has the rest. */
export const securityNotes = (versions: readonly (string | null)[]): string[] =>
  securityWarnings(versions).map(
    (text) => `${text.slice(0, text.indexOf(". "))} (docs/install.md#a-new-minor).`,
  );
