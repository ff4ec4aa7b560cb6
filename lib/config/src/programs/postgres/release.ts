/** The PostgreSQL releases that our patch series are made for. */
import { commonErrors } from "@quorate/common";
import { defaultMajor, programsVariable, unnamedMajor } from "../../majors.ts";

export type PostgresRelease = {
  readonly major: number;
  readonly version: string;
  /** Of upstream's `postgresql-<version>.tar.bz2`; the distribution carries the same file. */
  readonly sha256: string;
};

/** The patch series is written for this one, and the others take it from there. */
export const newestRelease: PostgresRelease = {
  major: 18,
  version: "18.6",
  sha256: "555610c24d53e4316da5b7d3fc25c279d96856d5e0e23ee308c328c5fa881d9f",
};

/** One for each major version that Quorate runs on, oldest first. */
export const pinnedReleases: readonly PostgresRelease[] = [
  { major: 17, version: "17.12", sha256: "9cf136a703d8ee2f83465c43be4e9e8e7930c82b0bfba13be7e2537be769ac55" },
  newestRelease,
];

export const versionVariable = "QUORATE_POSTGRES_VERSION";

/** The major version of whatever is new and names none. Whoever has chosen a PostgreSQL by a variable gets that one. */
export function chosenMajor(): number {
  const wanted = process.env[versionVariable] ?? "";
  if (wanted === "" || wanted === "newest") {
    const isChosen = (major: number): boolean => Boolean(process.env[programsVariable(major)]);
    return isChosen(unnamedMajor) && !isChosen(defaultMajor) ? unnamedMajor : defaultMajor;
  }
  if (!/^\d+(\.\d+)?$/.test(wanted)) {
    const { major, version } = pinnedRelease(defaultMajor);
    throw commonErrors.error(
      "no_postgres_source",
      `${versionVariable}=${wanted} is no version. Write it like ${major} or ${version}, or write "newest".`,
    );
  }
  return Number.parseInt(wanted, 10);
}

export function pinnedRelease(major: number): PostgresRelease {
  const found = pinnedReleases.find((release) => release.major === major);
  if (found === undefined) {
    const majors = pinnedReleases.map((release) => release.major).join(" or ");
    throw commonErrors.error(
      "no_postgres_source",
      `Quorate has no patches for PostgreSQL ${major}. Choose ${majors}.`,
    );
  }
  return found;
}

export function tarballName(release: { readonly version: string }): string {
  return `postgresql-${release.version}.tar.bz2`;
}
