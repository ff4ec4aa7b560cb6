/** The objects of one cluster. It never changes an object that lacks the cluster's label. */
import type { KubernetesObject, V1ObjectMeta } from "@kubernetes/client-node";
import { labels, printOf } from "../names.ts";
import { nameOf, type Owner } from "../objects/common.ts";
import { type Api, type Kind, type Objects, unless } from "./api.ts";

export type Texts = Record<string, string>;

const mapped = (texts: Texts, change: (text: string) => string): Texts =>
  Object.fromEntries(Object.entries(texts).map(([key, text]) => [key, change(text)]));

export const secretOf = (metadata: V1ObjectMeta, texts: Texts): Objects["Secret"] => ({
  metadata,
  data: mapped(texts, (text) => Buffer.from(text).toString("base64")),
});

export const textsOf = (secret: Objects["Secret"] | undefined): Texts | undefined =>
  secret && mapped(secret.data ?? {}, (text) => Buffer.from(text, "base64").toString());

export class OwnedObjects {
  readonly api: Api;
  readonly owner: Owner;
  /** For each object: what was last applied, and which version came of it. */
  readonly #applied = new Map<string, string>();

  constructor(api: Api, owner: Owner) {
    this.api = api;
    this.owner = owner;
  }

  tell(type: "Normal" | "Warning", reason: string, message: string): void {
    this.api.tell("Cluster", this.owner, type, reason, message);
  }

  #isOurs({ metadata }: KubernetesObject): boolean {
    return metadata?.labels?.[labels.cluster] === this.owner.name;
  }

  cached<K extends Kind>(kind: K, suffix: string): Objects[K] | undefined {
    const found = this.api.cached(kind, this.owner.namespace, nameOf(this.owner, suffix));
    return found !== undefined && this.#isOurs(found) ? found : undefined;
  }

  /** Undefined only if the API server says so. */
  async find<K extends Kind>(
    kind: K,
    { name = "" }: V1ObjectMeta = {},
    { fresh = false } = {},
  ): Promise<Objects[K] | undefined> {
    const { namespace } = this.owner;
    const found =
      (fresh ? undefined : this.api.cached(kind, namespace, name)) ??
      (await this.api.get(kind, namespace, name));
    if (found !== undefined && !this.#isOurs(found)) {
      throw new Error(
        `the ${kind} ${name} isn't this cluster's: remove it, or choose another name for the cluster`,
      );
    }
    return found;
  }

  /** A secret that a user has named. */
  async given(name: string): Promise<Texts> {
    const texts = textsOf(await this.api.get("Secret", this.owner.namespace, name));
    if (texts === undefined) {
      throw new Error(`there is no secret ${name} in the namespace ${this.owner.namespace}`);
    }
    return texts;
  }

  /** Applies the object, which also undoes the changes that others have made to its fields. */
  async keep<K extends Kind>(kind: K, wanted: Objects[K]): Promise<Objects[K]> {
    const key = `${kind} ${wanted.metadata?.name}`;
    const print = ({ metadata }: KubernetesObject): string =>
      printOf([wanted, metadata?.uid, metadata?.generation ?? metadata?.resourceVersion]);
    const present = await this.find(kind, wanted.metadata);
    if (present !== undefined && this.#applied.get(key) === print(present)) {
      return present;
    }
    const applied = await this.api.apply(kind, wanted);
    this.#applied.set(key, print(applied));
    return applied;
  }

  /** Leaves one that exists as it is. */
  async make<K extends Kind>(kind: K, wanted: Objects[K]): Promise<Objects[K] | undefined> {
    return (await this.find(kind, wanted.metadata)) ?? this.api.create(kind, wanted).catch(unless(409));
  }

  async drop(kind: Kind, suffix: string): Promise<void> {
    const found = this.cached(kind, suffix);
    if (found !== undefined && found.metadata?.deletionTimestamp === undefined) {
      await this.api.delete(kind, found);
    }
  }
}
