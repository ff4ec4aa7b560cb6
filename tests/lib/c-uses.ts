/** Finds where C code uses a folder above its own. It relies on PostgreSQL's layout of definitions. */
import path from "node:path";

/** Returns the folder with its slash, or "./" for a file at the top. */
export const folderOf = (file: string): string => `${path.dirname(file)}/`;

const commentsAndLiterals = /\/\*[\s\S]*?\*\/|"(?:\\.|[^"\\\n])*"|'(?:\\.|[^'\\\n])'/g;

const codeOf = (text: string): string => text.replace(commentsAndLiterals, " ");

/** A function's name begins the line after its type, and a variable's definition begins a line. */
const definitions = [
  /^(?!.*\bstatic\b)\w.*[\w*]\n(\w+)\(/gm,
  /^(?!static|extern|typedef|enum|struct \w+;)\w[\w \t*]*[ \t*](\w+)(?:\[\w*\])?(?: =|;)/gm,
];

/** Returns the folder of each function and variable that isn't static. */
function homesOf(files: ReadonlyMap<string, string>): Map<string, string> {
  const homes = new Map<string, string>();
  for (const [file, text] of files) {
    const code = file.endsWith(".c") ? codeOf(text) : "";
    for (const [, name = ""] of definitions.flatMap((pattern) => [...code.matchAll(pattern)])) {
      homes.set(name, folderOf(file));
    }
  }
  return homes;
}

/** Returns the headers of the sharding code that the file includes. */
function headersOf(file: string, text: string): string[] {
  return [...text.matchAll(/^#\s*include "(sharding\/|(?=\.\.\/))(.+)"/gm)].map(([, fromTop, name = ""]) =>
    fromTop ? name : path.join(path.dirname(file), name),
  );
}

/**
 * Returns the headers, functions and variables that a file takes from a higher folder, under the key
 * "file -> folder". The paths begin below `sharding/`, and `order` has the folders from the top down.
 */
export function upwardUses(
  files: ReadonlyMap<string, string>,
  order: readonly string[],
): Map<string, string[]> {
  const homes = homesOf(files);
  const found = new Map<string, string[]>();
  for (const [file, text] of files) {
    const higher = order.slice(0, order.indexOf(folderOf(file)));
    const uses = [
      ...headersOf(file, text).map((name) => ({ name, folder: folderOf(name) })),
      ...[...new Set(codeOf(text).match(/\w+/g))].map((name) => ({ name, folder: homes.get(name) })),
    ];
    for (const { name, folder } of uses) {
      if (folder !== undefined && higher.includes(folder)) {
        const arrow = `${file} -> ${folder}`;
        found.set(arrow, [...(found.get(arrow) ?? []), name]);
      }
    }
  }
  return found;
}
