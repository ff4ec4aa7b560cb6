/** Passwords from files, as editors save them. */
import { readFileSync } from "node:fs";
import { decodeText } from "../json-file.ts";

export const passwordRule = "must be one line of text, without control characters";

/** Letters of any script are fine: SCRAM prepares them (SASLprep). */
export const isPassword = (text: string): boolean => /^[^\p{Cc}\p{Cs}]+$/u.test(text);

/** The file's text without a byte-order mark and the line ends behind it. "-" is the standard input. */
export function readPasswordFile(file: string): string {
  const lines = decodeText(readFileSync(file === "-" ? 0 : file), file).split(/\r\n|\r|\n/);
  return lines.slice(0, lines.findLastIndex(Boolean) + 1).join("\n");
}
