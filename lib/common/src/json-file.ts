/** Text files and JSON files. They are UTF-8, and may have a byte order mark and CRLF. */
import { readFileSync } from "node:fs";
import { commonErrors } from "./error-codes.ts";
import { messageOf } from "./errors.ts";

const utf8 = new TextDecoder("utf-8", { fatal: true });

const notUtf8 = (file: string): Error =>
  commonErrors.error("file_malformed", `${file} is not UTF-8 text: save the file as UTF-8`);

/** Without the byte order mark. Another encoding is an error, because a guess would change a path or a password. */
export function decodeText(bytes: Uint8Array, file: string): string {
  // No text has a zero byte. The decoder would let it pass, and with it UTF-16 that has no mark.
  if (bytes.includes(0)) {
    throw notUtf8(file);
  }
  try {
    return utf8.decode(bytes);
  } catch {
    throw notUtf8(file);
  }
}

/** An error of the system keeps its code, like ENOENT. */
export const readTextFile = (file: string): string => decodeText(readFileSync(file), file);

/** JSON.parse() keeps only the last value of a key. `text` is valid JSON. */
function refuseRepeatedKeys(text: string, file: string): void {
  const objects: Set<string>[] = [];
  for (const { 0: token, 1: quoted, 2: colon, index } of text.matchAll(
    /("[^"\\]*(?:\\.[^"\\]*)*"?)(\s*:)?|[{}]/g,
  )) {
    if (token === "{") {
      objects.push(new Set());
    } else if (token === "}") {
      objects.pop();
    } else if (colon !== undefined) {
      const key: string = JSON.parse(quoted as string);
      if (objects.at(-1)?.has(key) === true) {
        const line = text.slice(0, index).split("\n").length;
        throw commonErrors.error(
          "file_malformed",
          `${file} repeats a key in line ${line}: merge the two values`,
        );
      }
      objects.at(-1)?.add(key);
    }
  }
}

/** `file`: for the message. */
export function parseJsonText(text: string, file: string): unknown {
  let value: unknown;
  try {
    value = JSON.parse(text);
  } catch (error) {
    // Only the position is passed on, because the rest of the message may quote the text, which may hold secrets.
    const position = / \(line \d+ column \d+\)$/.exec(messageOf(error))?.[0] ?? "";
    throw commonErrors.error("file_malformed", `${file} is not valid JSON${position}`);
  }
  refuseRepeatedKeys(text, file);
  return value;
}

/** Nothing checks `T`: for that, see `parseStored`. */
export const readJsonFile = <T = unknown>(file: string): T => parseJsonText(readTextFile(file), file) as T;
