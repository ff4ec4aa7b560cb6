// Makes dist/: the sources as JavaScript, with the same layout and line numbers. It needs the pinned Node.
import * as fs from "node:fs";
import { stripTypeScriptTypes } from "node:module";
import path from "node:path";

const readJson = (file) => JSON.parse(fs.readFileSync(file, "utf8"));
export const asJavaScript = (file) => file.replace(/\.ts$/, ".js");
export const relative = (from, to) => path.relative(path.dirname(from), to).replace(/^(?!\.\.\/)/, "./");

/** The page's server strips their types, and browsers ask for them by these names. */
const forBrowsers = /^services\/web\/src\//;

/** The files that package.json ships, without those that no program reads. */
function sourcesOf(root, { files }) {
  const patterns = files.filter(
    (pattern) => !/^(!|dist|docs|deploy|[A-Z])|package\.json$|\/bin$/.test(pattern),
  );
  const excluded = files.filter((pattern) => pattern.startsWith("!")).map((pattern) => pattern.slice(1));
  const found = fs.globSync(
    patterns.flatMap((pattern) => [pattern, `${pattern}/**`]),
    { cwd: root },
  );
  return found.filter(
    (file) =>
      !file.endsWith(".d.ts") &&
      !excluded.some((pattern) => path.matchesGlob(file, `${pattern}{,/**}`)) &&
      fs.statSync(path.join(root, file)).isFile(),
  );
}

/** Each name by which another workspace can import a source file, with that file. */
function exportsOf({ workspaces }, sources) {
  return new Map(
    workspaces.flatMap((workspace) => {
      const name = `@quorate/${path.basename(workspace)}`;
      const folder = `${workspace}/src/`;
      const files = sources.filter((file) => file.startsWith(folder));
      return [
        [name, `${folder}index.ts`],
        ...files.map((file) => [`${name}/${file.slice(folder.length)}`, file]),
      ];
    }),
  );
}

/** What a project that has installed us may import: quorate/consensus. */
const published = new Map([["consensus", "lib/consensus/src/index.ts"]]);

/** Any string that names a source file, not only in imports: programs and threads are started by such names, too. */
function translate(file, text, sources, exported) {
  return text.replace(/"(@quorate\/[^"\s]+|\.\.?\/[^"\s]+\.ts)"/g, (literal, name) => {
    const target = exported.get(name) ?? path.join(path.dirname(file), name);
    return sources.has(target) ? `"${relative(file, asJavaScript(target))}"` : literal;
  });
}

export function readSources(root) {
  const manifest = readJson(path.join(root, "package.json"));
  const files = new Set(sourcesOf(root, manifest));
  const exported = exportsOf(manifest, [...files]);
  return { files, published, translate: (file, text) => translate(file, text, files, exported) };
}

/** Users compile their own gRPC clients from this copy. */
export function addProtoFile(root) {
  fs.cpSync(path.join(root, "lib/proto/quorate.proto"), path.join(root, "proto/quorate.proto"));
}

/** It appears whole or not at all. */
export function makeDist(root) {
  const { files: sources, translate } = readSources(root);
  const dist = path.join(root, "dist");
  const draft = `${dist}.${process.pid}`;
  const write = (file, content, mode = 0o644) => {
    fs.mkdirSync(path.dirname(path.join(draft, file)), { recursive: true });
    fs.writeFileSync(path.join(draft, file), content, { mode });
  };
  process.umask(0o022);
  try {
    for (const file of sources) {
      const content = fs.readFileSync(path.join(root, file));
      const mode = fs.statSync(path.join(root, file)).mode & 0o100 ? 0o755 : 0o644;
      if (file.endsWith(".ts")) {
        write(asJavaScript(file), translate(file, stripTypeScriptTypes(`${content}`)), mode);
      }
      if (!file.endsWith(".ts") || forBrowsers.test(file)) {
        write(file, content, mode);
      }
    }
    for (const [name, target] of published) {
      const file = `exports/${name}.js`;
      write(file, `export * from "${relative(file, asJavaScript(target))}";\n`);
    }
    const { version, type, license } = readJson(path.join(root, "package.json"));
    write("package.json", `${JSON.stringify({ version, type, license })}\n`);
    fs.renameSync(draft, dist);
  } catch (error) {
    // Another process may have been quicker.
    if (error.code !== "ENOTEMPTY" || !fs.existsSync(dist)) {
      throw error;
    }
  } finally {
    fs.rmSync(draft, { recursive: true, force: true });
  }
}
