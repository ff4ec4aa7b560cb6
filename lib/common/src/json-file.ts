/** Files as people save them: with a byte-order mark, in UTF-16 (PowerShell's `>`), with CRLF. */
import { readFileSync } from "node:fs";
import { commonErrors } from "./error-codes.ts";
import { messageOf } from "./errors.ts";

type Encoding = "utf-8" | "utf-16le" | "utf-16be";

/** Without a mark, UTF-16 shows in the zero byte of a first character that is ASCII. */
export function encodingOf([first, second]: Uint8Array): Encoding {
  if ((first === 0xff && second === 0xfe) || (first !== 0 && second === 0)) {
    return "utf-16le";
  }
  return (first === 0xfe && second === 0xff) || (first === 0 && second !== 0) ? "utf-16be" : "utf-8";
}

function mistakeAt(file: string, before: string, problem: string): Error {
  const lines = before.split(/\r\n|\r|\n/);
  const column = [...(lines.at(-1) ?? "")].length + 1;
  return commonErrors.error("file_malformed", `${file}, line ${lines.length}, column ${column}: ${problem}`);
}

/** Without the byte-order mark. Bytes of another encoding are an error: a guess would change a path or a password. */
export function decodeText(bytes: Uint8Array, file: string): string {
  const encoding = encodingOf(bytes);
  try {
    return new TextDecoder(encoding, { fatal: true }).decode(bytes);
  } catch {
    const [before = ""] = new TextDecoder(encoding).decode(bytes).split("\ufffd");
    throw mistakeAt(file, before, `this is not ${encoding.toUpperCase()}: save the file as UTF-8`);
  }
}

/** An error of the system keeps its code, like ENOENT. */
export const readTextFile = (file: string): string => decodeText(readFileSync(file), file);

/** Whether more text could make it JSON. */
function isUnfinished(text: string): boolean {
  try {
    JSON.parse(text);
    return true;
  } catch (error) {
    const message = messageOf(error);
    const position = / JSON at position (\d+)( \(line \d+ column \d+\))?$/.exec(message)?.[1];
    return message.startsWith("Unexpected end") || Number(position) >= text.length;
  }
}

/** JSON.parse() gives a position for only some mistakes. For the others it quotes the text, which may hold secrets. */
function firstMistake(text: string): number {
  let [good, bad] = [0, text.length + 1];
  while (bad - good > 1) {
    const middle = Math.floor((good + bad) / 2);
    [good, bad] = isUnfinished(text.slice(0, middle)) ? [middle, bad] : [good, middle];
  }
  return good;
}

function describeMistake(before: string, rest: string): string {
  const code = rest.codePointAt(0);
  if (code === undefined) {
    return before.trim() === "" ? "the file is empty" : "the file ends too early";
  }
  if (/,\s*$/.test(before) && /^[\]}]/.test(rest)) {
    return `remove the comma before ${rest[0]}`;
  }
  if (/^(\/[/*]|#)/.test(rest)) {
    return "it can't have comments";
  }
  if (before.endsWith("\\")) {
    return "write a backslash as \\\\";
  }
  if (/^['‘’“”„]/.test(rest)) {
    return 'use the plain double quote (")';
  }
  const isVisible = code > 0x20 && code < 0x7f;
  return `unexpected ${isVisible ? rest[0] : `U+${code.toString(16).toUpperCase().padStart(4, "0")}`}`;
}

/** `file`: for the message. */
export function parseJsonText(text: string, file: string): unknown {
  try {
    return JSON.parse(text);
  } catch {
    const at = firstMistake(text);
    const before = text.slice(0, at);
    throw mistakeAt(file, before, `not valid JSON: ${describeMistake(before, text.slice(at))}`);
  }
}

/** Nothing checks `T`: for that, see `parseStored`. */
export const readJsonFile = <T = unknown>(file: string): T => parseJsonText(readTextFile(file), file) as T;
