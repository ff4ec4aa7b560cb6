/** quorate reshard auto: shows or changes the settings of automatic growth. */
import { defaultGrowthSettings, type GrowthSettings } from "@quorate/config/growth.ts";
import type { Deployment } from "../deployment/deployment.ts";
import { askLeader, describeAll, takePicture } from "../deployment/observe.ts";
import { bad, cliErrors } from "../error-codes.ts";
import { note, warn } from "../report.ts";
import { becomeHome, type Consent } from "../shards/first-shard.ts";
import { leaderOf } from "../shards/points.ts";
import { databasesOf } from "../shards/sessions.ts";
import { isUnderWay, workflowName } from "./decide/facts.ts";
import { automaticWorkflow } from "./observe.ts";
import { permitGrowth } from "./permit.ts";
import { growthLines, growthOf, growthWarnings, settingLines } from "./view.ts";

type Changes = { readonly [Name in keyof GrowthSettings]?: GrowthSettings[Name] | undefined };

const refused = (text: string): Error => cliErrors.error("refused", text);

async function checkPossible(
  home: Deployment,
  { mode, maxSizeBytes, maxLoad }: GrowthSettings,
): Promise<void> {
  if (maxSizeBytes === null && maxLoad === null) {
    throw bad("automatic growth needs a limit: add --max-size or --max-load");
  }
  if ((await databasesOf((await leaderOf(home))[1])).length === 0) {
    throw refused(`no database is sharded yet: run "quorate database shard ${home.file.app.database}" first`);
  }
  if (mode === "on" && (await takePicture(home)).backup === null) {
    throw refused(
      'automatic growth deletes old rows only when their copies have backups: run "quorate backup set" first',
    );
  }
}

async function store(home: Deployment, settings: GrowthSettings, consent: Consent): Promise<void> {
  const { mode, throttle } = settings;
  if (throttle !== "auto" && throttle !== "off" && !(Number(throttle) >= 2 ** 20)) {
    throw bad('--throttle must be "auto", "off", or a size of at least 1MB');
  }
  await (mode !== "off" && checkPossible(home, settings));
  // The second shard needs consent and a restart of each node. Neither should happen while nobody watches.
  if (mode === "on" && home.file.shards === undefined) {
    await becomeHome(home, "several", consent);
  }
  const dir = home.provider.jobsDir?.(home);
  await askLeader(home, "putGrowth", { settings, runBy: dir === undefined ? "leader" : "directory" });
  await (dir !== undefined && permitGrowth(dir, mode !== "off"));
  if (mode !== "on" && isUnderWay(await automaticWorkflow(home))) {
    warn(
      `The workflow ${workflowName} is still under way. Finish or cancel it yourself with "quorate workflow".`,
    );
  }
}

/** Settings that aren't named stay as they are. */
export async function configureGrowth(home: Deployment, changes: Changes, consent: Consent) {
  const before = (await askLeader(home, "record", {})).growth?.settings ?? defaultGrowthSettings;
  const named = Object.entries(changes).filter(([, value]) => value !== undefined);
  const settings: GrowthSettings = { ...before, ...Object.fromEntries(named) };
  if (named.length > 0) {
    await store(home, settings, before.mode === "on" ? { acceptLimits: true } : consent);
  }
  const report = growthOf(await describeAll(home));
  [...settingLines(settings), ...growthLines(report), ...growthWarnings(report)].forEach(note);
  return { settings, report: report ?? null };
}
