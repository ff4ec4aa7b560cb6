/** Pure: the commands of a tutorial with the output that it shows, and whether a real run agrees with that. */
import type { Block } from "./pages.ts";

/** `machine` is the name in front of the prompt, or empty. The command "^C" interrupts the running program. */
export type Step = { readonly machine: string; readonly command: string; readonly shown: readonly string[] };

export function stepsOf(blocks: readonly Block[]): Step[] {
  return blocks
    .filter(({ language }) => language === "console")
    .flatMap(({ text }) => text.replaceAll("\\\n", "").split(/^(?=\w*\$ |\^C$)/m))
    .map((text) => {
      const [first = "", ...shown] = text.trimEnd().split("\n");
      const [, machine = "", command = first] = /^(\w*)\$ (.+)$/.exec(first) ?? [];
      return { machine, command, shown };
    });
}

/** Hides what differs from run to run: secrets, positions, sizes, times, and which node has won an election. */
function masked(line: string): string {
  return line
    .replace(/(:\/\/\w+:)[^@]+@/g, "$1@")
    .replace(/(--token |#login=|only now: |sslrootcert=)[^\s&]+/g, "$1")
    .replace(/\b[\dA-F]+\/[\dA-F]+\b/g, "0")
    .replace(/^(n\d +(?:[\d.]+ +)?)[abc] /, "$1")
    .replace(/\d+(\.\d+)?( ?(ms|s|min|bytes|B|kB|MB|GB)\b)?/g, "0")
    .replace(/ 0, 0 /g, " 0 "); // a follower that has just started knows its lag only in bytes
}

/**
 * The shown lines that were not printed. Answers to SQL must be exact. Other lines are compared without what varies,
 * and in any order. "…" stands for lines, or for the end of a line, that the page leaves out.
 */
export function linesNotPrinted({ command, shown }: Step, printed: string): string[] {
  const plain = (line: string): string =>
    (/\bpsql\b/.test(command) ? line : masked(line)).replace(/\s+/g, " ").trim();
  const unused = printed.split("\n").map(plain);
  return shown
    .filter((line) => !["", "…"].includes(line.trim()))
    .filter((line) => {
      const wanted = plain(line);
      const at = wanted.endsWith("…")
        ? unused.findIndex((each) => each.startsWith(wanted.slice(0, -1).trimEnd()))
        : unused.indexOf(wanted);
      return at === -1 || unused.splice(at, 1).length === 0;
    });
}
