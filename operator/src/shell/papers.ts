/** What can't be made again: a cluster's roster and its keys. If somebody deletes them, they come back from memory. */
import { isDeepStrictEqual } from "node:util";
import { backupOption } from "@quorate/cli/machine/backup-option.ts";
import { newSecrets } from "@quorate/cli/machine/init.ts";
import { messageOf } from "@quorate/common";
import { defaultMajor } from "@quorate/config/majors.ts";
import { whyRefused } from "../decide/accept.ts";
import { zonesOf } from "../decide/sights.ts";
import { backupKey, printOf, suffixes } from "../names.ts";
import { kept, nameOf } from "../objects/common.ts";
import { gatewayDeployment } from "../objects/gateways.ts";
import { nodePod } from "../objects/nodes.ts";
import { type Roster, rosterSchema, type Shard } from "../roster.ts";
import { type ClusterSpec, clusterSpecSchema } from "../spec.ts";
import { type Objects, unless } from "./api.ts";
import { type Estate, secretOf, type Texts, textsOf } from "./estate.ts";

export const rosterIn = ({ data }: Objects["ConfigMap"]): Roster =>
  rosterSchema.parse(JSON.parse(data?.["roster.json"] ?? ""));

export class Papers {
  readonly #estate: Estate;
  #stored: Objects["ConfigMap"] | undefined;
  #keys: Texts | undefined;

  constructor(estate: Estate) {
    this.#estate = estate;
  }

  async read(): Promise<Roster | undefined> {
    const { api, owner } = this.#estate;
    const metadata = kept(owner, suffixes.roster);
    const data = this.#stored?.data;
    this.#stored =
      (await this.#estate.find("ConfigMap", metadata, { fresh: true })) ??
      (data && (await api.create("ConfigMap", { metadata, data })));
    return this.#stored && rosterIn(this.#stored);
  }

  /** Fails if another operator has written it since it was read. */
  async write(roster: Roster): Promise<Roster> {
    const { api, owner } = this.#estate;
    const data = { "roster.json": JSON.stringify(rosterSchema.parse(roster), undefined, 2) };
    const stored = this.#stored;
    if (stored === undefined) {
      this.#stored = await api.create("ConfigMap", { metadata: kept(owner, suffixes.roster), data });
    } else if (!isDeepStrictEqual(stored.data, data)) {
      this.#stored = await api.patch("ConfigMap", stored, {
        metadata: { resourceVersion: stored.metadata?.resourceVersion },
        data,
      });
    }
    return rosterIn({ data });
  }

  async keys({ shards }: Roster): Promise<Texts> {
    const { api, owner } = this.#estate;
    const metadata = kept(owner, suffixes.keys);
    const found = textsOf(await this.#estate.find("Secret", metadata));
    if (found === undefined && this.#keys === undefined && shards.length > 0) {
      throw new Error(
        `the secret ${metadata.name} is gone. docs/kubernetes.md says how to get it back from a node`,
      );
    }
    const keys = found ?? this.#keys ?? ((await newSecrets(owner.name)) as Texts);
    if (found === undefined) {
      await api.create("Secret", { ...secretOf(metadata, keys), immutable: true });
    }
    this.#keys = keys;
    return keys;
  }

  async #first(spec: ClusterSpec): Promise<Roster> {
    const { api, owner } = this.#estate;
    if ((await api.list("PersistentVolumeClaim", owner.namespace, owner.name)).length > 0) {
      throw new Error(
        `there are volumes of this cluster, but no ConfigMap ${nameOf(owner, suffixes.roster)}: put it back, or delete them`,
      );
    }
    return {
      spec,
      zones: [],
      major: defaultMajor,
      lastShard: 0,
      shards: [],
      isOpen: false,
      settingNames: [],
      done: {},
    };
  }

  /** No pod is stopped for a spec from which no new one can be made. */
  async #tryOut(roster: Roster): Promise<void> {
    const { api, owner } = this.#estate;
    const { backup, restore, shards } = roster.spec;
    const shard: Shard = { name: "trial", stage: "joined", lastNumber: 0, nodes: [] };
    const pod = nodePod(owner, roster, shard, { id: "n0", seat: 0, stage: "member" });
    // A quota may have no room for one more.
    await api
      .create("Pod", pod, { dryRun: true })
      .catch((error) => (/exceeded quota/.test(messageOf(error)) ? undefined : unless(409)(error)));
    await api
      .create("Deployment", gatewayDeployment(owner, roster), { dryRun: true })
      .catch(unless(403, 409));
    if (backup?.claim !== undefined) {
      const claim = await api.get("PersistentVolumeClaim", owner.namespace, backup.claim);
      if (!claim?.spec?.accessModes?.includes("ReadWriteMany")) {
        throw new Error(`backup.claim: there is no claim ${backup.claim} with ReadWriteMany`);
      }
    }
    if (restore !== undefined && !roster.isOpen) {
      const has = Object.keys(await this.#estate.given(restore.secret)).sort();
      const needs = (shards === undefined ? [undefined] : Object.keys(restore.backupSets ?? {})).map(
        backupKey,
      );
      if (!needs.every((key) => has.includes(key))) {
        throw new Error(`restore.secret: it must have ${needs.join(", ")}, but has ${has.join(", ")}`);
      }
    }
  }

  /** Throws why it is refused. */
  async accept(given: unknown, before: Roster | undefined): Promise<Roster> {
    const spec = clusterSpecSchema.parse(given);
    const base = before ?? (await this.#first(spec));
    const isFresh = base.shards.every(({ stage }) => stage === "founding");
    const zones =
      spec.zones ?? (isFresh ? zonesOf(this.#estate.api.allCached("Node"), spec.pods) : base.zones);
    const bucket =
      spec.backup?.secret === undefined ? undefined : await this.#estate.given(spec.backup.secret);
    if (bucket !== undefined && !(bucket["AWS_ACCESS_KEY_ID"] || bucket["AWS_REGION"])) {
      throw new Error("backup.secret: it needs AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY");
    }
    if (spec.backup?.url !== undefined) {
      backupOption(spec.backup.url, { ...bucket, AWS_CA_BUNDLE: undefined }); // throws what a pod would
    }
    const major = isFresh ? (spec.postgres.major ?? defaultMajor) : base.major;
    const roster = { ...base, spec, zones, major, bucketPrint: bucket && printOf(bucket) };
    if (!isDeepStrictEqual(spec, before?.spec)) {
      const why = whyRefused(spec, zones, before);
      if (why !== undefined) {
        throw new Error(why);
      }
      await this.#tryOut(roster);
    }
    return this.write(roster);
  }
}
