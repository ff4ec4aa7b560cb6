/** The versions of pgBackRest whose output Quorate reads: its reports and messages are matched by their words. */
import { run } from "./run.ts";

/** The first that knows PostgreSQL 18. */
export const oldestPgbackrest = "2.57.0";
/** With all of its patch releases. Before you raise it, run the tests of backups with the new one. */
export const newestPgbackrest = "2.60";
export const pgbackrestRange = `${oldestPgbackrest.replace(/\.0$/, "")} to ${newestPgbackrest}`;
/** Its value is a newer version that the operator takes on trust. */
const acceptVariable = "QUORATE_ACCEPT_PGBACKREST";

/** The version in `pgBackRest 2.60.0`; a development version counts as the release that it leads to. */
export function parsePgbackrestVersion(output: string): string | undefined {
  return /^pgBackRest (\d+\.\d+(?:\.\d+)?)/m.exec(output)?.[1];
}

/** Only as many parts count as `minimum` has. */
export function isVersionAtLeast(version: string, minimum: string): boolean {
  const parts = (text: string): number[] => text.split(".").map(Number);
  const [have, want] = [parts(version), parts(minimum)];
  for (let at = 0; at < want.length; at++) {
    const difference = (have[at] ?? 0) - (want[at] ?? 0);
    if (difference !== 0) {
      return difference > 0;
    }
  }
  return true;
}

/** Undefined: the program doesn't run, or is no pgBackRest. */
export async function pgbackrestVersion(command: string): Promise<string | undefined> {
  return run(command, ["version"], { timeoutMs: 20_000, cwd: "/" }).then(
    ({ stdout }) => parsePgbackrestVersion(stdout),
    () => undefined,
  );
}

/** Null: this version is fine. */
export function pgbackrestVersionProblem(
  version: string,
  accepted = process.env[acceptVariable],
): { readonly message: string; readonly todo: string } | null {
  const install = `install pgBackRest ${pgbackrestRange}`;
  if (!isVersionAtLeast(version, oldestPgbackrest)) {
    return { message: `pgBackRest ${version} is too old`, todo: install };
  }
  const release = (text: string): string => text.split(".").slice(0, 2).join(".");
  if (isVersionAtLeast(newestPgbackrest, release(version)) || release(accepted ?? "") === release(version)) {
    return null;
  }
  return {
    message: `pgBackRest ${version} is newer than those whose output this release of Quorate can read`,
    todo: `${install}, or upgrade Quorate; or set ${acceptVariable}=${release(version)} to use it all the same`,
  };
}
