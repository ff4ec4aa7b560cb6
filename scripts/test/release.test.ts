// needs: time
/** The decisions around a release, with archives of a few bytes. tests/long/release-archive.slow.test.ts runs a real one. */
import { createHash } from "node:crypto";
import { once } from "node:events";
import * as fs from "node:fs";
import { createServer, type RequestListener } from "node:http";
import type { AddressInfo } from "node:net";
import { machine, tmpdir } from "node:os";
import path from "node:path";
import { gzipSync } from "node:zlib";
import { commonErrors, messageOf, run } from "@quorate/common";
import { cachedBuild, findInstalledBuild } from "@quorate/config/builds.ts";
import { catalogue } from "@quorate/config/programs/bundles/catalogue.ts";
import type { Bundle } from "@quorate/config/programs/bundles/make.ts";
import { silent } from "@quorate/config/programs/progress.ts";
import {
  archivedPostgres,
  cachedArchive,
  installArchive,
} from "@quorate/config/programs/release/archive-cache.ts";
import { copyVerified, parseSource } from "@quorate/config/programs/release/archive-source.ts";
import { type Manifest, mismatchOf, thisHost } from "@quorate/config/programs/release/manifest.ts";
import { type Test, test } from "tap";
import { type Check, checkOf } from "../lib/checks.ts";
import type { JobResult } from "../lib/pool.ts";
import { launcherOf } from "../lib/release/archive.ts";
import { missedUpdates, packagesIn } from "../lib/release/debian-sources.ts";
import { writeRelease } from "../lib/release/directory.ts";
import { addExtensions } from "../lib/release/extensions.ts";
import { faultsOfPostgres } from "../lib/release/installation.ts";
import { provenanceOf, stateOf } from "../lib/release/provenance.ts";
import { sbomText } from "../lib/release/sbom.ts";
import { repoRoot } from "../lib/repo.ts";
import { hashSources, writeResult } from "../lib/results.ts";
import { nothing } from "../lib/totals.ts";

const host = thisHost();
const fitting: Manifest = {
  ...host,
  glibc: "2.17",
  commit: "c".repeat(40),
  verified: true,
  postgres: { 18: "18.6" },
  components: [],
};
const sha256Of = (content: Buffer | string) => createHash("sha256").update(content).digest("hex");

/** A new directory, with an empty cache in it. */
function makePlace(t: Test): string {
  const place = fs.mkdtempSync(path.join(tmpdir(), "quorate-release-"));
  t.teardown(() => fs.rmSync(place, { recursive: true, force: true }));
  fs.chmodSync(place, 0o755);
  process.env["QUORATE_CACHE_DIR"] = path.join(place, "cache");
  delete process.env["QUORATE_POSTGRES_VERSION"];
  return place;
}

function writeFiles(top: string, files: Record<string, string>): void {
  for (const [name, text] of Object.entries(files)) {
    fs.mkdirSync(path.dirname(path.join(top, name)), { recursive: true });
    fs.writeFileSync(path.join(top, name), text);
  }
}

/** Writes NAME/q.tar.gz with its SHA256SUMS. */
async function makeArchive(place: string, name: string, changes: object = {}): Promise<string> {
  const directory = path.join(place, name);
  writeFiles(path.join(directory, "quorate"), {
    "release.json": JSON.stringify({ ...fitting, ...changes }),
    "postgres/bin/postgres": name,
    "pgbackrest/bin/pgbackrest": "",
    "system/lib/libssl.so.3": "",
    "gateway/native/build/batch.node": "addon",
    "node_modules/node/bin/node": "",
  });
  fs.symlinkSync("postgres", path.join(directory, "quorate/postgres-18"));
  await run("sh", ["-c", "tar -czf q.tar.gz quorate && sha256sum q.tar.gz > SHA256SUMS"], { cwd: directory });
  return path.join(directory, "q.tar.gz");
}

async function serve(t: Test, listener: RequestListener): Promise<string> {
  const server = createServer(listener).listen(0, "127.0.0.1");
  await once(server, "listening");
  t.teardown(() => void server.close().closeAllConnections());
  return `127.0.0.1:${(server.address() as AddressInfo).port}`;
}

const postgresInUse = () => fs.readFileSync(`${archivedPostgres(18)}/bin/postgres`, "utf8");

test("an archive is unpacked once, and later commands and running nodes find it", async (t) => {
  const place = makePlace(t);
  const cache = path.join(place, "cache");
  t.equal(archivedPostgres(18), undefined);
  const first = await makeArchive(place, "first");
  const [{ directory }, again] = await Promise.all([
    installArchive(first, silent),
    installArchive(first, silent),
  ]);
  t.equal(again.directory, directory);
  t.equal(postgresInUse(), "first");
  fs.rmSync(`${cache}/locks`, { recursive: true });
  await installArchive(first, silent);
  t.notOk(fs.existsSync(`${cache}/locks`), "a user who can't write to the cache can name it again");
  t.notOk(fs.existsSync(`${directory}/node_modules`), "only the compiled programs are kept");
  t.equal(fs.readFileSync(`${cache}/native/batch.node`, "utf8"), "addon");
  t.equal(archivedPostgres(17), undefined, "a major that it lacks is built");
  process.env["QUORATE_POSTGRES_VERSION"] = "18.7";
  t.equal(archivedPostgres(18), undefined, "and so is another minor that the user asks for");
  delete process.env["QUORATE_POSTGRES_VERSION"];

  const binDir = `${archivedPostgres(18)}/bin`;
  const second = await makeArchive(place, "second");
  await installArchive(second, silent);
  t.equal(postgresInUse(), "second");
  t.equal(fs.readFileSync(`${binDir}/postgres`, "utf8"), "first", "running nodes keep their files");
  t.same(cachedBuild(binDir), { cache, major: 18 });
  delete process.env["QUORATE_BIN_DIR"];
  t.equal(
    await findInstalledBuild({ cache, major: 18 }),
    `${archivedPostgres(18)}/bin`,
    "an upgrade moves them",
  );

  fs.rmSync(path.dirname(second), { recursive: true });
  t.equal((await installArchive(second, silent)).origin, second, "the file may be deleted afterwards");
  await t.rejects(installArchive(`${second}.other`, silent), /there is no such file/);
});

test("a wrong archive gets a clear error, and changes nothing", async (t) => {
  const place = makePlace(t);
  const good = await installArchive(await makeArchive(place, "good"), silent);
  const listing = () => fs.readdirSync(path.join(place, "cache/archives")).sort();
  const before = listing();
  const truncated = await makeArchive(place, "truncated");
  fs.truncateSync(truncated, 200);
  const unlisted = await makeArchive(place, "unlisted");
  fs.renameSync(unlisted, `${unlisted}.1`);
  writeFiles(place, { "alone/q.tar.gz": "text" });
  const alone = path.join(place, "alone/q.tar.gz");
  const cases: [string, RegExp][] = [
    [truncated, /it is truncated, damaged or another file: its 200 bytes/],
    [await makeArchive(place, "processor", { architecture: "s390x" }), /it is for s390x processors/],
    [
      await makeArchive(place, "version", { version: "9.0.0", future: 1 }),
      /it contains Quorate 9\.0\.0, and this is/,
    ],
    [await makeArchive(place, "sources", { nativeSources: "0" }), /other sources.*check out commit c{12},/],
    [await makeArchive(place, "glibc", { glibc: "2.100" }), /it needs glibc 2\.100 or newer/],
    [`${unlisted}.1`, /SHA256SUMS has no line for q\.tar\.gz\.1/],
    [alone, /its checksum is unknown, because SHA256SUMS can't be read/],
    [`${alone}#sha256=${sha256Of("text")}`, /it is not a release archive/],
    [`${alone}#sha256=12`, /64 hexadecimal digits/],
    [place, /there is no such file/],
    ["ftp://127.0.0.1/q.tar.gz", /must be a path, or a valid URL/],
  ];
  for (const [location, message] of cases) {
    await t.rejects(installArchive(location, silent), { code: "bad_release_archive", message });
  }
  t.same(listing(), before);
  t.same(cachedArchive(), good);
  t.match(mismatchOf(fitting, { ...host, glibc: undefined }), /another C library/);
});

test("an archive at a URL", async (t) => {
  const place = makePlace(t);
  const content = fs.readFileSync(await makeArchive(place, "served"));
  const asked: string[] = [];
  const address = await serve(t, (request, response) => {
    const name = request.url?.split("?")[0] ?? "";
    asked.push(name);
    if (request.headers.authorization !== `Basic ${btoa("me:p@ss")}`) {
      response.writeHead(401).end();
    } else if (name.startsWith("/served/")) {
      response.end(fs.readFileSync(path.join(place, name)));
    } else {
      response.writeHead(200, { "content-length": content.length });
      response.write(content.subarray(0, 100), () => name === "/cut" && response.destroy());
    }
  });
  const url = `http://me:p%40ss@${address}`;
  const checksum = sha256Of(content);
  await t.rejects(installArchive(`${url}/cut#sha256=${checksum}`, silent), /the download was interrupted/);
  await t.rejects(
    copyVerified(parseSource(`${url}/hangs`), checksum, path.join(place, "copy"), () => undefined, 200),
    /the server sent nothing for 0\.2 s/,
  );
  const refusal = await installArchive(`http://me:secret@${address}/q.tar.gz?key=secret`, silent).catch(
    messageOf,
  );
  t.match(refusal, /HTTP status 401/);
  t.notMatch(refusal, /secret/);
  // The name is reserved, and the refusal comes before any lookup.
  await t.rejects(
    installArchive("http://files.invalid/q.tar.gz", silent),
    /over plain HTTP.*append #sha256=/,
  );
  t.equal(cachedArchive(), undefined);

  await installArchive(`${url}/served/q.tar.gz`, silent);
  await installArchive(`${url}/served/q.tar.gz`, silent);
  t.equal(postgresInUse(), "served");
  t.equal(asked.filter((name) => name === "/served/q.tar.gz").length, 1, "it is downloaded once");
});

test("the archive's launcher finds its directory through a link, and refuses the wrong machine", async (t) => {
  const place = makePlace(t);
  const root = path.join(place, "it's here");
  writeFiles(root, { "node_modules/node/bin/node": '#!/bin/sh\necho "$@"', "bin/quorate": "" });
  await run("chmod", ["-R", "+x", root]);
  fs.symlinkSync(`${root}/bin/quorate`, `${place}/link`);
  const script = fs.readFileSync(path.join(repoRoot, "deploy/quorate.sh"), "utf8");
  const launch = (processor: string, glibc: string) => {
    fs.writeFileSync(`${root}/bin/quorate`, launcherOf(script, processor, glibc));
    return run(`${place}/link`, ["status"], { okCodes: [0, 1] });
  };
  t.match(await launch(machine(), "2.17"), { code: 0, stdout: `${root}/cli/src/main.ts status\n` });
  t.match(await launch("s390x", "2.17"), { code: 1, stderr: /this archive is for Linux s390x/ });
  t.match(await launch(machine(), "2.100"), { code: 1, stderr: /needs glibc 2\.100 or newer/ });
});

test("only a commit that has passed every check is verified", async (t) => {
  const clone = makePlace(t);
  const checks = [checkOf("a.test.ts", ""), checkOf("b.slow.test.ts", "")];
  const commit = async (files: Record<string, string>) => {
    writeFiles(clone, files);
    const git = "git init -q && git add . && git -c user.name=t -c user.email=t@localhost commit -qm change";
    await run("sh", ["-c", git], { cwd: clone });
  };
  const record = (at: number, result: JobResult["result"], ...skipped: string[]) => {
    const check = checks[at] as Check;
    const ran = {
      name: check.name,
      result,
      skipped,
      output: "",
      totals: nothing,
      seconds: 1,
      processorSeconds: 1,
    };
    writeResult(clone, ran, hashSources(clone)(check));
  };
  const provenance = (env = {}) => provenanceOf(clone, env, checks);
  await commit({ ".gitignore": "/build/\n", "product.ts": "" });
  record(0, "failed");
  t.same((await provenance()).objections, [
    "Of 2 checks, 1 have failed and 1 have not run on these sources.",
  ]);
  record(0, "passed");
  record(1, "skipped", "needs Docker");
  t.has(await provenance(), {
    objections: { length: 0 },
    notRun: ["b.slow.test.ts: needs Docker"],
    results: { "a.test.ts": { result: "passed", failures: 1 } },
  });
  await commit({ "README.md": "" });
  t.match((await provenance()).objections, [/0 have failed and 1 have not run/], "a page asks only for CI");
  record(0, "passed");
  const clean = await provenance();
  t.same(clean.objections, []);
  t.match((await provenance({ QUORATE_POSTGRES_VERSION: "18.7" })).objections, [/VERSION is set/]);
  writeFiles(clone, { "new.ts": "" });
  fs.appendFileSync(path.join(clone, "product.ts"), "\n");
  t.same((await provenance()).objections, [
    "There are uncommitted changes: product.ts, new.ts.",
    "Of 2 checks, 0 have failed and 2 have not run on these sources.",
  ]);
  t.not(await stateOf(clone), clean.state);
});

test("the list of contents names pgBackRest's libraries and their sources", async (t) => {
  const place = makePlace(t);
  const docs = path.join(place, "root/usr/share/doc");
  fs.mkdirSync(`${docs}/libc6`, { recursive: true });
  fs.writeFileSync(
    `${docs}/libc6/changelog.Debian.gz`,
    gzipSync("glibc (1:2.43-7) unstable; urgency=medium\n"),
  );
  fs.symlinkSync("gcc-16-base", `${docs}/libgcc-s1`);
  const components = await packagesIn(path.join(place, "root"), "pgBackRest");
  await writeRelease(
    `${place}/1.0.0`,
    { version: "1.0.0", commit: "abc", objections: [], notRun: [], results: {} },
    async (out) => {
      writeFiles(out, { "q.tar.gz": "archive" });
      return [{ file: `${out}/q.tar.gz`, description: "It.", components }];
    },
  );
  const contents = fs.readFileSync(`${place}/1.0.0/CONTENTS.md`, "utf8");
  t.match(contents, "| libc6 (Debian, for pgBackRest) | 1:2.43-7 |");
  t.match(contents, /## Source code.*three years.*package\/glibc\/1%3A2\.43-7\/.*package\/gcc-16\//s);
  t.same(JSON.parse(fs.readFileSync(`${place}/1.0.0/sbom.cdx.json`, "utf8")).components[0], {
    type: "library",
    name: "libc6",
    version: "1:2.43-7",
    description: "Debian, for pgBackRest",
    purl: "pkg:deb/debian/glibc@1%3A2.43-7?arch=source",
  });
});

test("a release appears whole or not at all, and an unverified one is marked", async (t) => {
  const place = makePlace(t);
  const target = path.join(place, "1.0.0");
  const label = { version: "1.0.0", commit: "abc", objections: [], notRun: [], results: {} };
  const make = async (out: string) => {
    writeFiles(out, { "q.tar.gz": "archive" });
    return [{ file: `${out}/q.tar.gz`, description: "It.", components: [{ name: "Node", version: "24" }] }];
  };
  await t.rejects(
    writeRelease(target, label, (out) => make(out).then(() => Promise.reject(new Error("no image")))),
    /no image/,
  );
  const interrupted = `
    const { writeRelease } = await import(process.argv[1]);
    setInterval(() => {}, 1000);
    await writeRelease(process.argv[2], {}, () => new Promise(() => process.kill(process.pid, "SIGTERM")));`;
  const module = path.join(repoRoot, "scripts/lib/release/directory.ts");
  await run(process.execPath, ["--input-type=module", "--eval", interrupted, module, target], {
    okCodes: [143],
  });
  t.same(fs.readdirSync(place), []);

  await writeRelease(target, label, make);
  const { stdout } = await run("sha256sum", ["--check", "SHA256SUMS"], { cwd: target, env: { LC_ALL: "C" } });
  t.equal(stdout, "CONTENTS.md: OK\nq.tar.gz: OK\nsbom.cdx.json: OK\ntest-results.json: OK\n");
  t.match(
    fs.readFileSync(`${target}/CONTENTS.md`, "utf8"),
    /Every check has passed.*test-results\.json.*q\.tar\.gz.*Node \| 24/s,
  );
  await t.rejects(writeRelease(target, label, make), /never overwritten/);

  await writeRelease(`${place}/trial`, { ...label, objections: ["It is stale."] }, make);
  t.same(fs.readdirSync(`${place}/trial`).sort(), [
    "CONTENTS.md",
    "SHA256SUMS",
    "q.unverified.tar.gz",
    "sbom.cdx.json",
    "test-results.json",
  ]);
  t.match(fs.readFileSync(`${place}/trial/CONTENTS.md`, "utf8"), /\(unverified\).*- It is stale\./s);

  const twice = async (out: string) => {
    const [first] = await make(out);
    const lacking = {
      ...first,
      file: `${out}/q.deb`,
      description: "It.",
      omissions: ["pgvector is left out."],
    };
    writeFiles(out, { "q.deb": "package" });
    return [first ?? lacking, lacking];
  };
  await writeRelease(`${place}/partly`, { ...label, notRun: ["image: needs Docker"] }, twice);
  t.match(
    fs.readFileSync(`${place}/partly/CONTENTS.md`, "utf8"),
    /has passed, except .*## Checks that were not run\n\n- image: needs Docker.*- pgvector is left out\./s,
  );
  const { components } = JSON.parse(fs.readFileSync(`${place}/partly/sbom.cdx.json`, "utf8"));
  t.equal(components.length, 1, "what two files include is listed once");
});

test("a release that is being written inside the clone doesn't count as a change of it", async (t) => {
  const clone = makePlace(t);
  const git = "git init -q && git -c user.name=t -c user.email=t@localhost commit -qm first --allow-empty";
  await run("sh", ["-c", git], { cwd: clone });
  const before = await stateOf(clone);
  const label = { version: "1.0.0", commit: "abc", objections: [], notRun: [], results: {} };
  await writeRelease(path.join(clone, "release"), label, async (out) => {
    writeFiles(out, { "q.tar.gz": "archive" });
    t.equal(await stateOf(clone), before);
    return [];
  });
});

test("a library that the archive copies is a known fault while Debian has a newer one", async (t) => {
  const policy = (candidate: string) =>
    `libssl3:\n  Installed: 3.0.19-1\n  Candidate: ${candidate}\n  Version table:\n`;
  t.match(missedUpdates("libssl3", policy("3.0.22-1")), [
    /libssl3 is version 3\.0\.19-1, but Debian has 3\.0\.22-1/,
  ]);
  t.same(missedUpdates("libssl3", policy("3.0.19-1")), []);
  t.throws(() => missedUpdates("libssl3", ""), /doesn't say/);
});

test("the known faults of a release name the PostgreSQL that lacks security fixes", async (t) => {
  const place = makePlace(t);
  const label = { version: "1.0.0", commit: "abc", objections: [], notRun: [], results: {} };
  await writeRelease(`${place}/1.0.0`, label, async (out) => {
    writeFiles(out, { "q.tar.gz": "archive" });
    const components = [];
    for (const version of ["17.12", "18.6"]) {
      components.push({ name: "PostgreSQL", version, warnings: await faultsOfPostgres(repoRoot, version) });
    }
    return [{ file: `${out}/q.tar.gz`, description: "It.", components }];
  });
  const contents = fs.readFileSync(`${place}/1.0.0/CONTENTS.md`, "utf8");
  t.match(
    contents,
    /## Known faults\n\n- PostgreSQL 18\.6 lacks the security fixes.*17\.12 has the fixes.*\n\n## /,
  );
});

test("a verified release has every small extension", async (t) => {
  const added = async (isVerified: boolean, pgvector: "good" | "missing") => {
    const build = async ([name = ""]: readonly string[]) => {
      const state = name === "pgvector" ? pgvector : "good";
      if (state === "missing") {
        throw commonErrors.error("no_extension_source", "No source was found.");
      }
      return [{ manifest: { version: "1", major: 18 } } as Bundle];
    };
    const options = { prefix: "unused", progress: silent };
    const { components, omissions } = await addExtensions("unused", isVerified, options, build);
    return { names: components.map(({ name }) => name.split(" ")[0]), omissions };
  };
  const all = await added(true, "good");
  t.ok(all.names.includes("pgvector"));
  const names = all.names.filter((name) => name !== "pgvector");
  await t.rejects(added(true, "missing"), { code: "no_extension_source" });
  t.same(await added(false, "missing"), { names, omissions: ["pgvector is left out. No source was found."] });
});

test("scanners find each included extension by its repository and tag, and see its licence", async (t) => {
  const listed = async (versionOf: (name: string) => string) => {
    const build = async ([name = ""]: readonly string[]) => [
      { manifest: { version: versionOf(name), major: 18, warnings: [] as readonly string[] } } as Bundle,
    ];
    const { components } = await addExtensions("unused", true, { prefix: "unused", progress: silent }, build);
    const sbom: { components: { name: string; purl?: string }[] } = JSON.parse(
      sbomText("1", "c", components),
    );
    return sbom.components;
  };
  for (const { name, releases } of catalogue.filter(({ small }) => small)) {
    for (const { version, upstream } of releases) {
      const [, repository, tag] =
        /github\.com\/(.+)\/archive\/refs\/tags\/(.+)\.tar\.gz$/.exec(upstream ?? "") ?? [];
      const entry = (await listed(() => version)).find((each) => each.name === name);
      t.match(entry, {
        version,
        purl: /^pkg:github\//,
        licenses: [
          {
            expression:
              name === "pg_cron" ? /^PostgreSQL AND LicenseRef-Vixie-cron$/ : /^(PostgreSQL|BSD-3-Clause)$/,
          },
        ],
      });
      if (upstream !== undefined) {
        t.equal(entry?.purl, `pkg:github/${repository?.toLowerCase()}@${tag}`, `${name} ${version}`);
      }
    }
  }
});
