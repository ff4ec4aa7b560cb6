// Keeps the sources out of a package that has dist/. package.json has to list them, because npm makes no dist/ when it
// installs from git without scripts. Plain JavaScript for any Node >= 20.
import { existsSync, readdirSync, rmSync, writeFileSync } from "node:fs";
import path from "node:path";

/** The directories that get an .npmignore, each with that file's text. */
function filtersOf(root) {
  const sources = [".", "lib", "services"].flatMap((parent) =>
    readdirSync(path.join(root, parent)).map((name) => path.join(parent, name, "src")),
  );
  return [
    ...[...sources, "extension", "sql", "gateway/native"].map((directory) => [directory, "*\n"]),
    // Its JavaScript starts the package.
    ["scripts", "*.ts\n*.c\n*.pl\n/lint\n"],
  ].filter(([directory]) => existsSync(path.join(root, directory)));
}

export function hideSources(root) {
  for (const [directory, text] of filtersOf(root)) {
    writeFileSync(path.join(root, directory, ".npmignore"), text);
  }
}

export function showSources(root) {
  for (const [directory] of filtersOf(root)) {
    rmSync(path.join(root, directory, ".npmignore"), { force: true });
  }
}
