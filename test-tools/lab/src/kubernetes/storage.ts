/**
 * The provisioner of the classes "local" and "shared". Volumes are mounted in the hub, and the machines inherit them.
 * They are XFS, because a mounted ext4 grows only with CAP_SYS_RESOURCE, which root lacks in many sandboxes.
 */
import { readdirSync } from "node:fs";
import { messageOf, sleep } from "@quorate/common";
import type { Call } from "./api-server.ts";
import { shell } from "./programs.ts";

type Size = { storage: string };
type Claim = {
  metadata: { name: string; namespace: string; uid: string; annotations?: Record<string, string> };
  spec: {
    storageClassName?: string;
    volumeName?: string;
    accessModes: string[];
    resources: { requests: Size };
  };
  status: { capacity?: Size };
};
type Volume = {
  metadata: { name: string };
  spec: { persistentVolumeReclaimPolicy: string };
  status: { phase: string };
};

const provisioner = "lab.invalid/volumes";
const volumesPath = "/api/v1/persistentvolumes";
const claimPath = (namespace: string, name: string) =>
  `/api/v1/namespaces/${namespace}/persistentvolumeclaims/${name}`;

export function bytesOf(quantity: string): number {
  const [, number, unit = "", binary] = /^(.*?)(?:([mkKMGTP])(i)?)?$/.exec(quantity) ?? [];
  const power = unit === "m" ? -1 : " KMGTP".indexOf(unit.toUpperCase());
  return Math.ceil(Number(number) * (binary === undefined ? 1000 : 1024) ** power);
}

export class Storage {
  readonly #root: string;
  readonly #call: Call;

  constructor(root: string, call: Call) {
    this.#root = root;
    this.#call = call;
  }

  /** It works until the process ends. */
  async start(): Promise<void> {
    const annotations = { "storageclass.kubernetes.io/is-default-class": "true" };
    for (const each of [
      {
        metadata: { name: "local", annotations },
        volumeBindingMode: "WaitForFirstConsumer",
        allowVolumeExpansion: true,
      },
      { metadata: { name: "shared" } },
    ]) {
      await this.#call("POST", "/apis/storage.k8s.io/v1/storageclasses", { provisioner, ...each });
    }
    void this.#work();
  }

  async wipe(namespace: string, claim: string): Promise<void> {
    const { volumeName } = (await this.#call<Claim>("GET", claimPath(namespace, claim))).spec;
    if (volumeName === undefined) {
      throw new Error(`the claim ${claim} has no volume yet: wait until it is bound`);
    }
    // A pod may be writing new files meanwhile.
    await shell(
      'for try in {1..20}; do find "$1" -mindepth 1 -delete && exit; done',
      `${this.#root}/${volumeName}`,
    );
  }

  async #work(): Promise<never> {
    const log = (error: unknown) => console.error(`storage: ${messageOf(error)}`);
    for (;;) {
      try {
        const volumes = (await this.#call<{ items: Volume[] }>("GET", volumesPath)).items;
        await this.#reclaim(volumes).catch(log);
        for (const claim of (await this.#call<{ items: Claim[] }>("GET", "/api/v1/persistentvolumeclaims"))
          .items) {
          const name = claim.spec.volumeName ?? `pvc-${claim.metadata.uid}`;
          if (volumes.some(({ metadata }) => metadata.name === name)) {
            await this.#grow(name, claim).catch(log);
          } else if (claim.spec.volumeName === undefined) {
            await this.#provision(name, claim).catch(log);
          }
        }
      } catch (error) {
        log(error);
      }
      await sleep(1000);
    }
  }

  async #provision(name: string, { metadata, spec }: Claim): Promise<void> {
    const path = `${this.#root}/${name}`;
    const { storageClassName, accessModes, resources } = spec;
    const machine = metadata.annotations?.["volume.kubernetes.io/selected-node"];
    let source: object;
    if (storageClassName === "shared") {
      await shell('mkdir -m 777 "$1"', path);
      source = { hostPath: { path, type: "Directory" } };
    } else if (storageClassName === "local" && machine !== undefined) {
      // "Unsupported" is a size below 300 MB.
      const script = `mkdir "$1"; truncate --size "$2" "$1.disk"; mkfs.xfs -q --unsupported "$1.disk"
        mount -o loop,discard "$1.disk" "$1"; mkdir -m 700 "$1/lost+found"`;
      await shell(script, path, String(bytesOf(resources.requests.storage)));
      const matchExpressions = [{ key: "kubernetes.io/hostname", operator: "In", values: [machine] }];
      source = { local: { path }, nodeAffinity: { required: { nodeSelectorTerms: [{ matchExpressions }] } } };
    } else {
      return;
    }
    await this.#call("POST", volumesPath, {
      metadata: { name, annotations: { "pv.kubernetes.io/provisioned-by": provisioner } },
      spec: {
        ...source,
        storageClassName,
        accessModes,
        capacity: resources.requests,
        persistentVolumeReclaimPolicy: "Delete",
        claimRef: { namespace: metadata.namespace, name: metadata.name, uid: metadata.uid },
      },
    });
  }

  async #grow(name: string, { metadata, spec, status }: Claim): Promise<void> {
    const capacity = spec.resources.requests;
    if (status.capacity === undefined || bytesOf(capacity.storage) <= bytesOf(status.capacity.storage)) {
      return;
    }
    const script =
      'truncate --size ">$2" "$1.disk"; losetup --set-capacity "$(findmnt -no SOURCE "$1")"; xfs_growfs "$1"';
    await shell(script, `${this.#root}/${name}`, String(bytesOf(capacity.storage)));
    await this.#call("PATCH", `${volumesPath}/${name}`, { spec: { capacity } });
    await this.#call("PATCH", `${claimPath(metadata.namespace, metadata.name)}/status`, {
      status: { capacity },
    });
  }

  /** Also removes what a failed attempt has left. */
  async #reclaim(volumes: readonly Volume[]): Promise<void> {
    for (const name of readdirSync(this.#root).filter((each) => /^pvc-[^.]+$/.test(each))) {
      const volume = volumes.find(({ metadata }) => metadata.name === name);
      if (volume === undefined) {
        await shell(
          '! mountpoint -q "$1" || umount --lazy "$1"; rm -rf "$1.disk" "$1"',
          `${this.#root}/${name}`,
        );
      } else if (
        volume.status.phase === "Released" &&
        volume.spec.persistentVolumeReclaimPolicy === "Delete"
      ) {
        await this.#call("DELETE", `${volumesPath}/${name}`);
      }
    }
  }
}
