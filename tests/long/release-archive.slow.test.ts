// needs: postgres, other-majors
// timeout: 40 minutes
/** A real release archive, on machines that have neither root, a compiler nor Node. QUORATE_TEST_ARCHIVE names a finished one. */
import * as fs from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { freePortRange, poll, readJsonFile, run } from "@quorate/common";
import t from "tap";
import { repoRoot } from "../../scripts/lib/repo.ts";
import { BareMachines, limits } from "../package/bare-machines.ts";

const top = fs.mkdtempSync(path.join(tmpdir(), "quorate-release-"));
fs.chmodSync(top, 0o755);
t.teardown(() => fs.rmSync(top, { recursive: true, force: true }));

async function makeArchive(): Promise<string> {
  const out = path.join(top, "release");
  const args = ["scripts/release.ts", "--only", "archive", "--unverified", "--fast", "--out", out];
  await run(process.execPath, args, { cwd: repoRoot, timeoutMs: 1_800_000 });
  return path.join(out, fs.globSync("*.tar.gz", { cwd: out })[0] ?? "");
}

const archive = process.env["QUORATE_TEST_ARCHIVE"] ?? (await makeArchive());

const nearest = "select id from items order by embedding <-> '[0.3, -0.2, 0.9]' limit 10";

t.test(
  "a cluster gets pgvector, loses all its machines, and answers the same query on new ones",
  async (t) => {
    const on = await BareMachines.prepare(t);
    const [old, fresh] = [
      [1, 2, 3],
      [4, 5, 6],
    ];
    const lacking = ["cc", "gcc", "make", "node", "openssl", "pgbackrest", "psql"];
    t.same(
      lacking.filter((name) => fs.existsSync(path.join(on.programs, name))),
      [],
    );
    for (const machine of old) {
      await on.unpack(machine, archive);
    }
    t.not(await on.exec(1, "id", "-u"), "0");
    /** As an application, through the gateway. */
    const sql = async (machine: number, ...statements: string[]) => {
      const psql = [on.installation(machine, "bin/psql"), await on.quorate(machine, "url"), "-XAtq"];
      return on.exec(
        machine,
        ...psql,
        "-v",
        "ON_ERROR_STOP=1",
        ...statements.flatMap((text) => ["-c", text]),
      );
    };
    await on.makeCluster(old, "--backup", path.join(on.root, "backups"));
    const gatewayPid = fs.readFileSync(on.file(1, "node/pooler/gateway.pid"), "utf8");
    const loaded = () => fs.readFileSync(`/proc/${Number.parseInt(gatewayPid, 10)}/maps`, "utf8");
    await t.rejects(sql(1, "create extension vector"), /"vector" is not available/, "control");
    t.match(loaded(), /my programs\/gateway\/native\/build\/batch-/, "the gateway has its addon");

    t.comment(await on.quorate(1, "extension", "add", "pgvector"));
    await on.quorate(
      1,
      "psql",
      "--superuser",
      "--",
      "-v",
      "ON_ERROR_STOP=1",
      "-c",
      "create extension vector",
    );
    const insert = (from: number, to: number) =>
      `insert into items select n, array[sin(n), cos(n * 2), sin(n * 3)]::vector from generate_series(${from}, ${to}) n`;
    await sql(
      2,
      "create table items (id int primary key, embedding vector(3))",
      insert(1, 1000),
      "create index on items using hnsw (embedding vector_l2_ops)",
    );
    await on.quorate(1, "backup", "now");
    // These rows are only in the archived WAL, and one of them is the nearest.
    await sql(3, insert(1001, 2000), "insert into items values (0, '[0.3, -0.2, 0.9]')", "analyze items");
    const answer = await sql(1, nearest);
    t.match(answer, /^0(\n\d+){9}$/);
    const secret = await on.quorate(1, "secret", "backup");
    // Without a target directory this restores nothing, but has the leader archive its newest commits.
    await on.quorate(1, "restore", "latest");

    for (const machine of old) {
      await on.destroy(machine);
    }
    t.same(fs.readdirSync(on.root).sort(), ["backups", "bin"], "only the repository is left");

    for (const machine of fresh) {
      await on.unpack(machine, archive);
    }
    const secretFile = on.file(4, "backup.json");
    await on.exec(4, "sh", "-c", 'umask 077; printf %s "$1" > "$2"', "sh", secret, secretFile);
    await on.makeCluster(fresh, "--from-backup", secretFile, "--backup", path.join(on.root, "new-backups"));
    t.equal(await sql(4, nearest), answer);
    t.equal(await sql(4, "select count(*) from items"), "2001");
    t.match(await sql(4, `explain ${nearest}`), /Index Scan using items_embedding_idx/);

    await on.destroy(4);
    const afterFailover = await poll(() => sql(5, nearest).catch(() => undefined), {
      what: "a new leader",
      ...limits,
    });
    t.equal(afterFailover, answer, "a node that joined afterwards has pgvector, too");
  },
);

t.test(
  "PostgreSQL, pgBackRest and Node need only the libraries of every Linux",
  { skip: process.getuid?.() !== 0 && "needs root" },
  async (t) => {
    const root = path.join(top, "root");
    fs.mkdirSync(path.join(root, "proc"), { recursive: true });
    await run("tar", [
      "-xzf",
      archive,
      "-C",
      root,
      "--strip-components=1",
      "--wildcards",
      "*/postgres*",
      "*/system",
      "*/pgbackrest",
      "*/node_modules/node",
    ]);
    const [pam = ""] = fs.globSync("/usr/lib/*/libpam.so.0");
    const { stdout } = await run("ldd", [process.execPath, pam], {
      env: { LD_LIBRARY_PATH: path.dirname(pam) },
    });
    for (const file of [
      // A minimal Debian has no libatomic, which Node needs.
      ...(stdout.match(/\/\S+\.so\.\d+/g) ?? []).filter((each) => !each.includes("libatomic")),
      path.join(path.dirname(pam), "libresolv.so.2"),
    ]) {
      fs.mkdirSync(path.dirname(path.join(root, file)), { recursive: true });
      fs.copyFileSync(file, path.join(root, file));
    }
    // The loader reads /proc to learn where a program is.
    const inRoot = (...words: string[]) =>
      run("unshare", ["--pid", "--fork", `--root=${root}`, "--mount-proc", ...words], {
        timeoutMs: limits.timeoutMs,
      });
    for (const program of fs.globSync("postgres*/bin/{postgres,psql,initdb,pg_dump}", { cwd: root })) {
      t.match((await inRoot(`/${program}`, "--version")).stdout, /\(PostgreSQL\) \d+/, program);
    }
    t.match((await inRoot("/system/libexec/openssl", "version")).stdout, /^OpenSSL/);
    t.equal((await inRoot("/node_modules/node/bin/node", "--version")).stdout.trim(), process.version);
    // Its wrapper does the same, but needs a shell.
    const [loader = ""] = fs.globSync("pgbackrest/root/usr/lib/*-linux-*/ld-linux*", { cwd: root });
    const pgbackrest = ["--library-path", `/${path.dirname(loader)}`, "/pgbackrest/root/usr/bin/pgbackrest"];
    t.match((await inRoot(`/${loader}`, ...pgbackrest, "version")).stdout, /^pgBackRest/);
    fs.rmSync(path.join(root, "system/lib"), { recursive: true });
    await t.rejects(
      inRoot("/postgres/bin/postgres", "--version"),
      /cannot open shared object file/,
      "control",
    );
  },
);

t.test("`npm start` in a clone takes its programs from the archive, and builds nothing", async (t) => {
  const [cache, dir] = [path.join(top, "cache"), path.join(top, "cluster")];
  const env = { QUORATE_CACHE_DIR: cache, QUORATE_NO_BUILD: "all", QUORATE_BIN_DIR: undefined, CC: "false" };
  const node = (...args: string[]) =>
    run(process.execPath, args, { cwd: repoRoot, env, timeoutMs: limits.timeoutMs });
  const quorate = (...args: string[]) => node("cli/bin/quorate.js", ...args);
  t.teardown(() => quorate("down", "--purge", "--dir", dir));
  const options = ["--dir", dir, "--detach", "--nodes", "1", "--base-port", `${await freePortRange(2)}`];
  const { stderr } = await node("scripts/bootstrap.js", "start", "--release-archive", archive, ...options);
  t.match(stderr, /the checksum is right/);
  t.equal((await quorate("psql", "--dir", dir, "--", "-XAtc", "select 6 * 7")).stdout, "42\n");
  t.match(readJsonFile(path.join(dir, "cluster.json")), {
    binDir: /\/cache\/archives\/\w+\/postgres-18\/bin$/,
  });
  t.match(
    JSON.parse((await quorate("prepare", "--major", "17", "--json")).stdout),
    { binDir: /\/archives\/\w+\/postgres-17\/bin$/, pgbackrest: /\/archives\//, nativeTransport: true },
    "later commands need no option",
  );
  t.notOk(fs.existsSync(path.join(cache, "postgres")));
});
