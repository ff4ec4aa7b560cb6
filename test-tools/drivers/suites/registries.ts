/** Suites that come with packages of PyPI, Go's module proxy and Maven Central: asyncpg, SQLAlchemy, pgx, pgjdbc. */
import { existsSync, globSync } from "node:fs";
import { cp, mkdir, readdir, readFile, rm, writeFile } from "node:fs/promises";
import path from "node:path";
import { messageOf, run } from "@quorate/common";
import { madeReady, password, type Suite, suiteTimeoutMs, type Target, withNode } from "./context.ts";
import type { Library } from "./library.ts";
import { isIn } from "./parts.ts";
import { pytestPlugin } from "./pytest.ts";
import { goResults, type Known, type Results, surefireResults } from "./verdict.ts";

/** The versions that the known differences belong to. */
export const versions = { asyncpg: "0.32.0", sqlalchemy: "2.1.10", pgx: "v5.13.0", pgjdbc: "42.7.13" };

type Packaged = {
  readonly name: keyof typeof versions;
  readonly title: string;
  readonly known?: readonly Known[];
  /** The program without which nothing can be done. */
  readonly needs: string;
  /** Makes everything ready in a new directory. */
  prepare(directory: string): Promise<void>;
  run(target: Target, directory: string, tests: readonly string[]): Promise<Results>;
};

/** Where each suite was made ready. */
const directories = new Map<Packaged["name"], string>();

function suiteOf({ name, title, known = [], needs, prepare, run: judge }: Packaged): Suite {
  return {
    title,
    known,
    async prepare({ keep }) {
      try {
        await run("sh", ["-c", `command -v ${needs}`], { timeoutMs: 10_000 });
      } catch {
        return `${needs} isn't here`;
      }
      try {
        directories.set(
          name,
          directories.get(name) ?? (await madeReady(`${name}-${versions[name]}`, keep, prepare)),
        );
        return undefined;
      } catch (error) {
        return messageOf(error).slice(-1_000);
      }
    },
    run: (way, tests) => withNode(way, (target) => judge(target, directories.get(name) ?? "", tests)),
  };
}

/** A virtual environment, and beside it the source package with the tests. */
async function python(
  directory: string,
  name: "asyncpg" | "sqlalchemy",
  more: readonly string[],
): Promise<void> {
  const pip = path.join(directory, "venv/bin/pip");
  await run("python3", ["-m", "venv", path.join(directory, "venv")], { timeoutMs: 300_000 });
  const wanted = `${name}==${versions[name]}`;
  await run(pip, ["install", "-q", wanted, "pytest", ...more], { timeoutMs: 600_000 });
  const source = path.join(directory, "source");
  await mkdir(source);
  await run(pip, ["download", "-q", "--no-deps", "--no-binary", name, "-d", directory, wanted], {
    timeoutMs: 600_000,
  });
  const tarball = (await readdir(directory)).find((file) => file.endsWith(".tar.gz")) ?? "";
  await run("tar", ["xf", path.join(directory, tarball), "--strip-components=1", "-C", source], {
    timeoutMs: 60_000,
  });
  await writeFile(path.join(directory, "judge_plugin.py"), pytestPlugin);
}

/** `tests`: as pytest names them. */
async function pytest(
  directory: string,
  args: readonly string[],
  env: Readonly<Record<string, string>>,
  results: string,
): Promise<void> {
  const { stdout } = await run(
    path.join(directory, "venv/bin/python"),
    ["-m", "pytest", "-q", "-p", "judge_plugin", "-p", "no:cacheprovider", ...args],
    {
      cwd: path.join(directory, "source"),
      env: { PYTHONPATH: directory, PYTHONDONTWRITEBYTECODE: "1", JUDGE_RESULTS: results, ...env },
      timeoutMs: suiteTimeoutMs,
      okCodes: [0, 1],
    },
  );
  if (!existsSync(results)) {
    throw new Error(`no test was run: ${stdout.slice(-1_000)}`);
  }
}

export const asyncpg: Library = {
  title: "asyncpg's suite",
  database: "postgres",
  prepare: ({ keep }) =>
    madeReady(`asyncpg-${versions.asyncpg}`, keep, async (directory) => {
      await python(directory, "asyncpg", ["distro"]);
      // The tests are to find the package that is installed, with its compiled parts.
      await rm(path.join(directory, "source/asyncpg"), { recursive: true });
    }),
  run({ port }, { directory, results }, tests) {
    const env = {
      PGHOST: "127.0.0.1",
      PGPORT: String(port),
      PGUSER: "postgres",
      PGPASSWORD: password,
      PGDATABASE: "postgres",
    };
    return pytest(
      directory,
      tests.length > 0 ? tests : ["tests", "--ignore=tests/test__sourcecode.py"],
      env,
      results,
    );
  },
};

export const sqlalchemy: Library = {
  title: "SQLAlchemy's suite, what depends on the database, with psycopg",
  database: "test",
  prepare: ({ keep }) =>
    madeReady(`sqlalchemy-${versions.sqlalchemy}`, keep, async (directory) => {
      await python(directory, "sqlalchemy", ["psycopg[binary]", "greenlet", "asyncpg"]);
      // Of the library's sources, the tests need only their plugin. They are to find the package that is installed.
      await rm(path.join(directory, "source/lib/sqlalchemy/__init__.py"));
    }),
  async run({ sql, port, isRecorded }, place, tests) {
    await sql("create schema test_schema; create schema test_schema_2");
    await sql("create extension hstore; create extension citext");
    await sql("alter database test set default_text_search_config = 'pg_catalog.english'");
    const uri = `postgresql+psycopg://postgres:${password}@127.0.0.1:${port}/test`;
    // Files that are named would also run if the suite's own configuration leaves them out.
    const others = globSync("test/**/test_*.py", { cwd: path.join(place.directory, "source") }).filter(
      (file) => /^test\/(aaa_profiling|typing)\//.test(file) || !isIn(place.part, file),
    );
    const which = tests.length > 0 ? tests : ["test", ...others.map((file) => `--ignore=${file}`)];
    const args = ["--backend-only", "--dburi", uri, ...which];
    const env: Record<string, string> = isRecorded ? { PGSSLMODE: "disable", PGGSSENCMODE: "disable" } : {};
    await pytest(place.directory, args, env, place.results);
  },
};

export const pgx = suiteOf({
  name: "pgx",
  known: [
    { test: / TestConnectTLS(\/|$)/, reason: "pg_stat_ssl shows the gateway's connection to the server" },
    {
      test: / (TestCheckIdleConn|TestPoolAcquireChecksIdleConns)$/,
      reason: "the server computes the process ids that are to end, so the gateway doesn't see them",
    },
  ],
  title: "pgx's suite",
  needs: "go",
  async prepare(directory) {
    const args = ["mod", "download", "-json", `github.com/jackc/pgx/v5@${versions.pgx}`];
    const { stdout } = await run("go", args, { cwd: directory, timeoutMs: 300_000 });
    const source = path.join(directory, "source");
    await cp((JSON.parse(stdout) as { Dir: string }).Dir, source, { recursive: true });
    await run("chmod", ["-R", "u+w", source], { timeoutMs: 60_000 });
    await run("go", ["test", "-run", "^$", "./..."], { cwd: source, timeoutMs: 1_200_000 });
  },
  async run({ postgres, port }, directory, tests) {
    await postgres.sql("create database pgx_test");
    const role = `create user " tricky, ' } "" \\ test user " superuser password 'secret'`;
    const schema = "create extension hstore; create extension ltree; create domain uint64 as numeric(20,0)";
    await postgres.sql(`${schema}; ${role}`, "pgx_test");
    const names = tests.map((test) => test.replace(/^.* /, "").replace(/\/.*/, ""));
    const only = names.length === 0 ? [] : ["-run", `^(${names.join("|")})$`];
    const address = `host=127.0.0.1 port=${port} user=postgres password=${password} dbname=pgx_test`;
    const { stdout } = await run("go", ["test", "-json", "-count=1", "-p", "1", ...only, "./..."], {
      cwd: path.join(directory, "source"),
      env: {
        PGX_TEST_DATABASE: address,
        PGX_TEST_TCP_CONN_STRING: address,
        PGX_TEST_SCRAM_PASSWORD_CONN_STRING: address,
        PGX_TEST_TLS_CONN_STRING: `${address} sslmode=require`,
      },
      timeoutMs: suiteTimeoutMs,
      okCodes: [0, 1],
    });
    return goResults(stdout);
  },
});

const surefire = ["-B", "-q", "-Dmaven.test.failure.ignore=true", "-DtrimStackTrace=true"];

export const pgjdbc = suiteOf({
  name: "pgjdbc",
  title: "pgjdbc's suite",
  known: [
    {
      test: /^IsValidTest\.testIsValidRemoteClose/,
      reason: "pg_terminate_backend() ends an idle client, but returns false: the client has no process",
    },
  ],
  needs: "mvn",
  async prepare(directory) {
    const artifact = `org.postgresql:postgresql:${versions.pgjdbc}:tar.gz:jdbc-src`;
    const copy = "org.apache.maven.plugins:maven-dependency-plugin:3.6.1:copy";
    await run("mvn", ["-B", "-q", copy, `-Dartifact=${artifact}`, `-DoutputDirectory=${directory}`], {
      cwd: directory,
      timeoutMs: 600_000,
    });
    const tarball = (await readdir(directory)).find((file) => file.endsWith(".tar.gz")) ?? "";
    const source = path.join(directory, "source");
    await mkdir(source);
    await run("tar", ["xf", path.join(directory, tarball), "--strip-components=1", "-C", source], {
      timeoutMs: 60_000,
    });
    // It connects to an address outside of this machine, and never to the server.
    await rm(path.join(source, "src/test/java/org/postgresql/test/jdbc2/ConnectTimeoutTest.java"));
    await run("mvn", [...surefire, "test", "-Dtest=ServerErrorTest", "-DskipTests"], {
      cwd: source,
      timeoutMs: 1_200_000,
    });
  },
  async run({ postgres, port }, directory, tests) {
    const source = path.join(directory, "source");
    await postgres.sql("create role test superuser login password 'test'");
    await postgres.sql("create database test owner test");
    for (const extension of ["hstore", "citext"]) {
      await postgres.sql(`create extension ${extension}`, "test");
    }
    const settings = [
      "test.url.PGHOST=127.0.0.1",
      `test.url.PGPORT=${port}`,
      "privilegedUser=postgres",
      `privilegedPassword=${password}`,
    ];
    await writeFile(path.join(source, "build.local.properties"), settings.join("\n"));
    const reports = path.join(source, "target/surefire-reports");
    await rm(reports, { recursive: true, force: true });
    const names = tests.map((test) => test.replace(/[[({ ].*/, "").replace(".", "#"));
    const only = names.length > 0 ? [`-Dtest=${names.join(",")}`] : [];
    await run("mvn", [...surefire, "surefire:test", ...only], {
      cwd: source,
      timeoutMs: suiteTimeoutMs,
      okCodes: [0, 1],
    });
    const files = (await readdir(reports)).filter((file) => file.endsWith(".xml")).sort();
    return surefireResults(
      await Promise.all(files.map((file) => readFile(path.join(reports, file), "utf8"))),
    );
  },
});
