/** Lets a release make its clusters, and packs them. It is run once for each format (docs/internals/formats.md). */
import {
  existsSync,
  globSync,
  lstatSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  realpathSync,
  rmSync,
  utimesSync,
  writeFileSync,
} from "node:fs";
import path from "node:path";
import { messageOf, operatorCredential, poll, run } from "@quorate/common";
import { ensurePgbackrest } from "@quorate/config/programs/pgbackrest.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { TestCluster } from "@quorate/lab/clusters/cluster.ts";
import { Command } from "commander";
import { basePortOf, madeIn, nameOf, reader, rowsAt, rowsFile, type Stored, windowLog } from "./archive.ts";

type Release = { readonly node: string; readonly launcher: string; readonly bin: string };

const timeoutMs = 600_000;
const limits = { timeoutMs, intervalMs: 2_000 };

/**
 * The data directories and backups are nearly equal, but a compressed or encrypted backup would take 4 MB of its own.
 * Returns the options for backups that are neither. The release finds this pgBackRest first on its PATH.
 */
async function plainBackups(): Promise<string[]> {
  const [pgbackrest, section] = [path.join(madeIn, "pgbackrest"), path.join(madeIn, "backup.json")];
  if (!existsSync(section)) {
    const { command } = await ensurePgbackrest();
    writeFileSync(pgbackrest, `#!/bin/sh\nPGBACKREST_COMPRESS_TYPE=none exec ${command} "$@"\n`, {
      mode: 0o755,
    });
    writeFileSync(section, JSON.stringify({ cipherKeyFile: null }));
  }
  return ["--backup", section];
}

async function make(stored: Stored, release: Release): Promise<void> {
  const { format, isSharded } = stored;
  const dir = path.join(madeIn, nameOf(stored));
  const cluster = TestCluster.at(dir, basePortOf(stored));
  const env = {
    QUORATE_DIR: dir,
    QUORATE_BIN_DIR: release.bin,
    PATH: `${madeIn}:${process.env["PATH"]}`,
  };
  const quorate = async (words: string[], input = ""): Promise<string> => {
    console.log(`${nameOf(stored)}: ${words.join(" ")}`);
    return (await run(release.node, [release.launcher, ...words], { env, input, timeoutMs })).stdout.trim();
  };
  // A release may refuse while the cluster is still busy with its own first backup.
  const insist = (...words: string[]): Promise<unknown> =>
    poll(() => quorate(words).then(Boolean, (error: unknown) => console.log(messageOf(error))), {
      what: words.join(" "),
      ...limits,
    });
  const asSuperuser = async (shard: TestCluster, sql: string): Promise<Record<string, unknown>[]> =>
    withClient(shard.superuser("n1"), async (client) => (await client.query(sql)).rows);

  mkdirSync(madeIn, { recursive: true, mode: 0o755 });
  rmSync(dir, { recursive: true, force: true });
  const layout = isSharded
    ? ["--shards", "2", "--nodes", "1", "--set", "work_mem=9MB"]
    : ["--nodes", "2", ...(format === 1 ? [] : ["--as-machines"])];
  const backup = await plainBackups();
  try {
    await quorate(["up", "--detach", "--base-port", String(cluster.basePort), ...layout, ...backup]);
    const url = await quorate(["url"]);
    const script = (name: string): Promise<unknown> => {
      const variables = ["ON_ERROR_STOP=1", `format=${format}`, `sharded=${isSharded}`];
      const options = ["--no-psqlrc", ...variables.map((each) => `--set=${each}`)];
      const file = `--file=${path.join(import.meta.dirname, name)}`;
      return run(path.join(release.bin, "psql"), [...options, file, url], { timeoutMs });
    };
    if (format === 1) {
      await asSuperuser(cluster, `create role ${reader.name} login password '${reader.password}'`);
    } else {
      await quorate(["role", "create", reader.name, "--password-file", "-"], reader.password);
    }
    await script("contents.sql");
    if (isSharded) {
      const second = TestCluster.at(path.join(dir, "shards/s2"), 0);
      await withClient(
        { ...second.superuser("s2n1"), options: "-c quorate_sharding.one_shard=on" },
        (client) => client.query("select pg_create_logical_replication_slot('consumer', 'test_decoding')"),
      );
      await script("later.sql");
      await quorate(["materialize", "costs", "select label, count(*), sum(cost) from tasks group by label"]);
      // It makes the common restore point.
      await insist("backup", "now");
    } else {
      await quorate(["cluster", "set", "--value", "work_mem=9MB"]);
      await insist("backup", "now");
      // A restore finds the new term and the later rows only in the WAL.
      await insist("switchover", "--to", "n2");
      await script("later.sql");
      await withClient(cluster.superuser("n2"), async (client) => {
        const { rows } = await client.query("select pg_walfile_name(pg_switch_wal()) as name");
        await poll(() => globSync(`backup/**/${rows[0].name}-*`, { cwd: dir }).length > 0, {
          what: "the archive",
          ...limits,
        });
      });
    }
    writeFileSync(path.join(dir, rowsFile), JSON.stringify(await rowsAt(url), null, 1));
  } catch (error) {
    // The stop takes a while, so the reason is printed first.
    console.error(error);
    process.exitCode = 1;
  } finally {
    await quorate(["down"]);
  }
}

/**
 * The test must see the same in ten years as today. So the nodes' certificates, which last a year and which a node
 * renews when it starts, have expired already. The operator's lasts as long as the authority.
 */
async function ageCertificates(dir: string): Promise<void> {
  const [cert, key] = [path.join(dir, "ca.pem"), path.join(dir, "nodes/n1/secrets/ca.key")];
  if (!existsSync(cert)) {
    return;
  }
  const authority = { cert: readFileSync(cert, "utf8"), key: readFileSync(key, "utf8") };
  writeFileSync(path.join(dir, "tls/operator.pem"), await operatorCredential(authority, "local", 30 * 365));
  for (const file of globSync(`${dir}/nodes/*/tls/{cert,backup}.pem`)) {
    const x509 = ["x509", "-copy_extensions", "copy"];
    const ownKey = path.join(file, "../key.pem");
    const request = await run("openssl", [...x509, "-x509toreq", "-in", file, "-key", ownKey]);
    const signed = ["-req", "-CA", cert, "-CAkey", key, "-days", "0"];
    const { stdout } = await run("openssl", [...x509, ...signed], { input: request.stdout });
    writeFileSync(file, stdout);
  }
}

/** Most of each WAL segment is empty. As holes, those parts take neither time nor room when they are unpacked. */
async function digHoles(file: string): Promise<void> {
  const { size, atime, mtime } = lstatSync(file);
  if (size > 2 ** 20) {
    await run("fallocate", ["--dig-holes", file], { timeoutMs });
    utimesSync(file, atime, mtime);
  }
}

async function pack(file: string): Promise<void> {
  const names = globSync("format-*", { cwd: madeIn });
  for (const name of names) {
    await ageCertificates(path.join(madeIn, name));
  }
  // The search follows links, such as pgBackRest's "latest", whose files must not be packed twice.
  const entries = names
    .flatMap((name) => readdirSync(path.join(madeIn, name), { recursive: true, withFileTypes: true }))
    .filter(({ parentPath }) => realpathSync(parentPath) === parentPath);
  const pathOf = (entry: (typeof entries)[number]): string =>
    path.relative(madeIn, path.join(entry.parentPath, entry.name));
  const directories = entries.filter((each) => each.isDirectory()).map(pathOf);
  // Files of one name are alike, so they should be neighbours. Logs name the paths of this machine.
  const files = entries
    .filter((each) => (each.isFile() || each.isSymbolicLink()) && !/\.log$/.test(each.name))
    .sort((a, b) => a.name.localeCompare(b.name) || a.parentPath.localeCompare(b.parentPath))
    .map(pathOf);
  for (const name of files) {
    await digHoles(path.join(madeIn, name));
  }
  const options = [
    "--create",
    "--sparse",
    "--no-recursion",
    "--files-from=-",
    `--use-compress-program=zstd -15 --long=${windowLog}`,
  ];
  await run("tar", [...options, `--file=${path.resolve(file)}`], {
    cwd: madeIn,
    input: [...names, ...directories, ...files].join("\n"),
    timeoutMs: 3_600_000,
  });
}

const command = new Command("make");
command
  .command("cluster <format>")
  .description(`make a stopped cluster with its backups in ${madeIn}`)
  .option("--sharded", "with two shards")
  .requiredOption("--launcher <file>", "the release's quorate.js")
  .requiredOption("--bin <directory>", "its PostgreSQL")
  .option("--node <file>", "its Node", process.execPath)
  .action((format: string, options: Release & { sharded?: true }) =>
    make({ format: Number(format), isSharded: options.sharded === true }, options),
  );
command.command("pack <file>").description(`put the clusters of ${madeIn} into an archive`).action(pack);
await command.parseAsync();
