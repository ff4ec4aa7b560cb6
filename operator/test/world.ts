/** A cluster and its Kubernetes as a model. It does what the steps ask for, and throws if one of them does harm. */

import assert from "node:assert";
import { bundlesIn, withBundles } from "@quorate/config/bundles/list.ts";
import type { RecordedPreference } from "@quorate/config/leadership.ts";
import { rulesetFor } from "@quorate/config/policy-text.ts";
import { changeProblem, nodeId, preferredTo, type Ruleset } from "@quorate/consensus";
import { defaultAttributes, type Role, recordedLogins, role } from "@quorate/control/declared/schema.ts";
import type { JobStatus } from "@quorate/control/jobs/view.ts";
import { settingsOf, usablePart, whyRefused } from "../src/decide/accept.ts";
import {
  type Action,
  type Facts,
  isWait,
  type LeaderFacts,
  type NodeFacts,
  type Step,
} from "../src/decide/facts.ts";
import {
  type Service,
  type TrialOutcome,
  type UsableLogins,
  usableLogins,
} from "../src/decide/login-services.ts";
import { nextSteps } from "../src/decide/steps.ts";
import {
  hasGrown,
  hasPod,
  type Roster,
  type RosterNode,
  runs,
  type Shard,
  withNode,
  zonesIn,
} from "../src/roster.ts";
import { clusterSpecSchema } from "../src/spec.ts";

const pod = { state: "ready", isOutdated: false, isCordoned: false, awayMs: 0 } as const;

export const conditions = {
  well: { state: "working", pod },
  behind: { state: "busy", pod },
  cordoned: { state: "working", pod: { ...pod, isCordoned: true } },
  doomed: { state: "working", pod, claim: { bytes: 1, doom: "somebody has asked for that" } },
  deleted: {
    state: "working",
    pod,
    claim: { bytes: 1, isDeleted: true, doom: "somebody has deleted its claim" },
  },
  /** Its claim is deleted, and its container crashes. */
  sinking: {
    state: "silent",
    pod: { ...pod, state: "waiting" },
    claim: { bytes: 1, isDeleted: true, doom: "somebody has deleted its claim" },
  },
  unmounted: { state: "silent", pod: { ...pod, state: "waiting", awayMs: 600_000 } },
  failing: {
    state: "silent",
    pod: { ...pod, state: "waiting", problem: "EIO: i/o error, statfs '/var/lib/quorate'" },
  },
  away: { state: "silent", pod: { ...pod, state: "ending", awayMs: 599_000 } },
  lost: { state: "silent", pod: { ...pod, state: "ending", awayMs: 600_000 } },
  /** Its kubelet has died, but not the node. */
  unreported: { state: "working", pod: { ...pod, state: "running", awayMs: 600_000 } },
  /** Only the operator doesn't reach it. */
  unheard: { state: "silent", pod },
  unplaced: { state: "silent", pod: { ...pod, state: "waiting", problem: "no machine takes its pod" } },
} satisfies Record<string, NodeFacts>;

export const restartJob: JobStatus = {
  ...{ id: "1", command: "quorate cluster restart", by: "alice", startedAt: "", state: "running" },
  ...{ step: null, error: null, attempts: 0, isAbandoned: false },
};

type Cohort = {
  leader: string;
  ruleset: Ruleset;
  policy: string;
  recordedIds: string[];
  settings: Record<string, string>;
  preference: RecordedPreference;
  major: number;
  isSettingUnfinished?: boolean;
};

const rules = (policy: string, nodes: readonly Pick<RosterNode, "id" | "zone" | "region">[]): Ruleset =>
  rulesetFor(
    policy,
    nodes.map(({ id, zone = id, region = "local" }) => ({ id: nodeId(id), zone, region })),
    1,
  );

export class World {
  roster: Roster = {
    spec: clusterSpecSchema.parse({ storage: { size: "1Gi" }, noBackup: true }),
    ...{
      zones: ["a", "b", "c"],
      major: 18,
      lastShard: 0,
      shards: [],
      isOpen: false,
      settingNames: [],
      done: {},
    },
  };
  readonly conditions = new Map<string, keyof typeof conditions>();
  /** This operation fails. */
  failing = "nothing";
  jobs: JobStatus[] = [];
  isSuspended = false;
  wantedShards: number | undefined;
  /** The Cluster's spec, while a part of it waits or may have to. */
  #given: Record<string, unknown> | undefined;
  #waits: readonly string[] = [];
  #hasBackupSecret = false;
  readonly #roles = new Map<string, Role>();
  readonly cohorts = new Map<string, Cohort>();
  /** Of each pod. The image "broken" doesn't start, and "0.1" and "0.4" are of those releases. */
  readonly #images = new Map<string, string | undefined>();
  /** Pods that were made before the cluster had shards. They lack the list of shards. */
  readonly #beforeShards = new Set<string>();

  /** By URL: the directories and issuers that are "down" or "slow". */
  readonly #services = new Map<string, string>();
  /** In the user's secret, and in the gateways'. The directory refuses "wrong". */
  readonly bindPassword: { wanted: string; present: string | undefined } = {
    wanted: "first",
    present: undefined,
  };
  logins: Pick<UsableLogins, "problems" | "waits" | "warnings"> = { problems: [], waits: [], warnings: [] };

  #tryService({ settings: { ldap, oauth }, bindPassword }: Service): TrialOutcome {
    const url = String(ldap?.["urls"] ?? oauth?.["issuer"]);
    const state = this.#services.get(url);
    if (state === "down" || bindPassword === "wrong") {
      return { kind: "fails", problem: `${url} refuses` };
    }
    return { kind: state === "slow" ? "unknown" : "works" };
  }

  #withUsableLogins(roster: Roster): Roster {
    const usable = usableLogins({
      roster,
      before: this.roster.spec.logins,
      bindPassword: this.bindPassword,
      printOf: (service) => JSON.stringify(service),
      outcomeOf: (_, service) => this.#tryService(service),
    });
    this.logins = usable;
    this.bindPassword.present = usable.bindPassword ?? this.bindPassword.present;
    return usable.roster;
  }

  /** Returns why it is refused. */
  change(part: object): string | undefined {
    const given = { ...(this.#given ?? this.roster.spec), ...part };
    const before = this.roster.shards.length > 0 ? this.roster : undefined;
    const unable = [...this.#images].flatMap(([id, image]) => (image === "0.1" ? id : []));
    const usable = usablePart(given, before, unable.sort());
    [this.#given, this.#waits] = [usable.waits.length > 0 ? given : undefined, usable.waits];
    const spec = clusterSpecSchema.parse(usable.spec);
    const zones = zonesIn(spec) ?? this.roster.zones;
    const why = whyRefused(spec, zones, before);
    const major = before?.major ?? spec.postgres.major ?? this.roster.major;
    if (why === undefined) {
      this.roster = this.#withUsableLogins({ ...this.roster, spec, zones, major });
      this.#given = spec.logins === undefined ? this.#given : given;
    }
    return why;
  }

  #node(id: string): NodeFacts {
    const image = this.#images.get(id);
    const broken = {
      state: "silent",
      pod: { ...pod, state: "waiting", problem: "its image can't be pulled" },
    } as const;
    const now = image === "broken" ? broken : conditions[this.conditions.get(id) ?? "well"];
    const isOutdated =
      image !== this.roster.spec.image || (hasGrown(this.roster) && this.#beforeShards.has(id));
    return this.#images.has(id) ? { ...now, pod: { ...now.pod, isOutdated } } : { state: "silent" };
  }

  #working(ruleset: Ruleset, without?: string) {
    return ruleset.cohort
      .map(({ id }) => id)
      .filter((id) => id !== without && this.#node(id).state === "working");
  }

  #works = (ruleset: Ruleset, without?: string): boolean =>
    changeProblem([ruleset], new Set(this.#working(ruleset, without))) === null;

  /** What the cluster does by itself: it elects, admits recorded nodes, and returns to a preferred one. */
  #leader({ name, nodes }: Shard): LeaderFacts | undefined {
    const first = nodes.filter(hasPod).slice(0, 1);
    const cohort: Cohort = this.cohorts.get(name) ?? {
      ...{ leader: "", policy: "majority", ruleset: rules("majority", first), preference: {} },
      ...{ recordedIds: first.map(({ id }) => id), settings: settingsOf(this.roster.spec) },
      major: this.roster.major,
    };
    this.cohorts.set(name, cohort);
    const counts = (id: string): boolean => cohort.ruleset.cohort.some((each) => each.id === id);
    assert(
      cohort.ruleset.cohort.every(({ id }) => nodes.some((each) => each.id === id && hasPod(each))),
      "a volume that counts was deleted",
    );
    if (!this.#works(cohort.ruleset)) {
      return undefined;
    }
    const members = nodes.filter(
      ({ id, observer }) =>
        counts(id) || (!observer && cohort.recordedIds.includes(id) && this.#node(id).state === "working"),
    );
    cohort.ruleset = rules(cohort.policy, members);
    const working = this.#working(cohort.ruleset);
    cohort.leader = working.find((id) => id === cohort.leader) ?? working[0] ?? "";
    const better = preferredTo(cohort.preference, cohort.ruleset, nodeId(cohort.leader));
    const next = better.find((id) => working.includes(id) && cohort.preference.returnAfterSeconds !== 0);
    cohort.leader = next ?? cohort.leader;
    return {
      ...cohort,
      id: cohort.leader,
      isEarlier: this.#images.get(cohort.leader) === "0.4",
      formerIds: [],
      isSettingUnfinished: cohort.isSettingUnfinished === true,
      jobs: this.jobs,
      wantedShards: this.wantedShards,
    };
  }

  facts(): Facts {
    const nodes = new Map<string, NodeFacts>();
    for (const shard of this.roster.shards) {
      for (const node of shard.nodes.filter(({ stage }) => stage !== "gone")) {
        this.roster = withNode(this.roster, node.id, { host: node.id });
        const founds = shard.stage === "founding";
        if ((founds || hasPod(node)) && !this.#images.has(node.id)) {
          this.#images.set(node.id, this.roster.spec.image);
          this.#beforeShards[this.roster.spec.shards === undefined ? "add" : "delete"](node.id);
        }
        const now = this.#node(node.id);
        nodes.set(
          node.id,
          founds && now.state === "working" ? { state: "silent", pod: { ...pod, state: "succeeded" } } : now,
        );
      }
    }
    const led = this.roster.shards.filter(runs).map((shard) => [shard.name, this.#leader(shard)] as const);
    const leaders = new Map(led.flatMap(([name, leader]) => (leader ? [[name, leader]] : [])));
    const passwords = new Map(
      this.roster.spec.roles.map(({ name, passwordSecret = "" }) => [name, passwordSecret]),
    );
    for (const [id, node] of this.isSuspended ? nodes : []) {
      nodes.set(id, node.state === "working" ? { ...node, state: "suspended" } : node);
    }
    const sleepers = new Map([...leaders].map(([name, leader]) => [name, { ...leader, id: "" }]));
    return {
      name: "shop",
      roster: this.roster,
      nodes,
      ...(this.isSuspended ? { leaders: new Map(), sleepers } : { leaders }),
      passwords,
      hasBackupSecret: this.#hasBackupSecret,
      restPrint: JSON.stringify(this.roster.spec.rest),
      loginsPrint: JSON.stringify(recordedLogins(this.roster.spec.logins, this.bindPassword.present)),
    };
  }

  #perform({ name, input }: Extract<Action, { kind: "operation" }>, cohort: Cohort): void {
    if (name === "switchover") {
      cohort.leader = input.to ?? this.#working(cohort.ruleset, cohort.leader)[0] ?? "";
    } else if (name === "policy set") {
      cohort.policy = input.policy;
    } else if (name === "node remove") {
      const next = rules(
        cohort.policy,
        cohort.ruleset.cohort.filter(({ id }) => id !== input.id),
      );
      if (!this.#works(next)) {
        throw new RangeError("the others can't commit");
      }
      cohort.ruleset = next;
      cohort.recordedIds = cohort.recordedIds.filter((id) => id !== input.id);
    } else if (name === "node delay") {
      assert(cohort.recordedIds.includes(input.id), "an unknown node is delayed");
      assert(!cohort.ruleset.cohort.some(({ id }) => id === input.id), "a member is delayed");
    } else if (name === "cluster upgrade --in-place") {
      assert(
        this.roster.shards.every(({ stage }) => stage === "joined" || stage === "gone"),
        "a shard that hasn't joined keeps its major version",
      );
      cohort.major = input.major;
    } else if (name === "extension add" || name === "extension remove") {
      const [added, removed] = "source" in input ? [input.source, ""] : [undefined, input.name];
      for (const each of this.cohorts.values()) {
        const others = bundlesIn(each.settings).filter((bundle) => ![added, removed].includes(bundle.name));
        const own = added === undefined ? [] : [{ name: added, major: each.major, sha256: "0".repeat(64) }];
        each.settings = withBundles(each.settings, [...others, ...own]) as Record<string, string>;
      }
    } else if (name === "cluster set") {
      cohort.isSettingUnfinished = false;
      const all = Object.entries({ ...cohort.settings, ...input.value });
      cohort.settings = Object.fromEntries(all.filter(([setting]) => !input.unset?.includes(setting)));
    }
  }

  #act(action: Action | undefined): void {
    assert(
      !this.isSuspended || ["wake", "delete", undefined].includes(action?.kind),
      "a step needs a leader, but the cluster is suspended",
    );
    if (action?.kind === "together") {
      for (const each of action.actions) {
        this.#act(each);
      }
    } else if (action?.kind === "wake") {
      this.isSuspended = false;
    } else if (action?.kind === "role") {
      const now = { ...defaultAttributes, ...this.#roles.get(action.role.name), ...action.role };
      const wanted = role.parse(this.roster.spec.roles.find(({ name }) => name === now.name));
      assert.deepEqual(now, { ...defaultAttributes, ...wanted }, "a role keeps what has left the spec");
      this.#roles.set(now.name, now);
    } else if (action?.kind === "record") {
      this.cohorts.get(action.shard)?.recordedIds.push(action.node.id);
    } else if (action?.kind === "prefer") {
      // As it comes back from the record.
      const preference = JSON.parse(JSON.stringify(action.preference));
      Object.assign(this.cohorts.get(action.shard) ?? {}, { preference });
    } else if (action?.kind === "storeSettings") {
      const cohort = this.cohorts.get(action.shard);
      const settings = { ...cohort?.settings, ...action.settings };
      Object.assign(cohort ?? {}, { settings, isSettingUnfinished: true });
    } else if (action?.kind === "evict" || action?.kind === "delete") {
      assert(!this.cohorts.size || !this.#node(action.node).claim?.isDeleted, "the volume goes with the pod");
      for (const { ruleset } of this.cohorts.values()) {
        const isHarmless: boolean =
          ruleset.cohort.length < 3 || !this.#works(ruleset) || this.#works(ruleset, action.node);
        assert(isHarmless, `the restart of ${action.node} stops the writes`);
      }
      this.#images.delete(action.node);
    } else if (action?.kind === "saveBackupAccess") {
      this.#hasBackupSecret = true;
    } else if (action?.kind === "operation") {
      if (action.name === this.failing) {
        throw new RangeError("it is refused");
      }
      for (const [, cohort] of [...this.cohorts].filter(([name]) => name === (action.shard ?? name))) {
        this.#perform(action, cohort);
      }
    }
  }

  #take({ action, note, text }: Step): string {
    try {
      this.#act(action);
    } catch (error) {
      assert(error instanceof RangeError, error as Error);
      return `${text}: FAILED`;
    }
    this.roster = note?.(this.roster) ?? this.roster;
    return text;
  }

  /** The steps until nothing is left to do, and then what is waited for. */
  play(most = 300): string[] {
    const told: string[] = [];
    while (told.length < most) {
      if (this.#given !== undefined) {
        this.change({});
      }
      const steps = [...nextSteps(this.facts())];
      const step = steps.find((each) => !isWait(each) && !told.includes(`${each.text}: FAILED`));
      if (step === undefined) {
        const { problems, waits, warnings } = this.logins;
        const ofLogins = [
          ...problems.map((text) => `PROBLEM ${text}`),
          ...waits,
          ...warnings.map((text) => `WARNING ${text}`),
        ];
        return [...told, ...steps.filter(isWait).map(({ text }) => text), ...this.#waits, ...ofLogins];
      }
      told.push(this.#take(step));
    }
    return told;
  }

  /** A line of a scenario file (operator/README.md). */
  happen(line: string): string[] {
    const [, quietly, events = ""] = /^(given )?(.*)$/.exec(line) ?? [];
    const refusals = events.split("; ").flatMap((event) => {
      const [first = "", second, ...rest] = event.split(" ");
      if (first === "failing") {
        this.failing = [second, ...rest].join(" ");
      } else if (event === "the backups' secret is deleted") {
        this.#hasBackupSecret = false;
      } else if (event === "the cluster is suspended") {
        this.isSuspended = true;
      } else if (first === "growth") {
        this.wantedShards = Number(rest[0]) || undefined;
      } else if (first === "job") {
        this.jobs = [{ ...restartJob, state: second as JobStatus["state"] }];
      } else if (first === "service") {
        this.#services.set(second ?? "", rest.at(-1) ?? "");
      } else if (first === "password") {
        this.bindPassword.wanted = second ?? "";
      } else if (first === "without") {
        return this.change({ [second ?? ""]: undefined }) ?? [];
      } else if (second === "is" && rest.join() in conditions) {
        this.conditions.set(first, rest.join() as keyof typeof conditions);
      } else {
        return this.change(JSON.parse(event)) ?? [];
      }
      return [];
    });
    const told = this.play();
    return [...refusals.map((why) => `REFUSED ${why}`), ...(quietly ? [] : told)];
  }
}
