/** Rows are told from other messages, wherever the pieces of a connection end. */
import t from "tap";
import { rowSieve } from "../src/copy-pipe.ts";

const messages = ["H1", "dN", "d", "Nddddd", "dabcdefghi", "dx", "c", "ZI"].map(
  (text) => `${text[0]}\0\0\0${String.fromCharCode(text.length + 3)}${text.slice(1)}`,
);
const all = Buffer.from(messages.join(""));
const found = new Set<string>();
for (let first = 0; first <= all.length; first++) {
  for (let second = first; second <= all.length; second++) {
    const [rows, others]: [Buffer[], Buffer[]] = [[], []];
    const sieve = rowSieve(rows.push.bind(rows), others.push.bind(others));
    [all.subarray(0, first), all.subarray(first, second), all.subarray(second)].forEach(sieve);
    found.add(`${rows.join("")}|${others.join("")}`);
  }
}
const joined = (areRows: boolean): string =>
  messages.filter((text) => text.startsWith("d") === areRows).join("");
t.same([...found], [`${joined(true)}|${joined(false)}`]);
