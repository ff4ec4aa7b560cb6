/**
 * Compares an installation's binary interface with that of the stock source, so that libraries which were compiled for
 * stock PostgreSQL work in ours. What a library knows of the server is the text of the installed headers. So each stock
 * declaration, macro and inline function must be there unchanged, which fixes all sizes, offsets, values and signatures.
 */
import { existsSync, globSync, mkdirSync, readFileSync } from "node:fs";
import path from "node:path";
import { run } from "@quorate/common";
import type { Patch } from "@quorate/config/programs/postgres/plan.ts";

const commentOrLiteral = /\/\*[^*]*\*+(?:[^/*][^*]*\*+)*\/|\/\/.*|"(?:\\.|[^"\\\n])*"|'(?:\\.|[^'\\\n])*'/g;

/** A header's directives and declarations, without comments. A directive within a declaration is a part of that. */
function itemsOf(header: string): string[] {
  const text = header.replace(commentOrLiteral, (found) => (found.startsWith("/") ? " " : found));
  const items: string[] = [];
  let item = "";
  let depth = 0;
  for (const raw of text.replaceAll("\\\n", " ").split("\n")) {
    const line = raw.trim().replace(/\s+/g, " ");
    const isDirective = line.startsWith("#");
    const code = isDirective ? "" : line.replace(commentOrLiteral, "");
    depth += code.split("{").length - code.split("}").length;
    item = `${item} ${line}`.trim();
    if (item !== "" && depth === 0 && (isDirective ? item === line : /[;}]$/.test(code))) {
      items.push(item);
      item = "";
    }
  }
  return item === "" ? items : [...items, item];
}

/** Further values at the end of an enum leave the others alone. */
function extendsEnum(stock: string, ours: string): boolean {
  const [, values, name] = /^(typedef enum [^}]*[^ ,}])[ ,]*(\} \w+;)$/.exec(stock) ?? [];
  return values !== undefined && name !== undefined && ours.startsWith(`${values},`) && ours.endsWith(name);
}

const macroOf = (item: string): string | undefined => /^# ?define (\w+)/.exec(item)?.[1];

/** What a header has lost or changed, and additions that could change the meaning of the rest. */
export function headerDifferences(stock: string, ours: string): string[] {
  const wanted = itemsOf(stock);
  const rest = itemsOf(ours);
  const added: string[] = [];
  const changed = wanted.filter((item) => {
    const at = rest.findIndex((each) => each === item || extendsEnum(item, each));
    added.push(...rest.splice(0, at + 1).slice(0, -1));
    return at < 0;
  });
  const macros = new Set(wanted.map(macroOf));
  const isHarmless = (item: string): boolean =>
    /^(extern|typedef|struct|static inline|#include) /.test(item) ||
    (macroOf(item) !== undefined && !macros.has(macroOf(item)));
  const brief = (item: string): string =>
    item.length > 90 ? `${item.slice(0, 50)} … ${item.slice(-35)}` : item;
  return [
    ...changed.map((item) => `changes ${brief(item)}`),
    ...[...added, ...rest].filter((item) => !isHarmless(item)).map((item) => `adds ${brief(item)}`),
  ];
}

/** Makes the two generated headers whose inputs our patches touch. Returns their directory. */
async function generateHeaders(source: string): Promise<string> {
  const directory = path.join(source, "generated");
  const events = "src/backend/utils/activity/wait_event_names.txt";
  for (const [folder, script, ...inputs] of [
    ["utils", "src/backend/utils/activity/generate-wait_event_types.pl", "--code", events],
    [
      "storage",
      "src/backend/storage/lmgr/generate-lwlocknames.pl",
      "src/include/storage/lwlocklist.h",
      events,
    ],
  ] as const) {
    mkdirSync(path.join(directory, folder), { recursive: true });
    await run("perl", [script, "--outdir", path.join(directory, folder), ...inputs], { cwd: source });
  }
  return directory;
}

/** The inputs of all other generated headers. PostgreSQL's own build refuses a change of the node tags. */
const generatorInput = /^configure|^src\/include\/catalog\/pg_|\.(dat|y|h\.in)$|errcodes\.txt$/;

/** `source` is the unpacked stock tarball, and `bin` belongs to the installation that `patches` have made of it. */
export async function interfaceDifferences(
  source: string,
  bin: string,
  patches: readonly Patch[],
): Promise<string[]> {
  const installed = (await run(path.join(bin, "pg_config"), ["--includedir-server"])).stdout.trim();
  const differences: string[] = [];
  const declared = new Set<string>();
  for (const root of [path.join(source, "src/include"), await generateHeaders(source)]) {
    // The rest of the headers in src/include are for other platforms, or private.
    for (const file of globSync("**/*.h", { cwd: root }).filter((each) =>
      existsSync(`${installed}/${each}`),
    )) {
      const [stock = "", ours = ""] = [root, installed].map((each) =>
        readFileSync(`${each}/${file}`, "utf8"),
      );
      differences.push(
        ...(stock === ours ? [] : headerDifferences(stock, ours).map((each) => `${file} ${each}`)),
      );
      for (const [, name = ""] of stock.matchAll(/\bextern [\w \t*]*?(\w+)[([;]/g)) {
        declared.add(name);
      }
    }
  }

  const text = patches.map(({ content }) => Buffer.from(content).toString("utf8")).join("");
  for (const [, file = ""] of text.matchAll(/^\+\+\+ b\/(.*)$/gm)) {
    differences.push(...(generatorInput.test(file) ? [`${file} is the input of a generated header`] : []));
  }

  // A symbol can only be lost where a patch removes a line that names it.
  const { stdout } = await run("nm", ["--dynamic", "--defined-only", path.join(bin, "postgres")]);
  const exported = new Set(stdout.match(/\w+$/gm));
  const removed = new Set((text.match(/^-(?!--).*/gm) ?? []).flatMap((line) => line.match(/\w+/g) ?? []));
  const lost = [...removed].filter((name) => declared.has(name) && !exported.has(name));
  return [...differences, ...lost.map((name) => `${name} is not exported`)];
}
