// needs: time
import { chmod, mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import path from "node:path";
import { commonErrors } from "@quorate/common";
import { type Builds, ensureMinor } from "@quorate/config/programs/postgres/minors.ts";
import {
  findOffers,
  isFinal,
  ofFolder,
  ofUpstream,
  parseReleases,
  rankOf,
} from "@quorate/config/programs/postgres/offers.ts";
import { readChanges } from "@quorate/config/programs/postgres/plan.ts";
import { chosenMajor, newestRelease, pinnedRelease } from "@quorate/config/programs/postgres/release.ts";
import { silent } from "@quorate/config/programs/progress.ts";
import { type Test, test } from "tap";
import { majorsToTry, nextMajor, trialText, tryNewest } from "../lib/postgres/trial.ts";
import { repoRoot } from "../lib/repo.ts";

const sha256 = "a".repeat(64);
const release = (version: string) => ({ major: 18, version, sha256 });
const fail = () => Promise.reject(new Error("not in reach"));
const offline = async () => ({ releases: [], failures: ["upstream: not in reach"] });
const offering =
  (...versions: string[]) =>
  async () => ({ releases: versions.map(release), failures: [] });

/** `failing`: the code of the error with which a version's build ends. */
function fakeBuilds(failing: Record<string, "build_failed" | "no_postgres_source"> = {}, patches = "a") {
  const finished = new Set<string>();
  const tried: string[] = [];
  const builds: Builds<string> = {
    keyOf: ({ version }) => `${version}-${patches}`,
    isFinished: ({ version }) => finished.has(version),
    ensure: async ({ version }) => {
      tried.push(version);
      const code = failing[version];
      if (code !== undefined) {
        throw commonErrors.error(code, "it failed");
      }
      finished.add(version);
      return version;
    },
  };
  const choose = (find: typeof findOffers, pinned = newestRelease) =>
    ensureMinor(pinned, builds, silent, find);
  return { choose, tried };
}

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
    QUORATE_NO_BUILD: "",
    QUORATE_POSTGRES_VERSION: wanted,
    QUORATE_NEWEST_POSTGRES_18: undefined,
  };
  t.intercept(process, "env", { value: { ...process.env, ...own } });
}

test("the offers of all places are sorted, and have the most trusted checksum", async (t) => {
  await withEmptyCache(t, "");
  const folder = await temporary(t);
  process.env["QUORATE_SOURCE_DIR"] = folder;
  for (const version of ["18.90", "18beta2", "17.1", newestRelease.version]) {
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
  t.same(releases.slice(0, -1), [release("18.101"), release("18.90"), newestRelease, release("18rc1")]);
  t.match(releases.at(-1), { version: "18beta2", sha256: /^e3b0c442/ });
  t.same(failures, ["far: not in reach"]);
});

test("the variable chooses the major, and its minor holds for no other", async (t) => {
  await withEmptyCache(t, "17");
  const { choose } = fakeBuilds();
  t.equal(await choose(offline, pinnedRelease(chosenMajor())), pinnedRelease(17).version);
  process.env["QUORATE_POSTGRES_VERSION"] = "17.99";
  t.equal(chosenMajor(), 17);
  t.equal(await choose(offline), newestRelease.version);
  process.env["QUORATE_POSTGRES_VERSION"] = "17x";
  t.throws(chosenMajor, /17x is no version/);
  t.throws(() => pinnedRelease(16), /no patches for PostgreSQL 16\. Choose 17 or 18/);
});

test("a first build takes the newest minor that can be had and built", async (t) => {
  await withEmptyCache(t, "");
  const { choose, tried } = fakeBuilds({ "18.100": "no_postgres_source", "18.99": "build_failed" });
  t.equal(await choose(offering("18.97", "18.100", "18.98", "18.99")), "18.98");
  t.same(tried, ["18.100", "18.99", "18.98"]);
  t.equal(await choose(fail), "18.98", "a finished build is found without asking");
  t.equal(await fakeBuilds({}, "b").choose(offline), "18.100", "other patches try all again, also offline");
});

test("else it takes the pinned one", async (t) => {
  await withEmptyCache(t, "");
  t.equal(await fakeBuilds().choose(offline), newestRelease.version);
  t.equal(await fakeBuilds().choose(offering("18.0", "18rc1")), newestRelease.version, "never an older one");
  const { choose, tried } = fakeBuilds({ "18.99": "build_failed" });
  await choose(offering("18.99"));
  await choose(fail);
  t.same(tried, ["18.99", newestRelease.version, newestRelease.version]);
  await t.rejects(fakeBuilds({ [newestRelease.version]: "build_failed" }).choose(offline), /it failed/);
});

test("a newer source in QUORATE_SOURCE_DIR replaces a finished build, and is tried once", async (t) => {
  await withEmptyCache(t, "");
  const folder = await temporary(t);
  process.env["QUORATE_SOURCE_DIR"] = folder;
  const { choose, tried } = fakeBuilds({ "18.99": "build_failed" });
  const withSource = async (version: string): Promise<string> => {
    await writeFile(path.join(folder, `postgresql-${version}.tar.bz2`), "");
    return choose(fail);
  };
  t.equal(await withSource(newestRelease.version), newestRelease.version);
  t.equal(await withSource("18.99"), newestRelease.version);
  process.env["QUORATE_NO_BUILD"] = "1";
  t.equal(await withSource("18.98"), newestRelease.version, "not where nothing may be built");
  process.env["QUORATE_NO_BUILD"] = "";
  t.equal(await choose(fail), "18.98");
  t.equal(tried.filter((version) => version === "18.99").length, 1);
});

test("the newest minor can be asked for, and stays", async (t) => {
  await withEmptyCache(t, "");
  const { choose } = fakeBuilds();
  await choose(offline);
  process.env["QUORATE_POSTGRES_VERSION"] = "newest";
  t.equal(await choose(offering("18.99", "18.98")), "18.99");
  t.equal(await choose(fail), "18.99");
  process.env["QUORATE_POSTGRES_VERSION"] = "";
  t.equal(await choose(fail), "18.99");
});

test("nothing stands in for a minor that was named", async (t) => {
  await withEmptyCache(t, "18.98");
  await t.rejects(fakeBuilds().choose(offering("18.99")), /found 18\.99/);
  await t.rejects(fakeBuilds({ "18.98": "build_failed" }).choose(offering("18.99", "18.98")), /it failed/);
  t.equal(await fakeBuilds().choose(offering("18.99", "18.98")), "18.98");
});

test("only 18.6 gets the patches for its own faults", async (t) => {
  const fixes = (major: number, version: string) =>
    readChanges(repoRoot, major, version).patches.filter(({ name }) => name.startsWith("186")).length;
  t.same([fixes(18, "18.6"), fixes(18, "18.7"), fixes(17, "17.12")], [6, 0, 0]);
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
