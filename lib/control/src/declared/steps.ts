/** For each planned change: how the cluster checks it in advance, and the operation that makes it. */
import { messageOf } from "@quorate/common";
import { loginSections } from "@quorate/config/logins-config.ts";
import { checkLocaleOnNodes, createDatabase, setPassword } from "../access/accounts.ts";
import { oldSessionsFail } from "../access/former-roles.ts";
import { storeLogins } from "../access/logins.ts";
import { checkOnNodes } from "../access/spread-logins.ts";
import { trySettings } from "../access/try-logins.ts";
import type { Deployment } from "../deployment/deployment.ts";
import { everyShard } from "../deployment/shard-set.ts";
import type { Target } from "../deployment/target.ts";
import { bad } from "../error-codes.ts";
import { cataloguedName } from "../extensions/sources.ts";
import { changeBackups } from "../operations/backups.ts";
import { rows as extensionRows } from "../operations/extensions.ts";
import { rows as loginRows } from "../operations/logins.ts";
import { rows as nodeRows } from "../operations/nodes.ts";
import { performRow } from "../operations/row.ts";
import { rows as settingRows } from "../operations/settings.ts";
import { reporter, say } from "../report.ts";
import { changeGatewaySection } from "../settings/gateway-section.ts";
import { placeOf, type Settings } from "../settings/gateway-settings.ts";
import { prepareRest, switchOff } from "../settings/rest.ts";
import { change as changeTracing } from "../settings/tracing.ts";
import type { DeclaredFile } from "./file.ts";
import {
  backupChangeOf,
  changedAttributes,
  loginsOf,
  type RestValue,
  restSettingsOf,
  staysLocked,
} from "./items.ts";
import type { ClusterState } from "./observe.ts";
import { type Change, type Difference, extensionCall, type Kind, loginCall, settingsCall } from "./plan.ts";
import { type FoundDatabase, putOwner, putRoles } from "./roles.ts";
import type { Path } from "./schema.ts";

export type ApplyOptions = {
  readonly dryRun?: boolean;
  readonly prune?: boolean;
  /** False: no node restarts. */
  readonly restart?: boolean;
  readonly acceptLoss?: boolean;
};

export type Scene = {
  readonly home: Deployment;
  readonly target: Target;
  readonly file: DeclaredFile;
  readonly state: ClusterState;
  readonly options: ApplyOptions;
};

export type Step = {
  readonly changes: readonly Change[];
  /** It changes nothing, and throws if the step would be refused. It returns the changes that need a restart. */
  readonly check?: () => Promise<readonly Change[] | undefined>;
  readonly run: () => Promise<unknown>;
};

const rows = { ...extensionRows, ...loginRows, ...nodeRows, ...settingRows };
type RowCall = { readonly name: keyof typeof rows; readonly input: object };

const perform = ({ target }: Scene, { name, input }: RowCall, more: object = {}) =>
  performRow(name, rows[name], target, { ...input, ...more }, reporter()) as Promise<Record<string, unknown>>;

/** A restart that waits needs no consent yet. */
const consentOf = ({ options }: Scene) => ({
  acceptLoss: options.acceptLoss === true || options.restart === false,
});

/** Returns where the file has the change. For a removal, that is the section that lacks it. */
export function pathOf({ declared }: DeclaredFile, { kind, name }: Change): Path {
  const indexIn = (list: readonly { name: string }[] = []) => list.findIndex((each) => each.name === name);
  const paths: Partial<Record<Kind, Path>> = {
    role: ["roles", indexIn(declared.roles)],
    password: ["roles", indexIn(declared.roles)],
    database: ["databases", indexIn(declared.databases)],
    logins: ["logins", name],
    gateway: ["gateways", "settings", name],
    tls: ["tls", name],
    login: ["logins", "roles", indexIn(declared.logins?.roles)],
    extension: ["postgres", "extensions", declared.postgres.extensions?.indexOf(name) ?? -1],
    setting: ["postgres", "settings", name],
  };
  return paths[kind] ?? [kind];
}

function roles({ home }: Scene, changes: readonly Change[]): Step {
  const wanted = changes.map(changedAttributes);
  return {
    changes,
    run: () =>
      putRoles(home, wanted).then(() => say(`set up the roles ${wanted.map(({ name }) => name).join(", ")}`)),
  };
}

function settings(scene: Scene, changes: readonly Change[]): Step {
  const call = settingsCall(changes);
  const how = { ...consentOf(scene), ...(scene.options.restart === false && { restart: false }) };
  return {
    changes,
    async check() {
      const planned = (await perform(scene, call, { ...how, dryRun: true }))["changes"] as Difference[];
      return changes.filter(({ name }) =>
        planned.some((each) => each.restarts && each.what === `setting ${name}`),
      );
    },
    run: () => perform(scene, call, how),
  };
}

/** All sections are stored at once. One that isn't among the changes stays as it is. */
function logins({ home, file, state }: Scene, changes: readonly Change[]): Step {
  const wanted = loginsOf(file, state);
  const isChanged = (name: string): boolean => changes.some((each) => each.name === name);
  const linesOf = (name: "hba" | "ident") => (isChanged(name) ? wanted : state.logins).lines[name];
  const lines = { hba: linesOf("hba"), ident: linesOf("ident") };
  const sections = loginSections.filter(isChanged);
  const { bindPassword } = wanted;
  return {
    changes,
    async check() {
      const shards = await everyShard(home);
      await Promise.all(shards.map((shard) => checkOnNodes(shard, lines)));
      for (const name of sections) {
        const section = wanted.settings[name];
        if (section !== undefined && name !== "certificate" && file.declared.logins?.skipTrial !== true) {
          await trySettings(home, shards, name, { settings: { [name]: section }, bindPassword }).catch(
            (error) => {
              throw bad(messageOf(error).replace("add --force", "set logins.skipTrial to true"));
            },
          );
        }
      }
      return undefined;
    },
    async run() {
      const settings = Object.fromEntries(sections.map((name) => [name, wanted.settings[name] ?? null]));
      await storeLogins(home, await everyShard(home), { settings, bindPassword, lines });
      say("the cluster has stored the settings of logins");
    },
  };
}

/** A key that isn't among the changes stays as it is, also where a machine has its own value. */
function gateways({ home, file, state }: Scene, changes: readonly Change[]): Step {
  const valuesOf = (kind: Kind) =>
    Object.fromEntries(changes.filter((each) => each.kind === kind).map(({ name, to }) => [name, to]));
  const [settings, tls] = [valuesOf("gateway"), valuesOf("tls")];
  const cert = file.declared.tls?.certificate ?? "";
  const wanted = {
    gateway: { ...state.section.gateway, ...settings },
    ...("names" in tls && { names: tls["names"] ?? [] }),
    ...("certificate" in tls && {
      certificate: tls["certificate"] ? { cert, key: file.secrets.key ?? cert } : null,
    }),
  };
  const change = (dryRun: boolean) =>
    changeGatewaySection(home, wanted, { dryRun, keys: Object.keys(settings) });
  return {
    changes,
    check: () => change(true).then(() => undefined),
    run: () => change(false).then(() => say("the cluster has stored the settings of its gateways")),
  };
}

function rest({ home, target, file, state, options }: Scene, { to }: Change): Omit<Step, "changes"> {
  if (to === undefined) {
    return { run: () => switchOff(target) };
  }
  const { settings, roles } = to as RestValue;
  const given = { role: roles, jwtSecret: file.secrets.jwtSecret };
  const own = restSettingsOf(file, state, options.prune === true);
  const prepare = async (isMadeFirst: boolean) =>
    prepareRest(home, await placeOf(home), own, given, isMadeFirst);
  const isServed = ({ name }: { name: string }): boolean => name === settings["database"];
  return {
    check: () =>
      prepare(file.declared.databases.some(isServed) && !state.databases.some(isServed)).then(
        () => undefined,
      ),
    async run() {
      await (await prepare(false))();
      await putRoles(home, [{ name: String(settings["user"]), memberOf: [...roles] }]);
    },
  };
}

function single(scene: Scene, change: Change): Omit<Step, "changes"> {
  const { home, target, file, state, options } = scene;
  const { name, from, to } = change;
  const restarting = (plan: object | undefined) => (Object(plan).restarts === true ? [change] : []);
  switch (change.kind) {
    case "password":
      return {
        async run() {
          // A password gives LOGIN back to a revoked role, unless NOLOGIN has been set since (opting_out.c).
          if (staysLocked(file, state, name)) {
            await putRoles(home, [{ name, login: false }]);
          }
          await setPassword(home, "alter", name, file.secrets.passwords.get(name));
          say(`the role ${name} has a new password. ${oldSessionsFail}`);
        },
      };
    case "database": {
      const { owner, locale } = to as FoundDatabase;
      const asked = file.declared.databases.find((each) => each.name === name)?.locale && locale;
      return from === undefined
        ? {
            check: () => checkLocaleOnNodes(home, asked).then(() => undefined),
            run: () => createDatabase(home, name, owner, asked),
          }
        : { run: () => putOwner(home, name, owner).then(() => say(`${owner} owns the database ${name}`)) };
    }
    case "rest":
      return rest(scene, change);
    case "login":
      return { run: () => perform(scene, loginCall(change)) };
    case "tracing":
      return { run: () => changeTracing(home, (to as Settings | undefined) ?? null) };
    case "policy": {
      const call = {
        name: "policy set",
        input: { policy: file.declared.policy, acceptLoss: options.acceptLoss },
      } as const;
      return {
        async check() {
          const { kind, reason } = Object((await perform(scene, call, { dryRun: true }))["end"]);
          return kind === "refused" ? Promise.reject(bad(reason)) : undefined;
        },
        run: () => perform(scene, call),
      };
    }
    case "backup": {
      const wanted = backupChangeOf(file, state.backups.present, options.prune === true);
      const mayRestart = from === undefined || state.shards.some((each) => each.hasUnfinishedBackups);
      const set = (dryRun: boolean) => changeBackups(home, target, wanted, { ...consentOf(scene), dryRun });
      return {
        check: () => set(true).then(() => (mayRestart ? [change] : [])),
        run: () => set(false),
      };
    }
    default: {
      const run = (dryRun: boolean) => perform(scene, extensionCall(change), { ...consentOf(scene), dryRun });
      return {
        async check() {
          if (to !== undefined && cataloguedName(name) === undefined) {
            throw bad(`${name} isn't in the catalogue. Add it with "quorate extension add PATH" first`);
          }
          return restarting(await run(true));
        },
        run: () => run(false),
      };
    }
  }
}

/** The changes of these kinds share a step. */
const together: Partial<Record<Kind, typeof roles>> = {
  role: roles,
  logins,
  gateway: gateways,
  tls: gateways,
  setting: settings,
};

export function stepsFor(scene: Scene, changes: readonly Change[]): Step[] {
  return [...Map.groupBy(changes, (change) => together[change.kind] ?? change)].map(([key, same]) =>
    typeof key === "function" ? key(scene, same) : { changes: same, ...single(scene, key) },
  );
}
