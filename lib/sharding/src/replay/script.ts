/** Reads a file of SQL as one session, and cuts it into statements where psql would. */
import { tokensOf } from "../texts/tokens.ts";
import { type Entry, type Step, startsCopyIn, type WorkloadReader } from "./steps.ts";

const session = "file";
const routine = /^create (or replace )?(function|procedure) /;

/** How far the unfinished statement has been read. */
type Open = { readonly start: number; words: string; wordCount: number; depth: number };

export class ScriptReader implements WorkloadReader {
  /** From the beginning of the line in which the unfinished statement begins. */
  #text = "";
  /** The line at which `#text` begins. */
  #line = 1;
  /** The tokens before this offset have been read. */
  #readUpTo = 0;
  #open: Open | undefined;
  #copy: { readonly step: Step; readonly rows: string[] } | undefined;

  read(text: string, line: number): Entry[] {
    if (this.#copy !== undefined) {
      if (/^\\\.\r?$/.test(text)) {
        return this.#endCopy();
      }
      this.#copy.rows.push(`${text}\n`);
      return [];
    }
    this.#line = this.#text === "" ? line : this.#line;
    this.#text += `${text}\n`;
    return /[;\\]/.test(text) ? this.#scan() : [];
  }

  finish(): Entry[] {
    const steps = [...this.#endCopy(), ...this.#scan()];
    const start = this.#open?.start ?? tokensOf(this.#text)[0]?.start;
    return start === undefined ? steps : [...steps, this.#cut(start, this.#text.length)];
  }

  #endCopy(): Step[] {
    const copy = this.#copy;
    this.#copy = undefined;
    return copy === undefined ? [] : [{ ...copy.step, data: copy.rows.join("") }];
  }

  /** Takes everything up to `end` out of the text. */
  #cut(start: number, end: number): Step {
    const breaksIn = (text: string): number => text.split("\n").length - 1;
    const line = this.#line + breaksIn(this.#text.slice(0, start));
    const sql = this.#text.slice(start, end);
    this.#line = line + breaksIn(sql);
    this.#text = this.#text.slice(end);
    this.#readUpTo = 0;
    this.#open = undefined;
    return { kind: "statement", line, session, sql: sql.replace(/;$/, "").trimEnd() };
  }

  #scan(): Step[] {
    const steps: Step[] = [];
    // The offset in `#text` of the text that the tokens count from. Each cut lowers it.
    let base = this.#readUpTo;
    for (const { value, start, end } of tokensOf(this.#text.slice(base))) {
      // The text ends with a line break, so only an unfinished string reaches its end.
      if (base + end === this.#text.length) {
        break;
      }
      const { length } = this.#text;
      if (value === "\\") {
        // A command of psql ends the statement before it, as \gset does, and takes the rest of its line.
        steps.push(...(this.#open === undefined ? [] : [this.#cut(this.#open.start, base + start)]));
        const at = base + start - (length - this.#text.length);
        return [...steps, this.#cut(at, this.#text.indexOf("\n", at)), ...this.#scan()];
      }
      this.#open ??= { start: base + start, words: "", wordCount: 0, depth: 0 };
      this.#readUpTo = base + end;
      if (value !== ";" || this.#open.depth > 0) {
        follow(this.#open, value);
        continue;
      }
      const step = this.#cut(this.#open.start, base + end);
      base -= length - this.#text.length;
      if (startsCopyIn(step.sql)) {
        this.#copy = { step, rows: [] };
        this.#text = "";
        break;
      }
      steps.push(step);
    }
    return steps;
  }
}

/** A semicolon doesn't end a statement inside brackets, or inside the BEGIN ATOMIC body of a function. */
function follow(open: Open, value: string): void {
  open.words += open.wordCount++ < 4 ? `${value} ` : "";
  const isBlockWord = (value === "atomic" || value === "case" || value === "end") && routine.test(open.words);
  if (value === "(" || (isBlockWord && value !== "end")) {
    open.depth++;
  } else if (value === ")" || isBlockWord) {
    open.depth = Math.max(0, open.depth - 1);
  }
}
