import { test } from "tap";
import { quoteConfigValue, quoteIdentifier, quoteLiteral, quoteReplicationLiteral } from "../src/quote.ts";

test("an identifier is always quoted, and only its double quotes are doubled", async (t) => {
  t.equal(quoteIdentifier("select"), '"select"');
  t.equal(quoteIdentifier(`A "b" 'c' \\ $&`), `"A ""b"" 'c' \\ $&"`);
});

test("a literal doesn't depend on standard_conforming_strings", async (t) => {
  t.equal(quoteLiteral(""), "''");
  t.equal(quoteLiteral(`it's "$&"`), `'it''s "$&"'`);
  t.equal(quoteLiteral("\\'; drop table t; --"), "E'\\\\''; drop table t; --'");
});

test("the replication protocol takes a backslash as it is", async (t) => {
  t.equal(quoteReplicationLiteral("a\\'b"), "'a\\''b'");
});

test("a value of postgresql.conf stays on one line", async (t) => {
  t.equal(quoteConfigValue("a\\'\nb"), "'a\\\\''\\nb'");
});
