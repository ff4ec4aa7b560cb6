/** Quotes a path or a name in a command that people copy into their shell. */
import { shellQuote } from "@quorate/backup/archive-command.ts";

export function shellWord(text: string): string {
  return /^[\p{L}\p{N}_@%+=:,./-]+$/u.test(text) ? text : shellQuote(text);
}
