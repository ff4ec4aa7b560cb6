// needs: postgres
/** A text that differs from an earlier one only in its constants is known; no other one is taken for it. */
import { Random } from "@quorate/lab/random.ts";
import t from "tap";
import { Facts } from "../src/facts/facts.ts";
import { fingerprintOf } from "../src/facts/fingerprint.ts";
import { Patterns } from "../src/facts/patterns.ts";
import { plainRead } from "../src/facts/statement-facts.ts";

const safe = ["count", "now", "lower"];
const known = { facts: plainRead, fingerprint: 1 };

/** What is found for `sql` after `first` was kept. */
function after(first: string, sql: string) {
  const patterns = new Patterns();
  const find = (text: string) => {
    const bytes = Buffer.from(`${text}\0Q`);
    return patterns.find(bytes, 0, bytes.length - 2);
  };
  find(first);
  patterns.keep(known);
  find(first); // now it is a recent one, too
  return find(sql);
}

t.test("other constants, the same pattern", async (t) => {
  for (const [first, second] of [
    ["select a from t where b = 1", "select a from t where b = 123456;".slice(0, -1)],
    ["select 'a', 1.5 from t1", "select 'it''s -- $$ 5', 22.75 from t1"],
    ["insert into t values (1, '')", "insert into t values (20, '1')"],
    ["commit", "commit"],
  ] as const) {
    t.match(after(first, second), known, second);
  }
});

t.test("anything else is another one", async (t) => {
  for (const [first, second] of [
    ["select a1 from t", "select a2 from t"],
    ["select $1", "select $2"],
    ['select "1" from t', 'select "2" from t'],
    ['select "ab" from t', 'select a"b" from t'],
    ['select "a\'b"', "select \"a'b'\""],
    ["select a from t", "select A from t"],
    ["select 1", "select 1 "],
    ["select 1", "select 1a"],
    ["select 'a'", "select 'a' 'b'"],
  ] as const) {
    t.equal(after(first, second), undefined, `${first} | ${second}`);
    t.match(after(first, first), known, `control: ${first}`);
  }
});

t.test("where it isn't plain what a constant is, nothing is known", async (t) => {
  for (const text of [
    "select '\\'",
    "select $$a$$",
    "select 1 -- a",
    "select /* a */ 1",
    "select 'a",
    'select "a',
  ]) {
    t.equal(after(text, text), undefined, text);
  }
});

t.test("the statements of a commit on several shards are parsed only once", async (t) => {
  const texts = (id: string): string[] => [
    `BEGIN\n;SET LOCAL quorate.branch = '1.5 ${id}';SET LOCAL lock_timeout = '3000'`,
    `PREPARE TRANSACTION 'quorate:${id}:1'`,
    `SET LOCAL quorate.deciding = '${id}'; SELECT quorate.decide('${id}', 17, '{"s2"}', '${id}'); COMMIT`,
    `COMMIT PREPARED 'quorate:${id}:1'`,
  ];
  const facts = await Facts.load();
  const of = (text: string) => facts.query(Buffer.from(`${text}\0`), 0, text.length).facts;
  const first = texts("a").map(of);
  const { parses } = facts.counts;
  t.same(texts("b").map(of), first);
  t.equal(facts.counts.parses, parses);
  const odd = "SET LOCAL a = ''; SELECT quorate.decide('a', 1, 'set_config(x', 'b')";
  t.not(of(odd).pins, 0);
  t.equal(of(odd.replace("set_config(x", "{}")).pins, 0, "a string that counts is nobody's pattern");
  t.notSame(of("SET app.x = 'a'"), of("SET app.x = 'b'"), "control: a value that lasts counts");
});

t.test("what is known is what a look would say, whatever came before", async (t) => {
  const seed = Number(process.env["GATEWAY_FUZZ_SEED"] ?? 1);
  const random = new Random(seed);
  const parts =
    `select insert into t values update set delete from for where begin set_config my.f f count now ( ) , . ; = $1 $2 ` +
    `a1 a2 1 22 1.5 1e5 0x1F 1_0 'x' 'set' 'it''s' E'a' N'b' "a" "1" "a1" "set_config" $$ $$ -- /* */ - / \\ ' " ` +
    `null true limit in pg_catalog lastval savepoint s1 fetch 5 \x02 é`;
  const words = parts.split(" ");
  const together = await Facts.load();
  together.addSafeFunctions(safe);
  let found = 0;
  for (let round = 0; round < 20_000; round++) {
    const start = random.pick([
      "select ",
      "select ",
      "insert into t values (",
      "update t set a = ",
      "",
      "set a = ",
    ]);
    const space = random.pick([" ", " ", ""]);
    const text = start + Array.from({ length: random.below(5) }, () => random.pick(words)).join(space);
    const bytes = Buffer.from(`${text}\0Q\0'1`);
    const end = Buffer.byteLength(text);
    const { hits } = together.counts;
    const got = together.query(bytes, 0, end);
    found += together.counts.hits - hits;
    const alone = new Facts();
    alone.addSafeFunctions(safe);
    const wanted = { facts: alone.of(bytes, 0, end), fingerprint: fingerprintOf(bytes, 0, end) };
    if (
      got.fingerprint !== wanted.fingerprint ||
      JSON.stringify(got.facts) !== JSON.stringify(wanted.facts)
    ) {
      t.same({ facts: got.facts, fingerprint: got.fingerprint }, wanted, `seed ${seed}: ${text}`);
      return;
    }
  }
  t.ok(found > 2_000, `control: ${found} texts were known`);
});

t.test("functions that turn out to be safe are looked at again", async (t) => {
  const facts = await Facts.load();
  const bytes = Buffer.from("select now()");
  t.not(facts.query(bytes, 0, bytes.length).facts, plainRead);
  facts.addSafeFunctions(safe);
  t.equal(facts.query(bytes, 0, bytes.length).facts, plainRead);
});

t.test("no byte in a quoted name stands for a constant", async (t) => {
  t.equal(after('select "\x01"', 'select "7"'), undefined);
  t.equal(after('select "abc\x02"', `select "abc''"`), undefined);
});
