/** Makes a cluster's objects match its roster. This goes on while a step is under way. One failure stops nothing else. */
import { messageOf } from "@quorate/common";
import { bindPasswordFile } from "@quorate/config/logins-config.ts";
import { restFiles } from "@quorate/config/rest-config.ts";
import { cohortOf, factsOf } from "../decide/facts.ts";
import { keepsGateways } from "../decide/release.ts";
import { bytesOf, quantityOf, volumeBytes } from "../decide/volumes.ts";
import { annotations, labels, printOf, suffixes } from "../names.ts";
import * as gateways from "../objects/gateways.ts";
import { budgetSuffix, hostOf, nodeBudget, nodeClaim, nodePod, nodeService } from "../objects/nodes.ts";
import { hasPod, type Roster, type RosterNode, type Shard, withNode } from "../roster.ts";
import { type Objects, unless } from "./api.ts";
import type { Observation } from "./observation.ts";
import type { OwnedObjects, Texts } from "./owned-objects.ts";
import {
  askCertManager,
  authoritiesOf,
  givenCertificate,
  keepAccount,
  keepGatewaySecret,
  keepRestSecret,
  passwordOf,
  passwordPrint,
} from "./secrets.ts";

/** An instance serves one pass of the reconciler. */
export class ObjectSync {
  readonly problems: string[] = [];
  /** Newer than the cache's. */
  gateways: Objects["Deployment"] | undefined;
  readonly #owned: OwnedObjects;
  /** What pods have mounted. */
  readonly #files: unknown[] = [];
  #hasCertificate = false;

  constructor(owned: OwnedObjects) {
    this.#owned = owned;
  }

  async #try<T>(what: string, work: () => Promise<T>): Promise<T | undefined> {
    try {
      return await work();
    } catch (error) {
      this.problems.push(`Can't ${what}: ${messageOf(error)}`);
      return undefined;
    }
  }

  /** Returns the roster with the addresses of new nodes, and without the nodes of which nothing is left. */
  async addresses(before: Roster): Promise<Roster> {
    const owned = this.#owned;
    let roster = before;
    for (const node of before.shards.flatMap(({ nodes }) => nodes).filter(({ stage }) => stage !== "gone")) {
      await this.#try(`give ${node.id} its address`, async () => {
        const present = owned.cached("Service", node.id);
        // A tool that restores Services gives them new addresses, and an address can't be changed.
        if (present !== undefined && node.host !== undefined && hostOf(present) !== node.host) {
          await owned.drop("Service", node.id);
        }
        const service = await owned.keep("Service", nodeService(owned.owner, node));
        roster = withNode(roster, node.id, { host: node.host ?? hostOf(service) });
      });
    }
    const isLeft = ({ id, stage }: RosterNode): boolean =>
      stage !== "gone" ||
      (["Pod", "PersistentVolumeClaim", "Service"] as const).some((kind) => owned.cached(kind, id));
    const shards = roster.shards.map((shard) => ({ ...shard, nodes: shard.nodes.filter(isLeft) }));
    return { ...roster, shards: shards.filter(({ stage, nodes }) => stage !== "gone" || nodes.length > 0) };
  }

  /** Returns the passwords that the roles should have. Without `bindPassword`, the gateways keep theirs. */
  async secrets({ spec, done }: Roster, keys: Texts, bindPassword?: string): Promise<Map<string, string>> {
    const owned = this.#owned;
    const ownTls = gateways.ownTlsSecret(owned.owner, spec);
    if (spec.tls.issuerRef !== undefined) {
      await this.#try("get a certificate from cert-manager", () => askCertManager(owned, spec));
    }
    const { rest } = spec;
    if (rest !== undefined) {
      await this.#try("write the secret of REST", () => keepRestSecret(owned, rest));
    }
    const made = await this.#try("make the gateways' certificate", () =>
      keepGatewaySecret(owned, spec, keys, bindPassword),
    );
    const shown =
      ownTls === undefined
        ? made
        : await this.#try("use the certificate", () => givenCertificate(owned, ownTls));
    this.#hasCertificate = shown !== undefined;
    this.#files.push(made?.["password"], made?.["monitoring"], made?.["tls.crt"], shown?.["tls.crt"]);
    this.#files.push(
      ...[...Object.values(restFiles), bindPasswordFile].flatMap((name) => made?.[name] ?? []),
    );
    const authority = authoritiesOf(owned, spec, shown);
    const passwords = new Map<string, string>();
    for (const role of [{ name: "app" }, ...spec.roles]) {
      await this.#try(`write the secret of the role ${role.name}`, async () => {
        const password = role.name === "app" ? (keys["app"] ?? "") : await passwordOf(owned, role);
        // Applications learn of a user's password only when it works. A random one has no other place.
        const isDue =
          !("passwordSecret" in role) ||
          done[`role ${role.name}`]?.startsWith(passwordPrint(keys, role.name, password)); // its attributes follow
        if (isDue) {
          await keepAccount(owned, spec, {
            username: role.name,
            password,
            authority,
            certificate: shown?.["tls.crt"],
          });
        }
        passwords.set(role.name, password);
      });
    }
    passwords.delete("app"); // the first node has made that role
    return passwords;
  }

  /** The gateways wait until the nodes are heard, because a new image must not reach them beside nodes that are too old. */
  async objects(look: Observation, areNodesHeard: boolean): Promise<void> {
    const owned = this.#owned;
    const { roster, leaders } = look.facts;
    const files = gateways.addressFiles(owned.owner, roster);
    await this.#try("publish the nodes' addresses", () => owned.keep("ConfigMap", files));
    // Kubelets learn of it by a watch, as our cache does.
    this.#files.push(owned.cached("ConfigMap", suffixes.addresses)?.data);
    for (const shard of roster.shards) {
      const coming = shard.nodes.flatMap(({ id, stage, observer }) =>
        stage === "member" && !observer && factsOf(look.facts, id).state !== "silent" ? id : [],
      );
      const { ruleset } = leaders.get(shard.name) ?? {};
      await this.#try("keep the disruption budget", async () =>
        shard.stage === "gone"
          ? owned.drop("PodDisruptionBudget", budgetSuffix(owned.owner, shard))
          : ruleset && owned.keep("PodDisruptionBudget", nodeBudget(owned.owner, shard, ruleset, coming)),
      );
      for (const node of shard.nodes) {
        await this.#try(`keep the pod and the volume of ${node.id}`, () =>
          node.stage === "gone" ? this.#clearAway(node) : this.#node(look, shard, node),
        );
      }
    }
    await this.#try("keep the gateways", () =>
      this.#gateways(roster, areNodesHeard && !keepsGateways(look.facts)),
    );
    await this.#try("label the pods", () => this.#mark(look));
  }

  async #clearAway({ id }: RosterNode): Promise<void> {
    const owned = this.#owned;
    for (const pod of [id, suffixes.founder(id)].flatMap((suffix) => owned.cached("Pod", suffix) ?? [])) {
      // Its machine may never confirm it. The node counts no more, and its name isn't used again.
      await owned.api.delete("Pod", pod, { gracePeriodSeconds: 0 });
    }
    await owned.drop("PersistentVolumeClaim", id);
    await owned.drop("Service", id);
  }

  async #node({ facts, nodePods }: Observation, shard: Shard, node: RosterNode): Promise<void> {
    const owned = this.#owned;
    const { id } = node;
    if (shard.stage !== "founding") {
      await owned.drop("Pod", suffixes.founder(id));
    }
    const isNeedless = node.stage === "leaving" && factsOf(facts, id).claim === undefined;
    if (node.host === undefined || isNeedless || !(hasPod(node) || shard.stage === "founding")) {
      return;
    }
    const bytes = volumeBytes(facts, shard);
    // For a claim that has gone, too: the orchestrators copy the data onto an empty volume.
    const claim = await owned.make("PersistentVolumeClaim", nodeClaim(owned.owner, node, bytes));
    if (claim === undefined || claim.metadata?.deletionTimestamp !== undefined) {
      return;
    }
    if (!nodePods.has(id)) {
      await owned.make("Pod", nodePod(owned.owner, facts.roster, shard, node));
    }
    const size = claim.spec?.resources?.requests?.["storage"] ?? "0";
    if (claim.status?.phase === "Bound" && bytesOf(size) < bytes) {
      const storage = quantityOf(bytes);
      await this.#try(`grow the volume of ${id} to ${storage}`, async () => {
        await owned.api.patch("PersistentVolumeClaim", claim, {
          metadata: { annotations: { [annotations.grownAt]: new Date().toISOString() } },
          spec: { resources: { requests: { storage } } },
        });
        owned.tell(
          "Normal",
          "GrowingVolume",
          `Asking for the volume of ${id} to grow from ${size} to ${storage}`,
        );
      });
    }
  }

  async #gateways(roster: Roster, mayChange: boolean): Promise<void> {
    const owned = this.#owned;
    const { owner } = owned;
    const { spec, isOpen } = roster;
    await owned.keep("Service", gateways.gatewayService(owner, spec));
    if (!isOpen || !mayChange) {
      return;
    }
    this.gateways = await owned.keep(
      "Deployment",
      gateways.gatewayDeployment(
        owner,
        roster,
        owned.cached("Deployment", suffixes.gateway),
        this.#hasCertificate,
      ),
    );
    await owned.keep("PodDisruptionBudget", gateways.gatewayBudget(owner));
    await (spec.gateways.maxReplicas === undefined
      ? owned.drop("HorizontalPodAutoscaler", suffixes.gateway)
      : owned.keep("HorizontalPodAutoscaler", gateways.gatewayAutoscaler(owner, spec)));
  }

  async #mark({ facts, sights, pods }: Observation): Promise<void> {
    const files = printOf(this.#files);
    const roles = new Map<string | undefined, string>();
    for (const shard of facts.roster.shards.filter(({ name }) => facts.leaders.has(name))) {
      for (const { id, counts, ignored } of sights.get(shard.name)?.picture.nodes ?? []) {
        const member = counts && ignored === null ? "follower" : "repairing";
        const outside = shard.nodes.some((node) => node.id === id && node.observer) ? "observer" : "joining";
        const other = cohortOf(facts, shard).includes(id) ? member : outside;
        roles.set(id, id === facts.leaders.get(shard.name)?.id ? "leader" : other);
      }
    }
    for (const pod of pods.filter(({ metadata }) => metadata?.labels?.[labels.part] !== undefined)) {
      const { labels: has = {}, annotations: notes = {} } = pod.metadata ?? {};
      const role = roles.get(has[labels.node]) ?? has[labels.role];
      if (role !== has[labels.role] || files !== notes[annotations.files]) {
        const metadata = { labels: { [labels.role]: role }, annotations: { [annotations.files]: files } };
        await this.#owned.api.patch("Pod", pod, { metadata }).catch(unless(404));
      }
    }
  }
}
