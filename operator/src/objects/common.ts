/** What all objects of a cluster have in common. */
import type { V1Container, V1EnvVar, V1ObjectMeta, V1PodSpec, V1Volume } from "@kubernetes/client-node";
import { group, labels, version } from "../names.ts";
import type { ClusterSpec, PodOptions } from "../spec.ts";

export type Owner = {
  readonly name: string;
  readonly namespace: string;
  readonly uid: string;
  /** For specs that name none. */
  readonly image: string;
};

type Labels = Record<string, string>;

export const nameOf = ({ name }: Pick<Owner, "name">, suffix: string): string =>
  suffix === "" ? name : `${name}-${suffix}`;

export const selecting = ({ name }: Owner, more: Labels = {}): Labels => ({
  [labels.cluster]: name,
  ...more,
});

/** It stays when the Cluster is deleted: the data, and what is needed to use it again. */
export function kept(owner: Owner, suffix: string, more: Labels = {}): V1ObjectMeta {
  const all = { "app.kubernetes.io/name": "quorate", ...more, ...selecting(owner) };
  return { name: nameOf(owner, suffix), namespace: owner.namespace, labels: all };
}

export function owned(owner: Owner, suffix: string, more: Labels = {}): V1ObjectMeta {
  const { name, uid } = owner;
  const ownerReferences = [
    { apiVersion: `${group}/${version}`, kind: "Cluster", name, uid, controller: true },
  ];
  return { ...kept(owner, suffix, more), ownerReferences };
}

/** By the path in the container. */
export type Volumes = Record<string, Omit<V1Volume, "name">>;

export const secretVolume = (secretName: string, optional = false): Volumes[string] => ({
  secret: { secretName, optional, defaultMode: 0o440 },
});

/** The image's user. */
const uid = 999;

/** It passes the Pod Security Standard "restricted", and has no access to the API server. */
export function podSpec(
  owner: Owner,
  { image = owner.image, imagePullSecrets = [] }: ClusterSpec,
  { resources, nodeSelector = {}, tolerations = [], priorityClassName, serviceAccountName, env }: PodOptions,
  { volumes, ...container }: V1Container & { readonly volumes: Volumes },
): V1PodSpec {
  const all = Object.entries({ "/tmp": { emptyDir: {} }, ...volumes });
  return {
    automountServiceAccountToken: false,
    // A Service named quorate would set QUORATE_PORT.
    enableServiceLinks: false,
    imagePullSecrets,
    nodeSelector,
    tolerations,
    ...(priorityClassName && { priorityClassName }),
    ...(serviceAccountName && { serviceAccountName }),
    securityContext: {
      runAsNonRoot: true,
      runAsUser: uid,
      runAsGroup: uid,
      fsGroup: uid,
      fsGroupChangePolicy: "OnRootMismatch",
      seccompProfile: { type: "RuntimeDefault" },
    },
    containers: [
      {
        ...container,
        ...(resources && { resources }),
        ...(env && {
          env: [
            ...(container.env ?? []).filter(({ name }) => !env.some((each) => each["name"] === name)),
            ...(env as unknown as V1EnvVar[]),
          ],
        }),
        image,
        terminationMessagePolicy: "FallbackToLogsOnError",
        securityContext: {
          allowPrivilegeEscalation: false,
          readOnlyRootFilesystem: true,
          capabilities: { drop: ["ALL"] },
        },
        volumeMounts: all.map(([mountPath], at) => ({ name: `v${at}`, mountPath })),
      },
    ],
    volumes: all.map(([, volume], at) => ({ name: `v${at}`, ...volume })),
  };
}

/** Without it, an autoscaler never removes the pod's machine. */
export const scratch = ({ volumes = [] }: V1PodSpec): Labels => ({
  "cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes": volumes
    .flatMap(({ name, emptyDir }) => (emptyDir ? name : []))
    .join(),
});
