/** Tables and paragraphs that fit a terminal, and that are safe whatever clients have put into names and queries. */
import type { Target } from "@quorate/control/deployment/target.ts";
import type { Coverage } from "@quorate/control/insight/live-types.ts";
import { shellWord } from "@quorate/control/report.ts";

export const width = Math.max(100, process.stdout.columns ?? 0);

/** Control characters could move the cursor, or reverse the text. */
export const printable = (text: string): string =>
  text.replace(/[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/gu, (each) =>
    each === "\n" || each === "\t" ? " " : `\\u{${each.codePointAt(0)?.toString(16)}}`,
  );

export function cut(text: string, max: number): string {
  const shown = printable(text);
  return shown.length <= max ? shown : `${shown.slice(0, Math.max(1, max - 1)).toWellFormed()}…`;
}

/** `first` stands before the first line, and the other lines are indented as far. */
export function wrap(text: string, first = ""): string[] {
  const lines = [""];
  for (const word of printable(text).split(" ").filter(Boolean)) {
    const line = lines.pop() ?? "";
    const fits = line === "" || first.length + line.length + 1 + word.length <= width;
    lines.push(...(fits ? [`${line} ${word}`.trimStart()] : [line, word]));
  }
  return lines.map((line, at) => (at === 0 ? first : " ".repeat(first.length)) + line);
}

/** Numbers are aligned to the right. Text columns are shortened, the widest first, until the table fits. */
export type Column<Row> = readonly [
  title: string,
  kind: "text" | "fixed" | "number",
  value: (row: Row) => string,
];

export function table<Row>(columns: readonly Column<Row>[], rows: readonly Row[]): string[] {
  const cells = [
    columns.map(([title]) => title),
    ...rows.map((row) => columns.map(([, , value]) => printable(value(row)))),
  ];
  const widths = columns.map((_, at) =>
    cells.reduce((widest, row) => Math.max(widest, row[at]?.length ?? 0), 0),
  );
  for (let over = widths.reduce((sum, each) => sum + each + 2, -2) - width; over > 0; over--) {
    const flexible = widths.map((each, at) => (columns[at]?.[1] === "text" ? each : 0));
    const widest = Math.max(...flexible);
    if (widest <= 8) {
      break;
    }
    widths[flexible.indexOf(widest)] = widest - 1;
  }
  const aligned = (cell: string, at: number): string => {
    const size = widths[at] ?? 0;
    return columns[at]?.[1] === "number" ? cell.padStart(size) : cut(cell, size).padEnd(size);
  };
  return cells.map((row) => row.map(aligned).join("  ").trimEnd());
}

/** It stands first, so that nobody takes a partial answer for the whole. */
export function coverageLines({ gaps, suspended }: Coverage): string[] {
  const lines = [
    ...(suspended ? ["The cluster is suspended. Its servers weren't asked, so that it stays asleep."] : []),
    ...gaps.flatMap(({ kind, name, reason }) => wrap(`${kind} ${name}: ${reason}`, "INCOMPLETE: ")),
  ];
  return lines.length === 0 ? [] : [...lines, ""];
}

/** Adds the options that chose the cluster, so that a copied command goes to the same one. It is never wrapped. */
export function commandFor(command: string, target: Target): string {
  const options = (["dir", "at", "cert", "tenant"] as const)
    .flatMap((name) => (target[name] === undefined ? [] : ` --${name} ${shellWord(target[name])}`))
    .concat(target.twin === true ? " --twin" : [])
    .join("");
  const psql = "quorate psql";
  return printable(
    command.startsWith(psql) ? psql + options + command.slice(psql.length) : command + options,
  );
}
