/** The programs of a major version on this machine, and what is installed with them. It changes nothing. */
import { existsSync, readdirSync, readFileSync } from "node:fs";
import path from "node:path";
import { installedPrograms } from "@quorate/config/majors.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import type { ReplyOf, RequestOf } from "@quorate/proto/management.ts";
import { askProgram } from "./cluster-settings.ts";
import { refuse } from "./record-keeper.ts";

const namesIn = (directory: string, ending: string): string[] =>
  readdirSync(directory)
    .filter((file) => file.endsWith(ending) && !file.includes("--"))
    .map((file) => path.basename(file, ending));

export async function findPostgres(
  config: SidecarConfig,
  { major, binDir = installedPrograms(major) }: RequestOf<"findPostgres">,
): Promise<ReplyOf<"findPostgres">> {
  const lacks = (why: string): Error =>
    refuse(
      `${config.node.id} lacks PostgreSQL ${major}: ${why}. Install a package of Quorate that has it, or name its bin directory with --bin-dir`,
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
