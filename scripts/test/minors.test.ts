import { chmod, mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import path from "node:path";
import { type Test, test } from "tap";
import { chooseRelease } from "../lib/postgres/minors.ts";
import { findOffers, isFinal, ofFolder, ofUpstream, parseReleases, rankOf } from "../lib/postgres/offers.ts";
import { chosenMajor, defaultRelease, pinnedRelease } from "../lib/postgres/release.ts";
import { majorsToTry, nextMajor, trialText, tryNewest } from "../lib/postgres/trial.ts";
import { silent } from "../lib/progress.ts";
import { repoRoot } from "../lib/repo.ts";

const sha256 = "a".repeat(64);
const release = (version: string) => ({ major: 18, version, sha256 });
const fail = () => Promise.reject(new Error("not in reach"));
const offline = { findOffers: fail, ensureSource: fail };
const offering = (...versions: string[]) => ({
  ...offline,
  findOffers: async () => ({ releases: versions.map(release), failures: [] }),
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
    QUORATE_NEWEST_POSTGRES_18: undefined,
  };
  t.intercept(process, "env", { value: { ...process.env, ...own } });
}

test("the offers of all places are sorted, and have the most trusted checksum", async (t) => {
  await withEmptyCache(t, "");
  const folder = await temporary(t);
  process.env["QUORATE_SOURCE_DIR"] = folder;
  for (const version of ["18.90", "18beta2", "17.1", defaultRelease.version]) {
    await writeFile(path.join(folder, `postgresql-${version}.tar.bz2`), "");
  }
  const line = (version: string, sum = sha256) => ` ${sum} 1 postgresql-18_${version}.orig.tar.bz2\n`;
  const index = ["18.101", "18.99", "19.0"].map((version) => `<a href="v${version}/">`).join("\n");
  const read = async (url: string) =>
    url.endsWith("/v18.101/postgresql-18.101.tar.bz2.sha256") ? `${sha256}  x` : index;
  const { releases, failures } = await findOffers([18], {
    distribution: async () => parseReleases(line("18.90") + line("18~rc1") + line("18.111", "b".repeat(32))),
    upstream: (majors) => ofUpstream(majors, read),
    folder: ofFolder,
    far: fail,
  });
  t.same(releases.slice(0, -1), [release("18.101"), release("18.90"), defaultRelease, release("18rc1")]);
  t.match(releases.at(-1), { version: "18beta2", sha256: /^e3b0c442/ });
  t.same(failures, ["far: not in reach"]);
});

test("the variable chooses the major, and its minor holds for no other", async (t) => {
  await withEmptyCache(t, "17");
  t.equal(await chooseRelease(pinnedRelease(chosenMajor()), true, silent, offline), pinnedRelease(17));
  process.env["QUORATE_POSTGRES_VERSION"] = "17.99";
  t.equal(chosenMajor(), 17);
  t.equal(await chooseRelease(defaultRelease, true, silent, offline), defaultRelease);
  process.env["QUORATE_POSTGRES_VERSION"] = "17x";
  t.throws(chosenMajor, /17x is no version/);
  t.throws(() => pinnedRelease(16), /no patches for PostgreSQL 16\. Choose 17 or 18/);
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
  await t.rejects(chooseRelease(defaultRelease, true, silent, offering("18.99")), /found 18\.99/);
  t.same(await chooseRelease(defaultRelease, true, silent, offering("18.99", "18.98")), release("18.98"));
});

test("the patches apply to minors after the pinned ones, and the next major is tried", {
  timeout: 900_000,
}, async (t) => {
  const { releases, failures } = await findOffers(majorsToTry);
  t.comment(failures.join("\n"));
  const newer = releases
    .filter(isFinal)
    .filter(
      ({ major, version }) => major === nextMajor || rankOf(version) > rankOf(pinnedRelease(major).version),
    );
  for (const major of majorsToTry) {
    const trial = await tryNewest(repoRoot, major, { releases: newer, failures }, await temporary(t));
    if (trial.version === undefined) {
      t.comment(`PostgreSQL ${major}: no newer release is in reach`);
    } else if (major === nextMajor) {
      t.comment(trialText(trial));
    } else {
      t.same(trial.misfits, [], `PostgreSQL ${trial.version}`);
    }
  }
});
