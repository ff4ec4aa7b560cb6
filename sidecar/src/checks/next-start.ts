/**
 * Would Postgres start again with its files as they are now? A running server ignores what it can't reload, and the
 * next leader change restarts it. PostgreSQL itself reads the files, and only if somebody has changed them.
 */
import { access, chown, constants, mkdir, readdir, readFile, rm, symlink } from "node:fs/promises";
import { totalmem } from "node:os";
import { dirname, join, resolve } from "node:path";
import { codeOf, messageOf, postgresUser } from "@quorate/common";
import { askProgram, postgresSaid } from "../cluster/cluster-settings.ts";
import { postgresArguments } from "../settings.ts";
import { NodeTuning } from "../tuning/node-tuning.ts";
import { changedSince, exists, signatureOf } from "./file-watch.ts";
import type { Facts, Failure } from "./probe.ts";
import { type Configuration, isOn, readConfiguration } from "./setting-probes.ts";

const megabyte = 2 ** 20;

/**
 * To show a computed setting, `postgres -C` does all that a start does before it takes memory and ports. It locks its
 * data directory, so it is given a directory of links.
 */
async function withTrial<T>(
  { config, paths }: Facts,
  work: (show: (name: string) => Promise<string>) => Promise<T>,
): Promise<T> {
  const trial = join(paths.run, "trial");
  await rm(trial, { recursive: true, force: true });
  await mkdir(trial, { mode: 0o700 });
  const owner = postgresUser(config.postgres.osUser);
  if (owner !== undefined) {
    await chown(trial, owner.uid, owner.gid);
  }
  try {
    for (const name of await readdir(paths.data)) {
      if (!name.startsWith("postmaster.")) {
        await symlink(join(paths.data, name), join(trial, name));
      }
    }
    const limits = await new NodeTuning({ config: () => config, record: () => undefined, owner }).next();
    // -C raises log_min_messages, which the extension takes only from a server that is in no cohort.
    const own = ["-c", `data_directory=${trial}`, "-c", "quorate.restoring=on", "-c", "lc_messages=C"];
    const args = [...postgresArguments(config, paths, limits), ...own];
    return await work((name) => askProgram(config, "postgres", ["-C", name, ...args]));
  } finally {
    await rm(trial, { recursive: true, force: true });
  }
}

async function whyNoMemory(
  show: (name: string) => Promise<string>,
  { value }: Configuration,
): Promise<string | null> {
  const neededMB = Number(await show("shared_memory_size"));
  const hasMB = Math.round(totalmem() / megabyte);
  if (neededMB > hasMB) {
    return `it would need ${neededMB} MB of shared memory, and the machine has ${hasMB} MB`;
  }
  if (!isOn(value("huge_pages")) || value("huge_page_size") !== undefined) {
    return null;
  }
  const needed = Number(await show("shared_memory_size_in_huge_pages"));
  const counts = (await readFile("/proc/meminfo", "utf8")).match(/^HugePages_Total: +(\d+)/m);
  const more = await readFile("/proc/sys/vm/nr_overcommit_hugepages", "utf8").catch(() => "0");
  const has = Number(counts?.[1] ?? 0) + Number(more);
  return needed > has ? `it would need ${needed} huge pages, and the machine has ${has}` : null;
}

/** Postgres makes the directory, but not its parents. */
async function whyNoLog({ paths }: Facts, { value }: Configuration): Promise<string | null> {
  if (/^(log|fatal|panic)$/i.test(value("log_min_messages") ?? "")) {
    return "log_min_messages must be error or a lower level";
  }
  if (!isOn(value("logging_collector"))) {
    return null;
  }
  const directory = resolve(paths.data, value("log_directory") ?? "log");
  return await access((await exists(directory)) ? directory : dirname(directory), constants.W_OK).then(
    () => null,
    (error: unknown) => `it can't write into the log_directory ${directory} (${codeOf(error)})`,
  );
}

async function whyNoStart(facts: Facts, configuration: Configuration): Promise<string | null> {
  try {
    return (
      (await whyNoLog(facts, configuration)) ??
      (await withTrial(facts, (show) => whyNoMemory(show, configuration)))
    );
  } catch (error) {
    const said = postgresSaid(error) || /^postgres: (.+)/m.exec(messageOf(error))?.[1];
    if (said === undefined) {
      throw error;
    }
    return said;
  }
}

/** Remembers the signature of the files with which the trial start has last succeeded. */
const passedTrial = (): { files?: string } => ({});

export async function nextStart(facts: Facts): Promise<Failure | null> {
  const configuration = await facts.once(readConfiguration);
  const { foreignFiles, startedMs } = configuration;
  const passed = facts.kept(passedTrial);
  const files = await signatureOf(foreignFiles);
  if (
    passed.files === files ||
    (passed.files === undefined && !(await changedSince(foreignFiles, startedMs)))
  ) {
    passed.files = files;
    return null;
  }
  const reason = await whyNoStart(facts, configuration);
  if (reason === null) {
    passed.files = files;
    return null;
  }
  return {
    reason: `its Postgres couldn't start again: ${reason}`,
    mend: `On ${facts.status.node}, undo the change in ${join(facts.paths.data, "postgresql.conf")} or in postgresql.auto.conf beside it. Use "quorate cluster set" for settings.`,
    isSure: true,
  };
}
