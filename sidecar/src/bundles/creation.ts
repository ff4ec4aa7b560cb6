/**
 * The second part of a new bundle's trial: PostgreSQL reads its control files, and creates its extensions in an empty
 * database. The result doesn't depend on the machine, so one node does it, and only before the cluster lists the bundle.
 */
import pg from "pg";
import { type Ask, Scratch, type Trial } from "./scratch.ts";

export type Created = {
  /** Why the bundle is refused. It begins with the bundle's name. */
  readonly problem?: string;
  readonly warnings: readonly string[];
};

type Failure = { readonly what: string; readonly error: unknown };

const maxReasonLength = 600;

/** A missing extension, role, schema, table, database or function, or a condition that the script checks by itself. */
const ofDatabase = ["0A000", "42704", "3F000", "42P01", "3D000", "42883", "55000", "P0001"];

/** The real database may have what the empty one lacks. A function that the library lacks has one of those codes, too. */
const mayWorkElsewhere = ({ error }: Failure): boolean =>
  error instanceof pg.DatabaseError &&
  ofDatabase.includes(error.code ?? "") &&
  error.routine !== "load_external_function";

async function failuresOf({ bundle }: Trial, ask: Ask): Promise<Failure[]> {
  const failures: Failure[] = [];
  const attempt = (what: string, sql: string) =>
    ask(sql).catch((error: unknown) => failures.push({ what, error }));
  // One file that can't be read breaks this view for all extensions.
  await attempt("reading its control files", "select from pg_available_extension_versions");
  for (const { name } of failures.length > 0
    ? []
    : bundle.extensions.filter(({ version }) => version !== null)) {
    // The session ends without a commit, so that each extension finds an empty database.
    await attempt(`CREATE EXTENSION ${name}`, `begin; create extension ${pg.escapeIdentifier(name)} cascade`);
  }
  return failures;
}

export async function tryCreating(trial: Trial): Promise<Created> {
  const { name, version, preload, modules, extensions } = trial.bundle;
  if (extensions.length === 0) {
    return { warnings: [] };
  }
  await using scratch = await Scratch.make(trial);
  const withPreloads = (preloads: readonly string[]): Promise<Failure[]> =>
    scratch
      .withServer(preloads, (ask) => failuresOf(trial, ask))
      .catch((error: unknown) => [{ what: "a server for the trial", error }]);
  const failures = await withPreloads(preload);
  // A library with a version in its name is loaded by another one.
  const wanted = modules.filter((each) => !/-\d+\./.test(each));
  const mayNeedPreload = failures.length > 0 && preload.length === 0 && wanted.length > 0;
  if (mayNeedPreload && (await withPreloads(wanted)).length === 0) {
    const option = `--preload ${wanted.join()}`;
    return {
      warnings: [
        `${name} can be created only if it is preloaded. Run "quorate extension update" with the same source and ${option}.`,
      ],
    };
  }
  const describe = ({ what, error }: Failure): string =>
    `${what} fails in an empty database: ${scratch.reasonOf(error).slice(0, maxReasonLength)}`;
  const fatal = failures.find((each) => !mayWorkElsewhere(each));
  return fatal === undefined
    ? {
        warnings: failures.map(
          (each) => `${describe(each)}. Make sure that your database has what it needs.`,
        ),
      }
    : { problem: `${name} ${version} can't be used: ${describe(fatal)}`, warnings: [] };
}
