/** Builds the image with Docker, and runs a single node of each major version in it (docs/internals/decisions.md#0017-the-image-installs-the-package). */
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { readFileSync } from "node:fs";
import { messageOf, run, sleep } from "@quorate/common";
import { pinnedReleases } from "@quorate/config/programs/postgres/release.ts";
import { terminalProgress } from "@quorate/config/programs/progress.ts";
import { Command } from "commander";
import { contentsCheck } from "./lib/release/image.ts";
import { repoRoot } from "./lib/repo.ts";

type Options = {
  readonly tag: string;
  readonly build: boolean;
  readonly base?: string;
  readonly ca?: string;
};

const sizeLimitMB = 400;
const timeoutMs = 300_000;
const progress = terminalProgress("image");

async function docker(...args: string[]): Promise<string> {
  return (await run("docker", args, { timeoutMs })).stdout.trim();
}

const inspect = (name: string, field: string) => docker("inspect", "--format", `{{.${field}}}`, name);
const onOutput = (text: string) => void process.stderr.write(text);

async function build({ tag, base, ca }: Options, more: readonly string[]): Promise<void> {
  const args = [
    ...(base === undefined ? [] : ["--build-arg", `BASE_IMAGE=${base}`]),
    ...(ca === undefined ? [] : ["--build-arg", `EXTRA_CA=${readFileSync(ca, "utf8")}`]),
  ];
  await run("docker", ["build", "--file", "Dockerfile.postgres", "--tag", tag, ...args, ...more, "."], {
    cwd: repoRoot,
    env: { DOCKER_BUILDKIT: "1" },
    timeoutMs: 7_200_000,
    onOutput,
  });
}

async function checkContents(tag: string): Promise<void> {
  const sizeMB = Math.round(Number(await inspect(tag, "Size")) / 1e6);
  assert(sizeMB < sizeLimitMB, `the image has ${sizeMB} MB, the limit is ${sizeLimitMB}`);
  const found = await docker("run", "--rm", "--entrypoint", "sh", tag, "-ec", contentsCheck);
  progress([`${sizeMB} MB`, ...found.split("\n")].join(", "));
}

async function start(name: string): Promise<void> {
  await docker("start", name);
  const deadlineMs = performance.now() + timeoutMs;
  while ((await inspect(name, "State.Health.Status")) !== "healthy") {
    assert.equal(await inspect(name, "State.Status"), "running", "the node has ended");
    assert(performance.now() < deadlineMs, "the node did not become healthy");
    await sleep(2000);
  }
  progress("the node is healthy");
}

async function checkNode(tag: string, major: number): Promise<void> {
  const password = randomUUID();
  const env = ["INIT=single", "ADDRESS=localhost", `MAJOR=${major}`, `APP_PASSWORD=${password}`];
  const name = await docker("create", ...env.map((each) => `--env=QUORATE_${each}`), tag);
  const sql = (text: string) =>
    docker("exec", name, "psql", `postgres://app:${password}@localhost/app`, "-Atc", text);
  try {
    await start(name);
    await docker("exec", name, "quorate", "status");
    assert.equal(Number.parseInt(await sql("SHOW server_version"), 10), major);
    progress(`it runs PostgreSQL ${major}`);
    await sql("CREATE TABLE kept AS SELECT 42");
    progress("stopping the node");
    await docker("stop", name);
    assert.equal(await inspect(name, "State.ExitCode"), "0");
    progress("it has ended with exit code 0");
    await start(name);
    assert.equal(await sql("TABLE kept"), "42");
    progress("the data is still there");
  } catch (error) {
    await run("docker", ["logs", "--tail", "40", name], { onOutput });
    throw error;
  } finally {
    await docker("rm", "--force", "--volumes", name);
  }
}

async function main(): Promise<void> {
  const command = new Command("check-image")
    .description("build Dockerfile.postgres with Docker, and run a single node in the image")
    .argument("[more...]", "after --: more arguments for docker build")
    .option("--tag <name>", "of the image", "quorate:dev")
    .option("--base <image>", "another base image")
    .option("--ca <file>", "certificates of a company's authority")
    .option("--no-build", "check the image that is there")
    .parse();
  const options = command.opts<Options>();
  if (options.build) {
    await build(options, command.args);
  }
  await checkContents(options.tag);
  for (const { major } of pinnedReleases) {
    await checkNode(options.tag, major);
  }
}

await main().catch((error: unknown) => {
  console.error(`check-image: ${messageOf(error)}`);
  process.exitCode = 1;
});
