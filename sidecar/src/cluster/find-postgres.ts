/** The programs of a major version on this machine, and what is installed with them. It changes nothing. */
import { existsSync, readdirSync, readFileSync } from "node:fs";
import path from "node:path";
import { cachedBuild, findInstalledBuild } from "@quorate/config/builds.ts";
import { installedPrograms } from "@quorate/config/majors.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import type { ReplyOf, RequestOf } from "@quorate/proto/management.ts";
import { askProgram } from "./cluster-settings.ts";
import { refuse } from "./record-store.ts";

const namesIn = (directory: string, ending: string): string[] =>
  readdirSync(directory)
    .filter((file) => file.endsWith(ending) && !file.includes("--"))
    .map((file) => path.basename(file, ending));

/** The node's own major version, as the installed release has it. */
export async function programsOfRelease({ node, postgres }: SidecarConfig): Promise<string> {
  const build = cachedBuild(postgres.binDir);
  const binDir = build === undefined ? postgres.binDir : await findInstalledBuild(build);
  if (binDir === undefined) {
    throw refuse(
      `${node.id} lacks the PostgreSQL of its installed release: on its machine, run "quorate prepare --major ${build?.major}" as the user who made the node`,
    );
  }
  return binDir;
}

async function programsOfMajor({ postgres }: SidecarConfig, major: number): Promise<string | undefined> {
  const build = cachedBuild(postgres.binDir);
  return build === undefined ? installedPrograms(major) : findInstalledBuild({ ...build, major });
}

export async function findPostgres(
  config: SidecarConfig,
  request: RequestOf<"findPostgres">,
): Promise<ReplyOf<"findPostgres">> {
  const { major, binDir = await programsOfMajor(config, major) } = request;
  const lacks = (why: string): Error =>
    refuse(
      `${config.node.id} lacks PostgreSQL ${major}: ${why}. Install a package of Quorate that has it, run "quorate prepare --major ${major}" there, or name its bin directory with --bin-dir`,
    );
  if (binDir === undefined || !path.isAbsolute(binDir) || !existsSync(path.join(binDir, "postgres"))) {
    throw lacks(binDir === undefined ? "it isn't installed" : `there is no postgres in ${binDir}`);
  }
  const other = { ...config, postgres: { ...config.postgres, binDir } };
  const said = await askProgram(other, "pg_config", ["--version", "--pkglibdir", "--sharedir"]);
  const [title = "", libDir = "", shareDir = ""] = said.split("\n");
  const [, version = ""] = title.split(" ");
  if (Number.parseInt(version, 10) !== major) {
    throw lacks(`${binDir} has ${title}`);
  }
  const libraries = namesIn(libDir, ".so");
  if (!libraries.includes("quorate")) {
    throw lacks(`the one in ${binDir} has no extension quorate`);
  }
  const controls = path.join(shareDir, "extension");
  const extensions = namesIn(controls, ".control").map((name) => {
    const text = readFileSync(path.join(controls, `${name}.control`), "utf8");
    const settings = text.split("\n").map((line) => line.split(/[\s=']/).filter(Boolean));
    return [name, settings.findLast(([key]) => key === "default_version")?.[1] ?? ""];
  });
  return { binDir, version, libraries, extensions: Object.fromEntries(extensions) };
}
