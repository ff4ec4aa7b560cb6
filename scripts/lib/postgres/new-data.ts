/** New data directories for tests. Each is a copy of one that initdb has made, because a copy is much quicker. */
import { hash } from "node:crypto";
import { existsSync, rmSync } from "node:fs";
import { rename } from "node:fs/promises";
import path from "node:path";
import { makePostgresTempDirectory, runAsPostgres } from "@quorate/common";

const variable = "QUORATE_DATA_TEMPLATES";
const templates = new Map<string, Promise<string>>();

/** The directory of the templates. Processes that are started from now on use it, too. Its maker removes it. */
export async function shareTemplates(): Promise<string> {
  const inherited = process.env[variable];
  if (inherited !== undefined) {
    return inherited;
  }
  const directory = await makePostgresTempDirectory("quorate-templates-");
  process.once("exit", () => rmSync(directory, { recursive: true, force: true }));
  process.env[variable] = directory;
  return directory;
}

async function ensureTemplate(bin: string, key: string): Promise<string> {
  const template = path.join(await shareTemplates(), hash("sha1", key));
  if (!existsSync(template)) {
    const own = `${template}.${process.pid}`;
    const options = ["-U", "postgres", "-A", "trust", "-E", "UTF8", "--locale=C", "--no-sync"];
    await runAsPostgres(path.join(bin, "initdb"), ["-D", own, "--data-checksums", ...options]);
    await rename(own, template).catch((error: unknown) => {
      // Another process may have been quicker.
      if (!existsSync(template)) {
        throw error;
      }
    });
  }
  return template;
}

/** UTF-8, locale C, and the superuser postgres, who needs no password. Those of one `origin` have one system identifier. */
export async function makeDataDirectory(bin: string, data: string, origin = ""): Promise<void> {
  const key = `${origin}:${bin}`;
  const template = templates.get(key) ?? ensureTemplate(bin, key);
  templates.set(key, template);
  await runAsPostgres("cp", ["-a", await template, data]);
}
