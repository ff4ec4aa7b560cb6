/** Images in the OCI layout, and how they get into a machine's containerd. */
import { mkdir, symlink, writeFile } from "node:fs/promises";
import path from "node:path";
import { installedRelease } from "@quorate/common";
import { debianVersion } from "../../../../scripts/lib/deb.ts";
import type { Release } from "../machines/releases.ts";
import {
  dependenciesLayer,
  type Part,
  partOf,
  pauseLayer,
  releaseLayer,
  sourcesLayer,
  systemLayer,
} from "./layers.ts";
import { shell } from "./programs.ts";

export type Image = { readonly name: string } & (
  | { readonly kind: "layout"; readonly directory: string; readonly hashes: readonly string[] }
  | { readonly kind: "archive"; readonly file: string }
);

export const pauseName = "lab.invalid/pause:1";

/** As the kubelet completes it. */
function fullName(tag: string): string {
  const name = /:[^/]+$/.test(tag) ? tag : `${tag}:latest`;
  if (!name.includes("/")) {
    return `docker.io/library/${name}`;
  }
  return /^(localhost\/|[^/]*[.:])/.test(name) ? name : `docker.io/${name}`;
}

async function layOut(
  directory: string,
  name: string,
  layers: readonly Part[],
  config: object,
): Promise<Image> {
  const json = async (file: string, value: object) => {
    await writeFile(path.join(directory, file), JSON.stringify(value));
    return partOf(path.join(directory, file));
  };
  const describe = (type: string, { hash, size }: Part) => ({
    mediaType: `application/vnd.oci.image.${type}`,
    digest: `sha256:${hash}`,
    size,
  });
  await mkdir(`${directory}/blobs/sha256`, { recursive: true });
  const settings = await json("config", {
    os: "linux",
    architecture: process.arch === "x64" ? "amd64" : process.arch,
    config,
    rootfs: { type: "layers", diff_ids: layers.map(({ hash }) => `sha256:${hash}`) },
  });
  const manifest = await json("manifest", {
    schemaVersion: 2,
    config: describe("config.v1+json", settings),
    layers: layers.map((layer) => describe("layer.v1.tar", layer)),
  });
  const annotations = { "io.containerd.image.name": name };
  await json("index.json", {
    schemaVersion: 2,
    manifests: [{ ...describe("manifest.v1+json", manifest), annotations }],
  });
  await json("oci-layout", { imageLayoutVersion: "1.0.0" });
  const parts = [...layers, settings, manifest];
  for (const { file, hash } of parts) {
    await symlink(file, `${directory}/blobs/sha256/${hash}`);
  }
  return { kind: "layout", name, directory, hashes: parts.map(({ hash }) => hash) };
}

export async function pauseImage(directory: string): Promise<Image> {
  return layOut(directory, pauseName, [await pauseLayer()], { Entrypoint: ["/pause"], User: "65535:65535" });
}

/** As in Dockerfile.postgres; a test compares them. */
export const productConfig = {
  Env: [
    "QUORATE_DIR=/var/lib/quorate/node",
    "LANG=C.UTF-8",
    "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/opt/quorate/postgres/bin:/opt/quorate/pgbackrest/bin:/sbin:/bin",
  ],
  User: "postgres",
  WorkingDir: "/var/lib/quorate",
  Volumes: { "/var/lib/quorate": {} },
  Entrypoint: ["/usr/bin/tini", "--", "quorate"],
  Cmd: ["node", "run"],
};

/** An archive can't be stamped, so an image with a `version` is always made from the sources. */
export async function productImage(directory: string, tag: string, version?: string): Promise<Image> {
  const archive = process.env["QUORATE_IMAGE_ARCHIVE"];
  if (archive && version === undefined) {
    return { kind: "archive", name: fullName(tag), file: path.resolve(archive) };
  }
  const release = version ?? installedRelease();
  debianVersion(release); // refuses what is no version
  const layers = [
    await systemLayer(),
    await dependenciesLayer(),
    await sourcesLayer(`${directory}/sources`, release),
  ];
  return layOut(directory, fullName(tag), layers, productConfig);
}

export async function releaseImage(directory: string, tag: string, release: Release): Promise<Image> {
  return layOut(directory, fullName(tag), [await systemLayer(), await releaseLayer(release)], productConfig);
}

/** Of a layout, only the parts that containerd lacks are sent. */
export async function importImage(socket: string, image: Image): Promise<void> {
  const ctr = 'ctr --address "$1" --namespace k8s.io';
  if (image.kind === "archive") {
    await shell(`${ctr} images import --index-name "$2" "$3"`, socket, image.name, image.file);
    return;
  }
  const present = await shell(`${ctr} content list --quiet`, socket);
  const blobs = image.hashes.filter((hash) => !present.includes(hash)).map((hash) => `blobs/sha256/${hash}`);
  const script = `cd "$2"; tar --create --dereference oci-layout index.json "\${@:3}" | ${ctr} images import -`;
  await shell(script, socket, image.directory, ...blobs);
}
