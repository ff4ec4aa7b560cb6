/** What a session on shards must see as on one server: the files of COPY, the order of a key's ids, and its own commits. */
import { poll } from "@quorate/common";
import { major } from "@quorate/lab/version.ts";
import { message } from "@quorate/wire/build.ts";
import { fe } from "@quorate/wire/codec.ts";
import type pg from "pg";
import { test } from "tap";
import { Leg } from "../src/shards/leg.ts";
import { failure } from "../src/shards/messages.ts";
import { wire } from "./lib/raw-client.ts";
import { type Step, startTwins } from "./lib/twins.ts";

/** `data`: one character for each byte. It is sent in parts of `size`. */
function copy(rest: string, data: string, size = 7): Step {
  const bytes = Buffer.from(data, "latin1");
  const parts = Array.from({ length: Math.ceil(bytes.length / size) }, (_, at) =>
    message(fe.copyData, bytes.subarray(at * size, (at + 1) * size)),
  );
  return [wire.query(`copy ${rest}`), ...parts, wire.copyDone()];
}

const lines = (count: number, line: (n: number) => string): string =>
  Array.from({ length: count }, (_, at) => `${line(at + 1)}\n`).join("");

const value = async (client: pg.Client, text: string): Promise<unknown> =>
  (await client.query({ text, rowMode: "array" })).rows[0]?.[0];

test("a session on shards", async (t) => {
  const { same, errorsOf, client, servers, onEach } = await startTwins(t);
  const keys = { ints: "int", names: "text", codes: "code", days: "date", moments: "timestamptz" };
  await same(t, [
    "create domain code as varchar(3); create table serials (k serial, n int, note text)",
    ...Object.entries(keys).map(
      ([table, type]) => `create table ${table} (k ${type} not null, n int, note text default 'none')`,
    ),
  ]);
  const placing = [...Object.keys(keys), "serials"].map((table) => `quorate.shard_table('${table}', 'k')`);
  t.equal(await errorsOf(`select ${placing}`), "");
  const drain = (table: string): string[] => [`select * from ${table} order by n, k`, `truncate ${table}`];

  await t.test("COPY takes keys that only PostgreSQL can read", async (t) => {
    // In Shift JIS the second bytes of these are a backslash and a bar.
    const sjis = (n: number) => `\x95\x5c${n}\x83\x7c\xb1|${n}|\x83\x5c`;
    await same(t, [
      copy(
        "ints from stdin",
        lines(12, (n) => `${["0x1F", "1_0", "\\t5", "0o"][n % 4]}${n % 8}\t${n}\ta`),
      ),
      ...drain("ints"),
      copy(
        "ints from stdin (default 'D')",
        lines(6, (n) => `${n}\t${n}\tD`),
      ),
      ...drain("ints"),
      copy(
        "names from stdin (format csv, encoding 'win1252')",
        lines(12, (n) => `Jos\xe9 \x80${n},${n},a`),
      ),
      copy(
        "names from stdin (encoding 'win1252')",
        lines(9, (n) => `\\303\\251${n}\t${n + 20}\ta`),
      ),
      copy("names from stdin (delimiter '|', encoding 'sjis')", lines(12, sjis), 1),
      copy("names (note, n, k) from stdin (format csv, delimiter '|', encoding 'sjis')", lines(12, sjis), 1),
      copy(
        "names from stdin",
        lines(9, (n) => `${n}  \t${n + 40}\ta`),
      ),
      "select n, count(*) from names group by n order by n",
      "select k, note from names where n = 1 order by 1; truncate names",
      copy(
        "codes from stdin",
        lines(12, (n) => `${n}     \t${n}\ta`),
      ),
      ...drain("codes"),
      "set datestyle = 'ISO, DMY'; set timezone = 'Asia/Tokyo'",
      copy(
        "days from stdin csv",
        lines(12, (n) => `${n % 3 === 0 ? `2026-01-1${n / 3}` : ` 3/${n}/2026`},${n},a`),
      ),
      ...drain("days"),
      copy(
        "moments from stdin csv",
        lines(12, (n) => `${n}/4/2026 10:00${n % 2 ? " UTC" : ""},${n},a`),
      ),
      ...drain("moments"),
      copy(
        "moments from stdin csv",
        lines(30_000, (n) => `2026-01-01 10:00:00.${n},${n},a`),
        65_536,
      ),
      "select count(*), max(k) from moments; truncate moments",
      copy("moments from stdin csv", "now,1,a\n"),
      "select count(*) from moments; reset all",
    ]);
  });

  await t.test("errors of COPY name the line of the file", async (t) => {
    const bad = (n: number) => `${n},${n >= 900 ? "x" : n},${n % 50 === 2 ? '"a\nb"' : "a"}`;
    await same(
      t,
      [
        copy("ints from stdin csv", lines(950, bad), 8192),
        copy("ints from stdin csv header", lines(950, bad).replaceAll("\n", "\r\n"), 8192),
        copy(
          "days from stdin csv",
          lines(12, (n) => `${n}/${n === 11 ? 40 : 1}/2026,${n},a`),
        ),
        copy(
          "names from stdin (encoding 'win1252')",
          lines(12, (n) => `${n === 9 ? "\x81" : "\xe9"}${n}\t1\ta`),
        ),
        copy(
          "serials (n, note) from stdin csv header",
          lines(60, (n) => `${n === 55 ? "x" : n},${"a".repeat(99_000)}`),
          65_536,
        ),
        "select count(*) from ints, days, names, serials",
      ],
      5,
    );
    const mixed = copy("ints from stdin", "1\t1\ta\n2\t2\ta\n3\t3\ta\r\n");
    t.match(await errorsOf(mixed), /22P04.*COPY ints, line 3/);
  });

  await t.test("ON_ERROR skips and counts over all shards", async (t) => {
    const data = lines(12, (n) => `${n},${n % 2 ? "x" : n},a`);
    await same(t, [
      copy(
        "days from stdin (format csv, on_error ignore, log_verbosity verbose)",
        "1/2/2026,1,a\n1/3/2026,2,a\n1/4/2026,2,a\nn/a,3,a\n",
      ),
      copy("ints from stdin (format csv, on_error ignore)", `A-17,1,a\n${data}`),
      ...(major < 18 ? [] : [copy("ints from stdin (format csv, on_error ignore, reject_limit 6)", data)]),
      ...drain("ints"),
    ]);
    for (const verbosity of major < 18 ? [] : ["default", "silent"]) {
      const options = `format csv, on_error ignore, reject_limit 5, log_verbosity ${verbosity}`;
      t.match(await errorsOf(copy(`ints from stdin (${options})`, data)), /22P02.*REJECT_LIMIT \(5\)/);
    }
    t.same(await onEach("select count(*)::int from ints"), [0, 0, 0]);
  });

  await t.test("the ids of one key rise", async (t) => {
    const [app, ...admins] = [
      await client(),
      ...(await Promise.all(servers.map((each) => each.connect("", "app")))),
    ];
    let ended = false;
    // In the place of the sidecars.
    const handOut = async (): Promise<boolean> => {
      for (const admin of admins.slice(1)) {
        for (const { sequence, count } of (await admin.query("select * from quorate.wanted_blocks()")).rows) {
          const block = await admins[0]?.query("select * from quorate.take_block($1, $2)", [sequence, count]);
          await admin.query("select quorate.add_block($1, $2, $3)", [
            sequence,
            block?.rows[0].low,
            block?.rows[0].high,
          ]);
        }
      }
      return ended;
    };
    const handing = poll(handOut, { what: "the end of the test", timeoutMs: 300_000 });
    t.teardown(async () => {
      ended = true;
      await handing;
      await Promise.all(admins.map((each) => each.end()));
    });
    await app.query(`create table notes (k int, id bigserial, no int generated always as identity, step int);
      select quorate.shard_table('notes', 'k'); insert into notes (k, step) select generate_series(1, 6), 0`);
    const all = [1, 2, 3, 4, 5, 6];
    const forms = [
      (step: number) =>
        all.map(
          (k) => `insert into notes (k, step) select * from unnest('{${k}}'::int[], '{${step}}'::int[])`,
        ),
      (step: number) => [`insert into notes (k, step) select generate_series(1, 6), ${step} returning id`],
      (step: number) => [`insert into notes (k, step) values ${all.map((k) => `(${k} + 0, ${step})`)}`],
      (step: number) => [
        `insert into notes (k, step) select g, ${step} from generate_series(1, 6) g order by g`,
      ],
      (step: number) => [
        copy(
          "notes (k, step) from stdin",
          lines(6, (k) => `${k}\t${step}`),
        ),
      ],
    ];
    const plain = (step: number) => all.map((k) => `insert into notes (k, step) values (${k}, ${step})`);
    for (const [at, form] of [plain, ...forms.flatMap((each) => [each, plain])].entries()) {
      for (const step of form(at + 1)) {
        t.equal(await errorsOf(step), "");
      }
    }
    const stepsBy = (column: string, k: number) =>
      value(app, `select array_agg(step order by ${column}) from notes where k = ${k}`);
    for (const k of all) {
      const steps = Array.from({ length: 12 }, (_, at) => at);
      t.same([await stepsBy("id", k), await stepsBy("no", k)], [steps, steps], `key ${k}`);
    }
    t.same(
      await value(app, "select array_agg(k order by id) from notes where step = 8"),
      all,
      "ORDER BY holds over shards",
    );

    const fetches: [string, ...string[]][] = [
      ["select nextval('notes_id_seq')"],
      ["select nextval('public.\"notes_id_seq\"'::regclass)"],
      ["select nextval(pg_get_serial_sequence('notes', 'id'))"],
      ["select nextval($1)", "notes_id_seq"],
      ["select nextval(oid) from pg_class where relname = 'notes_id_seq'"],
    ];
    for (const [text, ...values] of fetches) {
      for (const k of all) {
        await app.query(k % 2 ? "begin" : "select");
        const fetched = Number((await app.query(text, values)).rows[0].nextval);
        await app.query("insert into notes (k, id) values ($1, $2)", [k, fetched]);
        const next = Number(await value(app, `insert into notes (k) values (${k}) returning id`));
        await app.query(k % 2 ? "commit" : "select");
        t.ok(next > fetched, `${text}, then key ${k}`);
      }
    }
  });

  await t.test("a commit that a shard has missed is finished before its next statement", async (t) => {
    const [app, other] = [await client(), await client()];
    const { request } = Leg.prototype;
    t.teardown(() => Object.assign(Leg.prototype, { request }));
    let losing = false;
    Leg.prototype.request = async function (bytes, options) {
      return losing && bytes.includes("COMMIT PREPARED")
        ? { end: undefined, error: failure({ code: "08006", message: "the shard was lost" }) }
        : request.call(this, bytes, options);
    };
    const prepared = async () => (await onEach("select count(*)::int from pg_prepared_xacts")).join();
    const deleted = async (by: pg.Client): Promise<number> => {
      let count = 0;
      for (let k = 1; k <= 12; k++) {
        count += (await by.query(`delete from ints where k = ${k}`)).rowCount ?? 0;
      }
      return count;
    };
    for (const reader of [app, other]) {
      t.equal(await deleted(reader), 0, "the next ones are known statements");
      losing = true;
      await app.query("insert into ints select generate_series(1, 12)");
      t.equal(await prepared(), "0,1,1", "control: it is acknowledged, and not finished");
      await t.rejects(deleted(reader), { code: "40001", message: /has not yet finished an earlier commit/ });
      losing = false;
      const left = Number(await value(reader, "select count(*) from ints"));
      t.ok(left >= 6);
      t.equal(await deleted(reader), left);
      t.equal(await prepared(), "0,0,0");
    }
  });
});
