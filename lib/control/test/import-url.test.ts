import { readFileSync } from "node:fs";
import path from "node:path";
import { test } from "tap";
import { parseSources } from "../src/import/url.ts";

const parseSource = (...given: Parameters<typeof parseSources>) => parseSources(...given)[0];
const nowhere = { HOME: "/nonexistent" };

test("the parts of a URL", async (t) => {
  t.match(
    parseSource("postgresql://a%40b:p%2F%40ss+,x@[::1]:6432/my%20shop?connect_timeout=5", undefined, nowhere),
    {
      source: { host: "::1", port: 6432, user: "a@b", database: "my shop", sslmode: "prefer" },
      secret: { password: "p/@ss+,x" },
    },
  );
  const environment = { ...nowhere, PGPASSWORD: "variable", PGSSLMODE: "require", PGUSER: "other" };
  t.match(parseSource("postgres://me@db", undefined, environment), {
    source: { port: 5432, user: "me", database: "me", sslmode: "require" },
    secret: { password: "variable" },
  });
  t.match(
    parseSource("postgres://db/shop?password=a+b&sslrootcert=system", undefined, {
      ...environment,
      PGSSLMODE: "",
    }),
    {
      source: { user: "other", sslmode: "verify-full" },
      secret: { password: "a+b" },
    },
  );
});

test("another machine is verified, unless the URL names a mode", async (t) => {
  const modeOf = (url: string) => parseSource(url, undefined, nowhere)?.source.sslmode;
  t.equal(modeOf("postgres://me@db/shop"), "verify-full");
  t.equal(modeOf("postgres://me@localhost,db/shop"), "verify-full");
  t.equal(modeOf("postgres://me@db/shop?sslmode=prefer"), "prefer");
});

test("keywords, what providers put into URLs, and what quorate url prints", async (t) => {
  t.match(
    parseSource("host = db user=me dbname='my \\'shop' password=a\\ b keepalives=1", undefined, nowhere),
    {
      source: { host: "db", port: 5432, user: "me", database: "my 'shop" },
      secret: { password: "a b" },
    },
  );
  t.match(
    parseSource("postgres://me@db?channel_binding=require&options=endpoint%3Done", undefined, nowhere),
    {
      source: { needsChannelBinding: true, options: "endpoint=one" },
    },
  );
  t.match(
    parseSources("postgres://me@a:1,[::1],c:3/shop?target_session_attrs=read-write", undefined, nowhere),
    [
      { source: { host: "a", port: 1 } },
      { source: { host: "::1", port: 5432 } },
      { source: { host: "c", port: 3 } },
    ],
  );
});

test("files are read here, also libpq's usual ones", async (t) => {
  const home = t.testdir({
    password: "from a file\n",
    "ca.pem": "named",
    ".postgresql": { "root.crt": "usual" },
  });
  const read = (query: string) =>
    parseSource(`postgres://me:other@db/shop?${query}`, path.join(home, "password"), { HOME: home });
  t.match(read("sslmode=verify-ca"), {
    source: { rootCert: "usual" },
    secret: { password: /^from a file$/ },
  });
  t.equal(
    read(`sslrootcert=${home}/ca.pem`)?.source.rootCert,
    readFileSync(path.join(home, "ca.pem"), "utf8"),
  );
  t.equal(read("sslrootcert=system")?.source.rootCert, undefined);
});

test("a bad URL is explained, and its password isn't repeated", async (t) => {
  const refusals = {
    "host=db password='hush": /can't be read/,
    hush: /can't be read/,
    "postgres://me:hush@hush@db/shop": /%40/,
    "postgres://me:hush/hush@db/shop": /can't be read/,
    "postgres://me:12/hush@db": /can't be read/,
    "postgres://me:hush%@db/shop": /%25/,
    "host=a,b,c port=1,2 user=me password=hush": /valid port/,
    "postgres://me:hush@db:70000/shop": /valid port/,
    "postgres://db/shop": /needs a user/,
    "postgres://me:hush@/shop?host=/tmp": /socket/,
    "postgres://me:hush@db/shop?gssencmode=require": /gssencmode: leave it out/,
    "postgres://me:hush@db/shop?channel_binding=yes": /one of disable/,
    "postgres://me:hush@db/shop?sslmode=yes": /one of disable/,
    "postgres://me:hush@db/shop?sslmode=verify-full": /needs sslrootcert/,
    "postgres://me:hush@db/shop?sslmode=require&sslrootcert=system": /needs sslmode=verify-full/,
    "postgres://me:hush@db/shop?sslrootcert=/nonexistent": /can't read sslrootcert/,
  };
  for (const [url, refusal] of Object.entries(refusals)) {
    const message = new RegExp(`^(?!.*hush).*${refusal.source}`);
    t.throws(() => parseSource(url, undefined, nowhere), message, url);
  }
});
