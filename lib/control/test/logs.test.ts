/** Which logs and lines `quorate logs` shows, without a running cluster. */
import { mkdirSync, mkdtempSync, rmSync, statSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { dateLines, matchesFilter, searchLog } from "@quorate/common/log-search.ts";
import t from "tap";
import { openCluster, paths, writeCluster } from "../src/providers/local/files.ts";
import { planCluster } from "../src/providers/local/plan.ts";
import { deployLocally } from "../src/providers/local/provider.ts";
import { type Event, reportingTo } from "../src/report.ts";
import { readComponentLine } from "../src/status/log-lines.ts";
import { filterOf, type LogOptions, logs } from "../src/status/logs.ts";

t.test("the gateway's log is shown by its id, and among those of the whole cluster", async (t) => {
  const dir = mkdtempSync(path.join(tmpdir(), "quorate-logs-"));
  t.teardown(() => rmSync(dir, { recursive: true }));
  writeCluster(dir, planCluster({ cluster: "main", binDir: "/bin" }));
  const line = { level: "info", time: new Date(), component: "gateway", msg: "a login failed" };
  writeFileSync(paths.gatewayLog(dir, "g1"), `${JSON.stringify(line)}\n`);
  for (const id of ["g1", undefined]) {
    const events: Event[] = [];
    await reportingTo({ event: (event) => void events.push(event) }, () =>
      logs(deployLocally(openCluster(dir)), id, {}),
    );
    t.match(events, [{ kind: "log", line: { source: "g1", text: /a login failed/ } }]);
  }
  await t.rejects(logs(deployLocally(openCluster(dir)), "g9", {}), /o3, g1/);
});

const ownLine = (time: string, level: string, msg: string): string =>
  `${JSON.stringify({ level, time: `2026-01-02T${time}:00.000Z`, component: "sidecar", msg })}\n`;

t.test("filters by time and level reach into rotated files, and keep an entry whole", async (t) => {
  const dir = mkdtempSync(path.join(tmpdir(), "quorate-logs-"));
  t.teardown(() => rmSync(dir, { recursive: true }));
  writeCluster(dir, planCluster({ cluster: "main", binDir: "/bin" }));
  const [own, postgres] = [paths.sidecarLog(dir, "n1"), paths.postgresLog(dir, "n1")];
  for (const file of [own, postgres]) {
    mkdirSync(path.dirname(file), { recursive: true });
  }
  writeFileSync(`${own}.1`, ownLine("02:00", "error", "early") + ownLine("03:00", "warn", "rotated"));
  const filler = ownLine("04:00", "info", "filler ".repeat(30)).repeat(12_000);
  writeFileSync(own, `${ownLine("03:10", "info", "calm")}a crash\n${filler}`);
  writeFileSync(
    postgres,
    [
      "2026-01-02 03:05:00.000 UTC [7] app@app ERROR:  failed",
      "2026-01-02 03:05:00.000 UTC [7] app@app STATEMENT:  select",
      "\t1",
      "2026-01-02 03:06:00.000 UTC [8] LOG:  fine",
      "2026-01-02 03:06:00.000 UTC [8] DETAIL:  very\n",
    ].join("\n"),
  );
  const shown = async (options: LogOptions): Promise<string[]> => {
    const events: Event[] = [];
    await reportingTo({ event: (event) => void events.push(event) }, () =>
      logs(deployLocally(openCluster(dir)), "n1", options),
    );
    return events.map((event) => (event.kind === "log" ? event.line.text.replace(/.*\s/, "") : event.kind));
  };
  const [since, until] = ["2026-01-02 02:30", "2026-01-02 04:30 +01"];
  t.same(await shown({ since, until }), [
    "rotated",
    "failed",
    "select",
    "1",
    "fine",
    "very",
    "calm",
    "crash",
  ]);
  t.same(await shown({ level: "error" }), ["early", "failed", "select", "1", "crash"]);
  t.same(await shown({ level: "warn", lines: 2, until: "2026-01-02 03:01" }), ["early", "rotated"]);
  t.equal((await shown({})).length, 100);
  t.equal((await shown({ since })).at(-1), "warning", "it says that lines are left out");
  await t.rejects(shown({ since: "soon" }), /--since soon: give a time/);
  await t.rejects(shown({ since: until, until: since }), /later than --until/);
});

t.test("a search in pieces finds what one reading of the whole file finds", async (t) => {
  const file = path.join(mkdtempSync(path.join(tmpdir(), "quorate-logs-")), "postgres.log");
  t.teardown(() => rmSync(path.dirname(file), { recursive: true }));
  const lines = Array.from({ length: 1_500 }, (_, at) => {
    const prefix = `${new Date(1e12 + at * 1_000).toISOString().replace("T", " ").slice(0, -1)} UTC [1] `;
    const rest = Array.from({ length: at % 7 }, () => `\t${"é".repeat(at % 311)}`);
    return [`${prefix}${at % 3 === 0 ? "ERROR" : "LOG"}:  ${at}`, `${prefix}STATEMENT:  x`, ...rest];
  }).flat();
  writeFileSync(file, `${lines.join("\n")}\nunfinished`);
  for (const filter of [
    {},
    { level: "error" },
    { sinceMs: 1e12 + 700_000, untilMs: 1e12 + 900_000 },
  ] as const) {
    const expected = dateLines(lines).filter((line) => matchesFilter(line, filter));
    const found = await searchLog(file, { ...filter, maxLines: 100_000 });
    t.ok(JSON.stringify(found.lines) === JSON.stringify(expected), JSON.stringify(filter));
    t.equal(found.offset, statSync(file).size - "unfinished".length);
  }
});

t.test("an age and a time of day are in the past", async (t) => {
  const nowMs = Date.parse("2026-01-02T10:00Z");
  const since = (text: string) =>
    new Date(filterOf({ since: text }, nowMs).sinceMs ?? 0).toISOString().slice(5, 16);
  t.same(["30min", "2 hours ago", "03:00", "23:00"].map(since), [
    "01-02T09:30",
    "01-02T08:00",
    "01-02T03:00",
    "01-01T23:00",
  ]);
});

t.test("a timeout is one line, and a mistake keeps its stack", async (t) => {
  const textOf = (err: object) =>
    readComponentLine("n1", JSON.stringify({ level: "warn", msg: "m", err }), 0).text;
  const timeout = { type: "Error", message: "Query read timeout", stack: "Error\n    at f" };
  t.equal(textOf(timeout), 'WARN  m err="Query read timeout"');
  t.equal(textOf({ ...timeout, message: "no", cause: timeout }), 'WARN  m err="no: Query read timeout"');
  t.match(textOf({ ...timeout, type: "TypeError", message: "x is undefined" }), "at f");
});
