/** Copies new and changed functions from the topic files into the newest update scripts (sql/README.md). */
import { globSync, readFileSync, writeFileSync } from "node:fs";
import path from "node:path";
import { type CreateFunctionStmt, type ObjectWithArgs, parse, type TypeName } from "libpg-query";
import { currentSqlVersion, extensionNames, releasedSqlVersions } from "./sql-releases.ts";

const opening =
  '-- The functions below are copied from the topic files by "npm run sql-version update". Don\'t edit them.\n';
const closing = "-- End of the copied functions.\n";

const read = (file: string): string => readFileSync(file, "utf8");
const matching = (root: string, pattern: string): string[] =>
  globSync(path.join(root, "sql", pattern)).sort((a, b) => a.localeCompare(b, "en", { numeric: true }));

const typeOf = (type: TypeName | undefined): unknown => [
  type?.names?.at(-1),
  type?.arrayBounds !== undefined,
];

/** The name and the types of the arguments, by which PostgreSQL tells functions apart. */
function signatureOf({ funcname, parameters = [] }: CreateFunctionStmt): string {
  const types = parameters
    .flatMap((each) => ("FunctionParameter" in each ? each.FunctionParameter : []))
    .filter(({ mode }) => mode !== "FUNC_PARAM_OUT" && mode !== "FUNC_PARAM_TABLE")
    .map(({ argType }) => typeOf(argType));
  return JSON.stringify([funcname, types]);
}

/** Whether an ALTER FUNCTION means the function with this signature. It may leave out the arguments. */
function isMeant({ objname, objargs = [], args_unspecified }: ObjectWithArgs, signature: string): boolean {
  const types = objargs.map((each) => typeOf("TypeName" in each ? each.TypeName : undefined));
  return args_unspecified === true
    ? signature.startsWith(`[${JSON.stringify(objname)},`)
    : signature === JSON.stringify([objname, types]);
}

/**
 * By signature: the last definition of each function and procedure in these scripts, as CREATE OR REPLACE. That resets
 * what ALTER FUNCTION has set, so each later statement of that kind is a part of the definition.
 */
async function functionsIn(scripts: readonly string[]): Promise<Map<string, string>> {
  const functions = new Map<string, string>();
  for (const script of scripts) {
    // PostgreSQL drops these lines of an extension's script, too. The parser counts in bytes.
    const bytes = Buffer.from(`${script.replace(/^\\echo.*/gm, "")}\n;`);
    for (const { stmt, stmt_location: from = 0, stmt_len: length = 0 } of (await parse(bytes.toString()))
      .stmts ?? []) {
      const text = bytes.toString("utf8", from, from + length);
      if (stmt !== undefined && "AlterFunctionStmt" in stmt) {
        for (const [signature, definition] of functions) {
          if (isMeant(stmt.AlterFunctionStmt.func ?? {}, signature)) {
            functions.set(signature, `${definition}${text};\n`);
          }
        }
      } else if (stmt !== undefined && "CreateFunctionStmt" in stmt) {
        functions.set(
          signatureOf(stmt.CreateFunctionStmt),
          `${text.replace(/^CREATE( OR REPLACE)?/i, "CREATE OR REPLACE")};\n`,
        );
      }
    }
  }
  return functions;
}

/** The hand-written parts of an update script, before and after its copied functions. */
function handWritten(script: string): readonly [string, string] {
  const [from, to] = [script.indexOf(opening), script.indexOf(closing)];
  return from < 0 || to < from
    ? [`${script}\n`, ""]
    : [script.slice(0, from), script.slice(to + closing.length)];
}

/** The definitions in an extension's topic files that a database lacks after it has run all hand-written SQL. */
export async function changedFunctions(root: string, name: string): Promise<string[]> {
  const isReleased = (file: string): boolean =>
    releasedSqlVersions(root).some((version) => file.endsWith(`--${version}.sql`));
  const scripts = [...matching(root, `${name}--1.0.sql`), ...matching(root, `updates/${name}--*.sql`)];
  const known = await functionsIn(
    scripts.flatMap((file) => (isReleased(file) ? read(file) : handWritten(read(file)))),
  );
  const sources = await functionsIn(
    globSync(path.join(root, "sql", name, "*.sql"))
      .sort()
      .map(read),
  );
  return [...sources].flatMap(([signature, text]) => (known.get(signature) === text ? [] : text));
}

/** By file: the text that each update script should have, if it has another. A released version has none. */
export async function outdatedUpdates(root: string): Promise<Map<string, string>> {
  const version = currentSqlVersion(root);
  const outdated = new Map<string, string>();
  for (const name of releasedSqlVersions(root).includes(version) ? [] : extensionNames(root)) {
    for (const file of matching(root, `updates/${name}--*--${version}.sql`)) {
      const [before, after] = handWritten(read(file));
      const text = `${before}${[opening, ...(await changedFunctions(root, name)), closing].join("\n")}${after}`;
      if (text !== read(file)) {
        outdated.set(file, text);
      }
    }
  }
  return outdated;
}

/** Returns the scripts that it has rewritten. */
export async function writeUpdates(root: string): Promise<string[]> {
  const outdated = await outdatedUpdates(root);
  for (const [file, text] of outdated) {
    writeFileSync(file, text);
  }
  return [...outdated.keys()].map((file) => path.relative(root, file));
}
