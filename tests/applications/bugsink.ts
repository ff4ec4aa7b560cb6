/** Bugsink is an error tracker in Django. Its tenants are projects, and its worker, snappea, digests and deletes events. */
import { appendFileSync } from "node:fs";
import path from "node:path";
import { run } from "@quorate/common";
import {
  type Application,
  type Driver,
  pipInstall,
  Service,
  type Site,
  type Step,
  timeoutMs,
} from "./application.ts";

/** These use the tenants' tables. The tests of alerts are left out, because they look up other hosts. */
const testedModules = ["events", "issues", "projects", "releases", "tags", "teams"];

function driverAt(site: Site): Driver {
  let env: Record<string, string> = {};
  let worker: Service | undefined;
  const onOutput = (text: string) => appendFileSync(path.join(site.dir, "log"), text);
  const python = (args: string[], okCodes = [0]) =>
    run("python3", args, { cwd: site.dir, env, idleTimeoutMs: timeoutMs, okCodes, onOutput });
  const manage = (...args: string[]) => ["-m", "django", ...args];
  return {
    async start(release) {
      env = {
        PYTHONPATH: [release, import.meta.dirname].join(path.delimiter),
        PYTHONPYCACHEPREFIX: path.join(release, "compiled"),
        DJANGO_SETTINGS_MODULE: "bugsink_settings",
        TRIAL_URL: site.url,
      };
      await python(manage("migrate"));
      await python(manage("migrate", "snappea", "--database=snappea"));
      worker = new Service(site, "python3", manage("runsnappea"), env);
    },
    async play(round) {
      const { stdout } = await python([path.join(import.meta.dirname, "bugsink_round.py"), String(round)]);
      const steps: Step[] = stdout
        .split("\n")
        .flatMap((line) => (line.startsWith('{"name"') ? [JSON.parse(line)] : []));
      for (const { name, result } of steps.filter(({ name }) => /^(events for|pages)/.test(name))) {
        if ([result].flat().some((status) => status !== 200)) {
          throw new Error(`the ${name} have answered ${result}`);
        }
      }
      return steps;
    },
    stop: async () => worker?.stop(),
    async runOwnTests() {
      await python(manage("flush", "--no-input"));
      const { stderr } = await python(
        manage("test", "--keepdb", "--buffer", "-v2", "--exclude-tag=samples", ...testedModules),
        [0, 1],
      );
      return [...stderr.matchAll(/^test\w* \((\S+)\).*?\b(ok$|FAIL$|ERROR$|skipped )/gms)].map(
        ([, name = "", word = ""]) => ({
          name,
          result: /FAIL|ERROR/.test(word) ? "failed" : word.trim(),
        }),
      );
    },
  };
}

export const bugsink: Application = {
  name: "bugsink",
  // Between them lie new tables, foreign keys and unique constraints, and migrations that fill and change rows.
  versions: { earlier: "2.1.3", later: "2.6.2" },
  isImported: true,
  migrations: { count: "select count(*) from django_migrations", atLeast: 11 },
  plan: {
    options: [],
    tenants: "projects_project",
    tables: {
      projects_project: { key: "id" },
      events_event: { key: "project_id" },
      issues_issue: { key: "project_id" },
    },
  },
  spreadTables: ["events_event", "events_issueeventcountsperhour"],
  install: (version, dir) => pipInstall(dir, `bugsink==${version}`, "psycopg[binary]"),
  driverAt,
};
