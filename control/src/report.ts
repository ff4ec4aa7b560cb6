/**
 * What a verb says: to people line by line while it works; to programs (--json) one object when it is done, the lines
 * on the error output meanwhile.
 */
import { shellQuote } from "@quorate/backup/archive-command.ts";

let forPrograms = false;
let lines: string[] = [];
let more: object = {};

/** Before a verb begins. */
export function speakTo(listener: "people" | "programs"): void {
  forPrograms = listener === "programs";
  lines = [];
  more = {};
}

export function say(line: string): void {
  lines.push(line);
  if (forPrograms) {
    console.error(line);
  } else {
    console.log(line);
  }
}

export const counted = (count: number, noun: string): string =>
  `${count.toLocaleString("en-US")} ${noun}${count === 1 ? "" : "s"}`;

/** For programs only: people have read it in the lines. */
export function answer(result: object): void {
  if (forPrograms) {
    console.log(JSON.stringify(result, undefined, 2));
  }
}

export function addToAnswer(fields: object): void {
  more = { ...more, ...fields };
}

/** Of a change that consists of steps: what was done and waited for. */
export function answerDone(): void {
  answer({ done: true, ...more, steps: lines.map((line) => line.trim()) });
}

/** A path in a command that people copy into their shell. */
export function shellWord(text: string): string {
  return /^[\p{L}\p{N}_@%+=:,./-]+$/u.test(text) ? text : shellQuote(text);
}
