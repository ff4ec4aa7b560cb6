import { writeFileSync } from "node:fs";
import path from "node:path";
import t from "tap";
import { parseJsonText, readJsonFile } from "../src/json-file.ts";

const value = { path: "/srv/größe 😀", list: [1, -2.5e3, null, true, { a: '\\"\u0001' }] };
const text = `${JSON.stringify(value, undefined, 2).replaceAll("\n", "\r\n")}\r\n`;

t.test("a file means the same, however it was saved", async (t) => {
  const file = path.join(t.testdir(), "backup.json");
  for (const mark of ["", "\ufeff"]) {
    const wide = () => Buffer.from(mark + text, "utf16le");
    for (const bytes of [Buffer.from(mark + text), wide(), wide().swap16()]) {
      writeFileSync(file, bytes);
      t.strictSame(readJsonFile(file), value);
    }
  }
  writeFileSync(file, Buffer.from('{\n "a": "größe"}', "latin1"));
  t.throws(() => readJsonFile(file), { code: "file_malformed", message: /line 2, column 10: .* not UTF-8/ });
  t.throws(() => readJsonFile(`${file}.not`), { code: "ENOENT" });
});

t.test("a mistake is named by file, line and column, without the text around it", async (t) => {
  for (const [given, said] of [
    ["", "line 1, column 1: not valid JSON: the file is empty"],
    ['{\r\n  "a": 1,\r\n}', "line 3, column 1: not valid JSON: remove the comma before }"],
    ['{"a": [1,\n]}', "line 2, column 1: not valid JSON: remove the comma before ]"],
    ['{\n  // why\n  "a": 1}', "line 2, column 3: not valid JSON: it can't have comments"],
    ['{"key": hush}', "line 1, column 9: not valid JSON: unexpected h"],
    ['{"a": “b”}', 'line 1, column 7: not valid JSON: use the plain double quote (")'],
    ['{"a": "C:\\data"}', "line 1, column 11: not valid JSON: write a backslash as \\\\"],
    ['{"a":\u00a01}', "line 1, column 6: not valid JSON: unexpected U+00A0"],
    ['{"a": tru', "line 1, column 10: not valid JSON: the file ends too early"],
    ["{} {}", "line 1, column 4: not valid JSON: unexpected {"],
  ] as const) {
    t.throws(() => parseJsonText(given, "x.json"), { message: `x.json, ${said}` });
  }
});

t.test("a wrong character is found wherever it stands", async (t) => {
  const line = JSON.stringify({ ...value, path: "a" });
  for (let at = 0; at <= line.length; at++) {
    const broken = `${line.slice(0, at)}\u0007${line.slice(at)}`;
    t.throws(() => parseJsonText(broken, "x"), { message: `column ${at + 1}:` });
  }
});
