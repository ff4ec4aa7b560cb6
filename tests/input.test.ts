// needs: postgres
/** What Quorate reads of people's input means what it means to PostgreSQL. */
import path from "node:path";
import { formatMoment, parseDuration, parseMoment, parseSize, run } from "@quorate/common";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import { scramVerifier } from "@quorate/wire/scram.ts";
import pg from "pg";
import tap, { test } from "tap";

const postgres = await startPostgres({ timezone: "'UTC'" });
const client = new pg.Client({ host: postgres.socket, port: postgres.port, user: "postgres" });
await client.connect();
tap.teardown(() => client.end().then(postgres.stop));

/** The texts that we read otherwise than this expression of `text` does. */
async function differing(texts: string[], expression: string, ours: (text: string) => unknown) {
  const { rows } = await client.query(
    `select text, (${expression})::text as theirs from unnest($1::text[]) text`,
    [texts],
  );
  return rows
    .map((row) => ({ ...row, ours: String(ours(row.text)) }))
    .filter((row) => row.ours !== row.theirs);
}

test("moments", async (t) => {
  // The clocks change on the last four, in Europe or in America.
  const days = ["2026-11-21", "2028-02-29", "2026-03-29", "2026-10-25", "2026-03-08", "2026-11-01"];
  const times = ["", "9:05", "01:30", "03:00:00", "13:05:31.123456", "13:05:31.1234567"];
  const zones = [
    "",
    "+2",
    "-08",
    "+0530",
    "UTC",
    "GMT",
    "Z",
    "+05:45",
    "Europe/Berlin",
    "america/new_york",
    "Asia/Kolkata",
    "Australia/Lord_Howe",
    "Etc/GMT+2",
  ];
  const texts = [
    ...days.flatMap((day) => times.flatMap((time) => zones.map((zone) => `${day} ${time} ${zone}`))),
    ...[
      "2026-11-21T13:05:31Z",
      "2026-11-21T13:05:31.5-03:30",
      "20261121T130531Z",
      "2026-11-21 13:05+2",
      "2026-10-25 02:30 Europe/Berlin",
    ],
  ];
  const micros = "(extract(epoch from text::timestamptz) * 1e6)::bigint";
  t.same((await differing(texts, micros, parseMoment)).slice(0, 10), []);
  const printed = texts.map((text) => formatMoment(parseMoment(text) ?? 0n));
  t.same((await differing(printed, micros, parseMoment)).slice(0, 10), [], "and what we print");
  t.equal((await differing(["2026-11-21 13:05 +1"], micros, () => 0)).length, 1, "control");
});

test("durations and sizes", async (t) => {
  const durations = [
    "250ms",
    "1.5s",
    "5m",
    "5min",
    "90 mins",
    "2h",
    "1 hr",
    "1d",
    "2 weeks",
    "1 day 02:00:00",
    "PT1H5M",
  ];
  t.same(
    await differing(durations, "(extract(epoch from text::interval) * 1000)::bigint", parseDuration),
    [],
  );
  t.same(
    await differing(["512 bytes", "1 B", "8kB", "20 mb", "0.5GB", ".5TB"], "pg_size_bytes(text)", parseSize),
    [],
  );
});

test("libpq logs in with a password whose verifier we have made", async (t) => {
  await client.query("create role alice login");
  const login = (password: string) =>
    run(
      path.join(postgres.build.bin, "psql"),
      ["-Xwc", "select", `host=127.0.0.1 port=${postgres.port} user=alice dbname=postgres`],
      {
        env: { PGPASSWORD: password },
      },
    );
  // Composed and not; characters that SASLprep maps, drops, and refuses; both directions of writing.
  for (const password of [
    "pässword",
    "pa\u0308ss",
    "\u2168\u00a0ﬁ",
    "soft\u00adhyphen",
    "\u00ad",
    "ﬁ🔑",
    "שלום ﬁ",
    "密码",
  ]) {
    await client.query(`alter role alice password '${scramVerifier(password)}'`);
    await t.resolves(login(password), password);
  }
  await t.rejects(login("other"), "control");
});
