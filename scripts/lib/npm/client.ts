/** Reduces a finished package to quorate-client, which has the command line and the libraries but runs no servers. */
import { globSync, readFileSync, rmSync } from "node:fs";
import path from "node:path";
import { readSources } from "../dist.js";
import { followImports } from "./imports.ts";

/** Only their modules stay that the command line or a library needs. */
const servers =
  "{gateway,sidecar,operator,services/{materializer,supervisor,web-server},services/web/src/page}";

/** Returns the names of the npm packages that the remaining modules import. */
export function reduceToClient(root: string): ReadonlySet<string> {
  const dist = path.join(root, "dist");
  const remove = (file: string): void => rmSync(path.resolve(dist, file), { recursive: true, force: true });
  const libraries = [...readSources(root).published.keys()].map((name) => `exports/${name}.js`);
  const entries = ["cli/src/main.js", "cli/src/bundle/build-main.js", ...libraries];
  const { files, packages } = followImports(
    entries.map((entry) => path.join(dist, entry)),
    ".js",
  );
  // A module that starts a server looks up that server's file as soon as it is loaded.
  const named = [...files].flatMap((file) =>
    [...readFileSync(file, "utf8").matchAll(/"(\.\.?\/[^"\s]+\.js)"/g)].map(([, name = ""]) =>
      path.resolve(file, "..", name),
    ),
  );
  const kept = new Set([...files, ...named]);
  const ofServers = new Set(globSync(`${servers}/**`, { cwd: dist }));
  for (const entry of globSync("**", { cwd: dist, withFileTypes: true }).filter((each) => each.isFile())) {
    const file = path.relative(dist, path.resolve(dist, entry.parentPath, entry.name));
    if (ofServers.has(file) && !kept.has(path.join(dist, file))) {
      remove(file);
    }
  }
  ["extension", "sql", "../deploy"].forEach(remove);
  return packages;
}
