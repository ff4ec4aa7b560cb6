/** The page's files by their paths. Browsers run the sources as Node does: without their types, and with no build. */
import { readdirSync, readFileSync } from "node:fs";
import { stripTypeScriptTypes } from "node:module";
import path from "node:path";

export type PageFile = { readonly type: string; readonly body: string };

const types: Readonly<Record<string, string>> = {
  ".html": "text/html",
  ".css": "text/css",
  ".svg": "image/svg+xml",
};

function load(url: string): PageFile {
  const text = readFileSync(new URL(url, import.meta.url), "utf8");
  const body = url.endsWith(".ts") ? stripTypeScriptTypes(text) : text;
  return {
    type: `${types[path.extname(url)] ?? "text/javascript"}; charset=utf-8`,
    body: body.replace(/from ?"(preact(?:\/hooks)?)"/g, 'from"/web/$1.js"'),
  };
}

export function pageFiles(): ReadonlyMap<string, PageFile> {
  const own = [
    "client.ts",
    "findings.ts",
    "insight.ts",
    "verdict.ts",
    ...readdirSync(new URL("page", import.meta.url)).map((name) => `page/${name}`),
  ];
  return new Map([
    ["/", load("page/index.html")],
    ...own.map((name) => [`/web/${name}`, load(name)] as const),
    ...["preact", "preact/hooks"].map(
      (name) => [`/web/${name}.js`, load(import.meta.resolve(name))] as const,
    ),
  ]);
}
