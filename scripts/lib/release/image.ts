/** Makes the image from the release's own Debian package, with Docker, Podman or Buildah, and saves it as a file. */
import { copyFile, mkdir } from "node:fs/promises";
import path from "node:path";
import { run } from "@quorate/common";
import { call, copy } from "../deb-files.ts";
import { repoRoot } from "../repo.ts";
import { debianArchitecture } from "./debian-package.ts";
import type { Edition } from "./installation.ts";
import { type Artifact, gzipCommand, osRelease, succeeds, type Workplace } from "./part.ts";

export const engines = ["docker", "podman", "buildah"] as const;
export type Engine = (typeof engines)[number];

export type ImageOptions = {
  readonly engine: Engine;
  readonly deb: string;
  /** Default: the official image of this machine's distribution, for which the package was built. */
  readonly base: string | undefined;
};

/** Docker's client may be installed without a daemon, so a program counts only if its `info` works. */
export async function findEngine(wanted: Engine | undefined): Promise<Engine> {
  const candidates = wanted === undefined ? engines : [wanted];
  for (const engine of candidates) {
    if (await succeeds(engine, "info")) {
      return engine;
    }
  }
  const tried = candidates.map((engine) => `"${engine} info"`).join(", ");
  throw new Error(
    `the image can't be built, because none of these commands works: ${tried}. Install or start one of those programs, or leave the image out with --only.`,
  );
}

/** A shell script that succeeds if the image's programs start. */
export const contentsCheck = `
  cd /opt/quorate
  psql --version
  pgbackrest version
  quorate --version
  quorate operator --help >/dev/null
  quorate pod 2>&1 | grep -q "for pods that the operator makes" || { quorate pod; exit 1; }
  echo the programs for Kubernetes load
  node_modules/node/bin/node --input-type=commonjs --eval \
    'require(require("./gateway/src/transport/native-build.ts").buildNative().file)'
  echo the native transport loads
  if quorate-healthcheck >/dev/null; then echo "healthy without a node" >&2; exit 1; fi`;

async function tryImage(engine: Engine, tag: string): Promise<void> {
  if (engine !== "buildah") {
    await call("/", engine, "run", "--rm", "--entrypoint", "sh", tag, "-ec", contentsCheck);
    return;
  }
  const container = await call("/", engine, "from", "--pull-never", tag);
  try {
    await call("/", engine, "run", container, "--", "sh", "-ec", contentsCheck);
  } finally {
    await call("/", engine, "rm", container);
  }
}

async function defaultBase(): Promise<string> {
  const [id, codename] = [await osRelease("ID"), await osRelease("VERSION_CODENAME")];
  return `docker.io/library/${id}:${codename}${id === "debian" ? "-slim" : ""}`;
}

export async function makeImage(
  edition: Edition,
  { engine, deb, base: givenBase }: ImageOptions,
  { out, work, progress }: Workplace,
): Promise<Artifact> {
  const { version, commit, verified } = edition;
  const tag = `quorate:${version}${verified ? "" : "-unverified"}`;
  const base = givenBase ?? (await defaultBase());
  // The stages that are left need only these files.
  const context = path.join(work, "context");
  await mkdir(context);
  await copyFile(deb, path.join(context, path.basename(deb)));
  await copy(path.join(repoRoot, "deploy/healthcheck.sh"), path.join(context, "deploy/healthcheck.sh"));

  progress(`building ${tag} on ${base} with ${engine}`);
  const args = [
    ["build", "--file", path.join(repoRoot, "Dockerfile.postgres"), "--tag", tag],
    ["PACKAGE=given", `BASE_IMAGE=${base}`, `VERSION=${version}`].flatMap((each) => ["--build-arg", each]),
    commit === null ? [] : ["--label", `org.opencontainers.image.revision=${commit}`],
    // OCI's format has no health check.
    engine === "docker" ? [] : ["--format", "docker"],
  ].flat();
  const onOutput = (text: string) => void process.stderr.write(text);
  await run(engine, [...args, context], { env: { DOCKER_BUILDKIT: "1" }, timeoutMs: 7_200_000, onOutput });
  progress("starting its programs");
  await tryImage(engine, tag);

  progress("saving and compressing");
  const tar = path.resolve(out, `quorate-${version}-image-${await debianArchitecture()}.tar`);
  const saved = path.join(work, "image.tar");
  const save =
    engine === "buildah" ? ["push", tag, `docker-archive:${saved}:${tag}`] : ["save", "-o", saved, tag];
  await call("/", engine, ...save);
  await call("/", "sh", "-c", `${gzipCommand(edition.fast)} <"$1" >"$2"`, "sh", saved, `${tar}.gz`);
  return {
    file: `${tar}.gz`,
    description: `The image ${tag}, for \`docker load\`. It is ${base} with the Debian package.`,
  };
}
