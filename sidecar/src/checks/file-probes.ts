/** The files that decide who may log in: pg_hba.conf, and those that only Postgres's user may read. */
import { readFile, stat } from "node:fs/promises";
import { join } from "node:path";
import { codeOf, readTlsFiles } from "@quorate/common";
import { pgHba } from "../settings.ts";
import { changedSince } from "./file-watch.ts";
import type { Facts, Failure } from "./probe.ts";
import { openSession, reasonOf } from "./sessions.ts";
import { readConfiguration } from "./setting-probes.ts";

/** Goes only as far as the question for a password, so it is no failed login. */
async function whyAppIsRejected({ config: { app, host, ports, tls } }: Facts): Promise<string | null> {
  const session = openSession({
    host,
    port: ports.postgres,
    user: app.user,
    database: app.database,
    ssl: tls !== undefined && readTlsFiles(tls),
    password: () => Promise.reject(new Error("the rules let it in")),
  });
  try {
    await session.sql("select");
    return null;
  } catch (error) {
    return codeOf(error) === "28000" ? reasonOf(error) : null;
  } finally {
    session.end();
  }
}

export async function accessRules(facts: Facts): Promise<Failure | null> {
  const { config, paths, status } = facts;
  const file = join(paths.data, "pg_hba.conf");
  const { startedMs } = await facts.once(readConfiguration);
  // An earlier release may have written other rules for this run.
  if (
    !(await changedSince([file], startedMs)) ||
    (await readFile(file, "utf8").catch(() => "")) === pgHba(config)
  ) {
    return null;
  }
  const rejected = await whyAppIsRejected(facts);
  const mend = `Run "quorate node restart ${status.node}", which writes pg_hba.conf again. Keep your own lines with "quorate login rules".`;
  return rejected === null
    ? { reason: "pg_hba.conf was edited, and the next start undoes that", mend, stops: [] }
    : { reason: `pg_hba.conf was edited: ${rejected}`, mend };
}

export async function privateFiles({
  config,
  paths,
  watch,
  status: { node },
}: Facts): Promise<Failure | null> {
  // With wrong permissions, libpq ignores the password file, and Postgres refuses the key.
  for (const file of [paths.passFile, ...(config.tls === undefined ? [] : [paths.tls.key])]) {
    watch(file);
    const found = await stat(file).catch((error: unknown) =>
      codeOf(error) === "ENOENT" ? undefined : Promise.reject(error),
    );
    if (found === undefined) {
      return { reason: `${file} is missing`, mend: `Restart the service on ${node}, which writes it again.` };
    }
    if ((found.mode & 0o477) !== 0o400) {
      return {
        reason: `${file} can't be used, because its permissions aren't u=rw (0600)`,
        mend: `On ${node}: chmod 600 ${file}`,
      };
    }
  }
  return ((await stat(paths.run)).mode & 0o001) === 0
    ? null
    : {
        reason: `every user of the machine can enter ${paths.run}, and log in there as the superuser`,
        mend: `On ${node}: chmod 700 ${paths.run}`,
        stops: [],
      };
}
