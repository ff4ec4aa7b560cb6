/** The commands that pages of the manual show, for tests that type them. */
import { readFileSync } from "node:fs";
import path from "node:path";
import { repoRoot } from "../../scripts/lib/repo.ts";

export type Block = { readonly language: string; readonly text: string };

const read = (page: string): string => readFileSync(path.join(repoRoot, page), "utf8");

/** The pages with which a new user sets Quorate up. */
export const startPages: readonly string[] = [
  "README.md",
  ...[
    "install",
    "start",
    "kubernetes",
    "import",
    "connect",
    "gateway",
    "gateway-differences",
    "rest",
    "security",
    "extensions",
  ].map((name) => `docs/${name}.md`),
];

/** The blocks of code of a page, or those between this heading and the next one. */
export function blocksOf(page: string, heading?: string): Block[] {
  const blocks: Block[] = [];
  let under = "";
  for (const [, title, language = "", text = ""] of read(page).matchAll(
    /^#+ ([^\n]+)|^```(\w*)\n(.*?)^```/gms,
  )) {
    under = title ?? under;
    if (title === undefined && (heading === undefined || heading === under)) {
      blocks.push({ language, text });
    }
  }
  if (heading !== undefined && blocks.length === 0) {
    throw new Error(`${page} has no code under the heading "${heading}"`);
  }
  return blocks;
}

/** Their lines for the shell, without prompts, comments and output. */
export function commandsOf(page: string, heading?: string): string[] {
  const prompt = /^\w*\$ /;
  return blocksOf(page, heading)
    .filter(({ language }) => ["", "sh", "console"].includes(language))
    .flatMap(({ language, text }) =>
      text
        .replaceAll("\\\n", "")
        .split("\n")
        .filter((line) => (language === "console" ? prompt.test(line) : line.trim() !== "")),
    )
    .map((line) => line.replace(prompt, "").replace(/ +# .*/, ""));
}
