import { chmod, mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import path from "node:path";
import { messageOf } from "@quorate/common";
import { type Test, test } from "tap";
import { applyChanges, unpackSource } from "../lib/postgres/build.ts";
import { chooseRelease, distributionReleases, parseReleases } from "../lib/postgres/minors.ts";
import { readChanges } from "../lib/postgres/plan.ts";
import { defaultRelease } from "../lib/postgres/release.ts";
import { ensureSource } from "../lib/postgres/source.ts";
import { silent } from "../lib/progress.ts";
import { repoRoot } from "../lib/repo.ts";

const sha256 = "a".repeat(64);
const release = (version: string) => ({ major: 18, version, sha256 });
const fail = () => Promise.reject(new Error("not in reach"));
const offline = { distributionReleases: fail, ensureSource: fail };
const offering = (...versions: string[]) => ({
  ...offline,
  distributionReleases: async () => versions.map(release),
});

async function temporary(t: Test): Promise<string> {
  const directory = await mkdtemp(path.join(tmpdir(), "quorate-test-"));
  t.teardown(() => rm(directory, { recursive: true, force: true }));
  await chmod(directory, 0o755);
  return directory;
}

async function withEmptyCache(t: Test, wanted: string): Promise<void> {
  const own = {
    QUORATE_CACHE_DIR: await temporary(t),
    QUORATE_SOURCE_DIR: "",
    QUORATE_POSTGRES_VERSION: wanted,
  };
  t.intercept(process, "env", { value: { ...process.env, ...own } });
}

test("releases are sorted by number; betas and weak checksums don't count", async (t) => {
  const line = (version: string, sum = sha256) => ` ${sum} 1 postgresql-18_${version}.orig.tar.bz2\n`;
  const text = line("18.9") + line("18.10") + line("18~rc1") + line("18.11", "b".repeat(32));
  t.same(parseReleases(text, 18), [release("18.10"), release("18.9")]);
});

test("a newer minor stands in only when the pinned one is gone", async (t) => {
  await withEmptyCache(t, "");
  const newer = offering("18.99");
  t.equal(await chooseRelease(defaultRelease, true, silent, newer), defaultRelease);
  t.equal(
    await chooseRelease(defaultRelease, false, silent, { ...newer, ensureSource: async () => "" }),
    defaultRelease,
  );
  await t.rejects(
    chooseRelease(defaultRelease, false, silent, offering("18.0")),
    /not in reach/,
    "never an older one",
  );
  t.same(await chooseRelease(defaultRelease, false, silent, newer), release("18.99"));
  t.same(await chooseRelease(defaultRelease, false, silent, offline), release("18.99"), "it is remembered");
});

test("the newest minor can be asked for", async (t) => {
  await withEmptyCache(t, "newest");
  t.same(await chooseRelease(defaultRelease, true, silent, offering("18.99", "18.98")), release("18.99"));
  t.same(await chooseRelease(defaultRelease, true, silent, offline), release("18.99"));
});

test("nothing stands in for a minor that was named", async (t) => {
  await withEmptyCache(t, "18.98");
  await t.rejects(
    chooseRelease(defaultRelease, true, silent, offering("18.99")),
    /the distribution has 18\.99/,
  );
  t.same(await chooseRelease(defaultRelease, true, silent, offering("18.99", "18.98")), release("18.98"));
});

test("the patches apply to the distribution's newest minor", { timeout: 900_000 }, async (t) => {
  const newest = await distributionReleases(defaultRelease.major).then(
    ([first]) => first ?? "it lists no release",
    messageOf,
  );
  if (typeof newest === "string") {
    t.pass("not tried", { skip: newest !== "" && `no source from the distribution: ${newest}` });
    return;
  }
  const tree = await temporary(t);
  const log = path.join(tree, "patch.log");
  const changes = readChanges(repoRoot, newest.major);
  await unpackSource(await ensureSource(newest, silent), tree, log);
  await t.resolves(applyChanges(changes, tree, log, silent), `PostgreSQL ${newest.version}`);
  await t.rejects(applyChanges(changes, tree, log, silent), /applying .* failed/, "control: not twice");
});
