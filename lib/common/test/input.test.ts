import path from "node:path";
import { test } from "tap";
import {
  formatBytes,
  formatMoment,
  isPassword,
  parseDuration,
  parseMoment,
  parseSize,
  readPasswordFile,
} from "../src/index.ts";

const nowMs = Date.UTC(2026, 10, 21, 12);

test("moments count from now only if they say so", async (t) => {
  const moments = {
    now: "2026-11-21 12:00:00.000+00",
    "52 s ago": "2026-11-21 11:59:08.000+00",
    "2 hours ago": "2026-11-21 10:00:00.000+00",
    "an hour ago": "2026-11-21 11:00:00.000+00",
    "1h30min ago": "2026-11-21 10:30:00.000+00",
    "today 3:00 Europe/Berlin": "2026-11-21 02:00:00.000+00",
    yesterday: "2026-11-20 12:00:00.000+00",
    "Yesterday 14:30": "2026-11-20 14:30:00.000+00",
    "2026-11-21 13:05:31.123456+00": "2026-11-21 13:05:31.123456+00",
    "2026-11-21 14:05:31.000001 +0100": "2026-11-21 13:05:31.000001+00",
  };
  for (const [text, wanted] of Object.entries(moments)) {
    t.equal(formatMoment(parseMoment(text, nowMs) ?? 0n), wanted, text);
  }
  t.equal(parseMoment("2 hours ago"), undefined);
  t.equal(parseMoment("yesterday 14:30"), undefined);
});

test("what is no moment, or could be several, is refused", async (t) => {
  const days = [
    "2026-11-31",
    "2027-02-29",
    "2026-13-01",
    "2026-00-10",
    "2026-11-00",
    "03/04/2026",
    "26-11-21",
    "21 Nov 2026",
  ];
  const times = ["24:00", "24:00:01", "13:60", "23:59:60", "1:05 pm", "13", "13:5", "13:05:31:07"];
  const zones = [
    "IST",
    "CST",
    "CET",
    "EST",
    "+130",
    "+01:60",
    "UTC+2",
    "+16",
    "Europe/Atlantis",
    "+01 UTC",
    "constructor",
    "2025",
  ];
  const texts = [
    ...days.map((day) => `${day} 13:05`),
    ...times.map((time) => `2026-11-21 ${time}`),
    ...zones.map((zone) => `2026-11-21 13:05 ${zone}`),
    // The clocks skip this hour.
    "2026-03-29 02:30 Europe/Berlin",
    ...["2026-11-21-08", "2026-11-21 1305", "2026-11-21 2026-01-01T00:00[Asia/Tokyo]", "20261121T235960Z"],
    ...["", "13:05", "ago", "1 month ago", "-2 hours ago", "9999999 weeks ago", "soon"],
  ];
  t.same(
    texts.filter((text) => parseMoment(text, nowMs) !== undefined),
    [],
  );
});

test("durations", async (t) => {
  const ms = {
    0: 0,
    "500ms": 500,
    "1.5 s": 1_500,
    "5m": 3e5,
    "5min": 3e5,
    "5 Minutes": 3e5,
    PT5M: 3e5,
    "1d": 864e5,
  };
  const sums = { "1h30m": 54e5, "1 h 30 min": 54e5, "01:30:00": 54e5, "1 day 01:00:00": 9e7, P1DT1H: 9e7 };
  for (const [text, wanted] of Object.entries({ ...ms, ...sums })) {
    t.equal(parseDuration(text), wanted, text);
  }
  const bad = ["", "5", "m", "-5m", "5 months", "P5M", "1,5h", "1h30", "1e3s", "5m; drop", "1:30", "P"];
  t.same(
    bad.filter((text) => parseDuration(text) !== undefined),
    [],
  );
});

test("sizes", async (t) => {
  for (const text of [
    "20MB",
    "20 MB",
    "20M",
    "20MiB",
    "20Mi",
    "20mb",
    "20480kB",
    formatBytes(20 * 2 ** 20),
  ]) {
    t.equal(parseSize(text), 20 * 2 ** 20, text);
  }
  t.same(["0.5GB", "512 bytes"].map(parseSize), [2 ** 29, 512]);
  t.same(
    ["", "20", "MB", "-1MB", "1,5GB", "20Mbit", "9999PB"].filter((text) => parseSize(text) !== undefined),
    [],
  );
});

test("a password is the same in every file that an editor saves", async (t) => {
  const password = " pässword ";
  const files = {
    plain: password,
    windows: `\ufeff${password}\r\n\r\n`,
  };
  const dir = t.testdir({ ...files, two: "a\nb\n" });
  for (const name of Object.keys(files)) {
    t.equal(readPasswordFile(path.join(dir, name)), password, name);
  }
  t.same([password, readPasswordFile(path.join(dir, "two")), ""].map(isPassword), [true, false, false]);
});
