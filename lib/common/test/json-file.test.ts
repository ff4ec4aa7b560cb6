import { writeFileSync } from "node:fs";
import path from "node:path";
import t from "tap";
import { parseJsonText, readJsonFile, readTextFile } from "../src/json-file.ts";

const value = { path: "/srv/größe 😀", list: [1, -2.5e3, null, true, { a: '\\"\u0001' }] };
const text = `${JSON.stringify(value, undefined, 2).replaceAll("\n", "\r\n")}\r\n`;

t.test(
  "a file is UTF-8, with or without a mark, and no other encoding is read as something else",
  async (t) => {
    const file = path.join(t.testdir(), "backup.json");
    const refusal = { code: "file_malformed", message: /backup\.json is not UTF-8/ };
    for (const mark of ["", "\ufeff"]) {
      writeFileSync(file, mark + text);
      t.strictSame(readJsonFile(file), value);
      const wide = () => Buffer.from(`${mark}secret`, "utf16le");
      for (const bytes of [wide(), wide().swap16(), Buffer.from("größe", "latin1")]) {
        writeFileSync(file, bytes);
        t.throws(() => readTextFile(file), refusal);
      }
    }
    t.throws(() => readJsonFile(`${file}.not`), { code: "ENOENT" });
  },
);

t.test("a mistake names the file, and never quotes it", async (t) => {
  for (const [given, position] of [
    ["", ""],
    ['{\r\n  "a": "hush",\r\n}', " (line 3 column 1)"],
    ['{"key": hush}', ""],
    ["hush (line 1 column 1)", ""],
  ] as const) {
    const message = new RegExp(`^${RegExp.escape(`x.json is not valid JSON${position}`)}$`);
    t.throws(() => parseJsonText(given, "x.json"), { code: "file_malformed", message });
  }
});

t.test("a repeated key is refused, because its first value would be dropped", async (t) => {
  const repeated = '{"access": [{"user": "a"}, {"user": "b"}],\n"\\u0061ccess" : []}';
  t.throws(() => parseJsonText(repeated, "x.json"), {
    code: "file_malformed",
    message: /repeats a key in line 2/,
  });
  const distinct = { a: { a: '"a": {', b: ["b", "b"] }, b: "}" };
  t.strictSame(parseJsonText(JSON.stringify(distinct), "x.json"), distinct);
});
