/**
 * Stores a cluster's roster and keys. They can't be created again, so if somebody deletes them, they are restored
 * from memory.
 */
import { isDeepStrictEqual } from "node:util";
import { type Authority, messageOf } from "@quorate/common";
import {
  placeOf,
  type RepositoryChoice,
  type RepositoryInput,
  repositoryChoices,
} from "@quorate/config/backup-config.ts";
import type { BackupAccess } from "@quorate/config/cluster-backup.ts";
import { defaultMajor } from "@quorate/config/majors.ts";
import { newSecrets } from "@quorate/control/providers/machines/init.ts";
import { bucketAccess, bucketPart, whyNotBucket } from "../buckets.ts";
import { whyNotBackupClaim, whyNotRestoreSecret, whyRefused, whyTooLarge } from "../decide/accept.ts";
import { zonesOf } from "../decide/sights.ts";
import { printOf, suffixes } from "../names.ts";
import { kept, nameOf } from "../objects/common.ts";
import { gatewayDeployment } from "../objects/gateways.ts";
import { nodePod } from "../objects/nodes.ts";
import { type Roster, rosterSchema, type Shard, zonesIn } from "../roster.ts";
import { type ClusterSpec, clusterSpecSchema } from "../spec.ts";
import { type Objects, unless } from "./api.ts";
import { type OwnedObjects, secretOf, type Texts, textsOf } from "./owned-objects.ts";
import { authorityIn } from "./secrets.ts";

export const rosterIn = ({ data }: Objects["ConfigMap"]): Roster =>
  rosterSchema.parse(JSON.parse(data?.["roster.json"] ?? ""));

function refuse(why: string | undefined): void {
  if (why !== undefined) {
    throw new Error(why);
  }
}

export class RosterStore {
  readonly #owned: OwnedObjects;
  #stored: Objects["ConfigMap"] | undefined;
  #copy: string | undefined;
  #keys: Texts | undefined;
  #authority: Texts | undefined;

  constructor(owned: OwnedObjects) {
    this.#owned = owned;
  }

  /** This copy goes into the Cluster's status. */
  get copy(): string | undefined {
    return this.#copy;
  }

  #hold(stored: Objects["ConfigMap"]): Roster {
    const roster = rosterIn(stored);
    this.#stored = stored;
    this.#copy = JSON.stringify(roster);
    return roster;
  }

  /** `inStatus`: the copy that an earlier operator has left. */
  async read(inStatus: string | undefined): Promise<Roster | undefined> {
    const { api, owner } = this.#owned;
    const metadata = kept(owner, suffixes.roster);
    const copy = this.#copy ?? inStatus;
    const stored =
      (await this.#owned.find("ConfigMap", metadata, { fresh: true })) ??
      (copy === undefined
        ? undefined
        : await api.create("ConfigMap", { metadata, data: { "roster.json": copy } }));
    return stored && this.#hold(stored);
  }

  /** Fails if another operator has written it since it was read. */
  async write(roster: Roster): Promise<Roster> {
    const { api, owner } = this.#owned;
    const data = { "roster.json": JSON.stringify(rosterSchema.parse(roster), undefined, 2) };
    const stored = this.#stored;
    if (stored === undefined) {
      return this.#hold(await api.create("ConfigMap", { metadata: kept(owner, suffixes.roster), data }));
    }
    const metadata = { resourceVersion: stored.metadata?.resourceVersion };
    return this.#hold(
      isDeepStrictEqual(stored.data, data)
        ? stored
        : await api.patch("ConfigMap", stored, { metadata, data }),
    );
  }

  /** Returns undefined if only the nodes still have the keys. */
  async keys({ shards }: Roster): Promise<Texts | undefined> {
    const { api, owner } = this.#owned;
    const metadata = kept(owner, suffixes.keys);
    const found = textsOf(await this.#owned.find("Secret", metadata));
    if (found === undefined && this.#keys === undefined && shards.length > 0) {
      return undefined;
    }
    const keys = found ?? this.#keys ?? ((await newSecrets(owner.name)) as Texts);
    if (found === undefined) {
      await api.create("Secret", { ...secretOf(metadata, keys), immutable: true });
    }
    this.#keys = keys;
    return keys;
  }

  /** The keys never change. What the nodes have made of the authority since then is in a secret of its own. */
  async withAuthority(
    keys: Texts,
    newerThan: (own: Authority) => Promise<Authority | undefined>,
  ): Promise<Texts> {
    const owned = this.#owned;
    const known = this.#authority ?? textsOf(owned.cached("Secret", suffixes.authority));
    const newer = await newerThan(authorityIn({ ...keys, ...known }));
    this.#authority = newer === undefined ? known : { newAuthority: newer.cert, newAuthorityKey: newer.key };
    if (this.#authority !== undefined) {
      await owned.keep("Secret", secretOf(kept(owned.owner, suffixes.authority), this.#authority));
    }
    return { ...keys, ...this.#authority };
  }

  async #first(spec: ClusterSpec): Promise<Roster> {
    const { api, owner } = this.#owned;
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
    const { api, owner } = this.#owned;
    const { backup, restore } = roster.spec;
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
      refuse(whyNotBackupClaim(backup.claim, claim?.spec?.accessModes));
    }
    if (restore !== undefined && !roster.isOpen) {
      refuse(whyNotRestoreSecret(roster.spec, Object.keys(await this.#owned.given(restore.secret))));
    }
  }

  /** Returns the buckets with their secrets, and throws the errors that a pod would meet. */
  async #buckets({ backup }: ClusterSpec) {
    const read = async (
      field: string,
      { url, secret: name }: { url?: string | undefined; secret?: string | undefined } = {},
    ) => {
      if (url === undefined) {
        return undefined;
      }
      const secret = name === undefined ? undefined : await this.#owned.given(name);
      refuse(secret && whyNotBucket(field, url, secret));
      return {
        url,
        secret,
        place: String(placeOf(bucketPart(url, secret ?? {}).repository as RepositoryInput)),
      };
    };
    const [first, second] = [await read("backup", backup), await read("backup.second", backup?.second)];
    refuse(
      second !== undefined && second.place === first?.place
        ? "backup.second: it is in the same place as backup.url"
        : undefined,
    );
    return { first, second };
  }

  /**
   * Returns the roster with this spec, which the caller has to write, or throws why the spec is refused.
   * `whyNotAccess`: about a bucket, or keys of it, that the running nodes don't have.
   */
  async accept(
    given: unknown,
    before: Roster | undefined,
    whyNotAccess: (access: BackupAccess, choice: RepositoryChoice) => string | undefined = () => undefined,
  ): Promise<Roster> {
    refuse(whyTooLarge(given));
    const spec = clusterSpecSchema.parse(given);
    const base = before ?? (await this.#first(spec));
    const isFresh = base.shards.every(({ stage }) => stage === "founding");
    const zones =
      zonesIn(spec) ?? (isFresh ? zonesOf(this.#owned.api.allCached("Node"), spec.pods) : base.zones);
    const buckets = await this.#buckets(spec);
    const [bucket, second] = [buckets.first?.secret, buckets.second?.secret];
    const major = isFresh ? (spec.postgres.major ?? defaultMajor) : base.major;
    const roster = {
      ...base,
      spec,
      zones,
      major,
      bucketPrint: bucket && printOf(bucket),
      secondPrint: second && printOf(second),
    };
    if (!isDeepStrictEqual(spec, before?.spec)) {
      refuse(whyRefused(spec, zones, before));
      await this.#tryOut(roster);
    }
    const olds = {
      first: [before?.spec.backup?.url, before?.bucketPrint, roster.bucketPrint],
      second: [before?.spec.backup?.second?.url, before?.secondPrint, roster.secondPrint],
    };
    // The running leader doesn't have the identity that the new pods will have.
    const identityOf = (each?: ClusterSpec): unknown[] => [each?.pods?.serviceAccountName, each?.pods?.env];
    const isSameIdentity = isDeepStrictEqual(identityOf(spec), identityOf(before?.spec));
    for (const choice of base.isOpen ? repositoryChoices : []) {
      const [given, [url, oldPrint, print]] = [buckets[choice], olds[choice]];
      const cipherKey =
        given !== undefined &&
        (given.url !== url || print !== oldPrint) &&
        (await this.keys(base))?.["cipherKey"];
      if (given !== undefined && cipherKey) {
        const { name } = this.#owned.owner;
        const home = base.shards[0]?.name ?? name;
        const access = bucketAccess(
          given.url,
          given.secret ?? {},
          home === name ? name : `${name}-${home}`,
          cipherKey,
        );
        const hasKey = "keyFile" in (access.settings["repository"] as object);
        refuse(hasKey || isSameIdentity ? whyNotAccess(access, choice) : undefined);
      }
    }
    return roster;
  }
}
