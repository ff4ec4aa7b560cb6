import { writeFileSync } from "node:fs";
import path from "node:path";
import t from "tap";
import { latestOfTlsFiles, newAuthority, poll, watchTlsFiles } from "../src/index.ts";

t.test("a renewed certificate with many watchers doesn't stop the process", async (t) => {
  const file = path.join(t.testdir(), "all.pem");
  const renew = async (): Promise<void> => {
    const { cert, key } = await newAuthority("test");
    writeFileSync(file, `${cert}\n${key}`);
  };
  await renew();
  const watchers = 300;
  let told = 0;
  let toldAtNextTurn: number | undefined;
  const changed = (): void => {
    told++;
    setImmediate(() => (toldAtNextTurn ??= told));
  };
  for (let each = 0; each < watchers; each++) {
    t.teardown(watchTlsFiles({ ca: file, cert: file, key: file }, changed));
  }
  await renew();
  await poll(() => told === watchers && toldAtNextTurn, { what: "all watchers", timeoutMs: 60_000 });
  t.ok(Number(toldAtNextTurn) < watchers);
});

t.test("a TLS context is made once for each certificate, and never of half a renewal", async (t) => {
  const file = path.join(t.testdir(), "all.pem");
  const [old, renewed] = [await newAuthority("old"), await newAuthority("renewed")];
  let made = 0;
  const latest = latestOfTlsFiles({ ca: file, cert: file, key: file }, () => ++made);
  t.throws(latest, { code: "ENOENT" });
  const seen = [old, old, { ...old, cert: renewed.cert }, renewed].map(({ cert, key }) => {
    writeFileSync(file, `${cert}\n${key}`);
    return latest();
  });
  t.same(seen, [1, 1, 1, 2]);
});
