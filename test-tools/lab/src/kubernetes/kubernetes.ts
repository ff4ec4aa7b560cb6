/** A real Kubernetes with up to four machines, as a test sees it (test-tools/lab/README.md). */
import { spawn } from "node:child_process";
import { closeSync, existsSync, mkdirSync, mkdtempSync, openSync, readFileSync } from "node:fs";
import { type IncomingMessage, request } from "node:http";
import { tmpdir } from "node:os";
import path from "node:path";
import { json } from "node:stream/consumers";
import { livePid, poll, sendSignal, waitForExit } from "@quorate/common";
import type { Release } from "../machines/releases.ts";
import { toolsOf } from "./api-server.ts";
import type { Orders } from "./hub-main.ts";
import { productImage, releaseImage } from "./images.ts";
import { forward, machines } from "./network.ts";
import { shell, whyNoKubernetes } from "./programs.ts";

export type Kubernetes = ReturnType<typeof attach>;

const registerClusterOf = (directory: string) => livePid(`${directory}/keeper.pid`, "keeper-main");

export function attach(directory: string) {
  if (registerClusterOf(directory) === undefined) {
    throw new Error(`no laboratory runs in ${directory}: start one with "npm run lab:kubernetes -- up"`);
  }
  const order = async <Name extends keyof Orders>(
    name: Name,
    ...args: Parameters<Orders[Name]>
  ): Promise<Awaited<ReturnType<Orders[Name]>>> => {
    const options = { socketPath: `${directory}/orders.sock`, method: "POST", agent: false };
    const response = await new Promise<IncomingMessage>((resolve, reject) => {
      request(options, resolve)
        .on("error", reject)
        .end(JSON.stringify([name, ...args]));
    });
    const { result, error } = (await json(response)) as {
      result: Awaited<ReturnType<Orders[Name]>>;
      error?: string;
    };
    if (error !== undefined) {
      throw new Error(error);
    }
    return result;
  };
  return {
    ...toolsOf(directory),
    /** The logs are there. */
    directory,
    machines,
    /** Words before a command, which then runs in the laboratory's network and with its DNS. */
    enter: [
      ...[
        "nsenter",
        "--net",
        `--target=${readFileSync(`${directory}/hub.pid`, "utf8")}`,
        "unshare",
        "--mount",
      ],
      ...["sh", "-ec", 'mount --bind "$0" /etc/resolv.conf; exec "$@"', `${directory}/resolv.conf`],
    ],
    /** A port on 127.0.0.1 that leads to a Service or a pod, by its name or address. */
    forward: async (host: string, port: number) => forward(await order("door", host, port)),
    /** From this checkout's sources. A dead machine gets it when it starts. */
    async loadImage(tag = "quorate:lab", { version }: { readonly version?: string } = {}): Promise<void> {
      await order("load", await productImage(mkdtempSync(`${directory}/image-`), tag, version));
    },
    async loadRelease(tag: string, release: Release): Promise<void> {
      await order("load", await releaseImage(mkdtempSync(`${directory}/image-`), tag, release));
    },
    /** By the ID in its pod's status. It needs no API server. The signal STOP freezes it instead. */
    killContainer: (machine: string, id: string, signal: "KILL" | "STOP" = "KILL") =>
      shell(
        'ctr --address "$1" --namespace k8s.io tasks kill --all --signal "$3" "$2"',
        `${directory}/${machine}/containerd.sock`,
        path.basename(id),
        signal,
      ),
    /** Changes a machine's firewall. All packets of its pods pass the chain FORWARD. */
    iptables: (machine: string, ...words: string[]) => order("iptables", machine, words),
    killMachine: (name: string) => order("killMachine", name),
    /** Returns when Kubernetes calls it ready. */
    startMachine: (name: string) => order("startMachine", name),
    stopApi: () => order("stopApi"),
    startApi: () => order("startApi"),
    /** Removes all files of a claim's volume, also under a running pod. */
    wipeVolume: (namespace: string, claim: string) => order("wipeVolume", namespace, claim),
    /** S3 storage that pods can reach. */
    bucket: (name: string) => order("bucket", name),
    /** A laboratory that somebody else started keeps running. */
    stop: (): Promise<void> => Promise.resolve(),
  };
}

export async function down(directory: string): Promise<void> {
  const pid = registerClusterOf(directory);
  if (pid !== undefined) {
    sendSignal(pid, "SIGTERM");
    await waitForExit(pid, { timeoutMs: 300_000 });
  }
}

export type Size = {
  /** How many of the machines are started. Default: all four. */
  readonly machineCount?: number;
};

/** `directory` must be new: it is removed at the end. */
export async function up(
  directory: string,
  life: "with this process" | "until down",
  { machineCount = machines.length }: Size = {},
): Promise<Kubernetes> {
  const reason = await whyNoKubernetes();
  if (reason !== false) {
    throw new Error(reason);
  }
  if (!/^(\/[\w.-]+){2,}$/.test(directory) || directory.length > 70) {
    throw new Error(
      `scripts and sockets can't use ${directory}: choose a short, plain path like /tmp/kubernetes`,
    );
  }
  if (existsSync(directory)) {
    throw new Error(
      `${directory} exists: ${registerClusterOf(directory) === undefined ? "remove it" : 'end its laboratory with "down"'}, or choose another`,
    );
  }
  mkdirSync(directory, { mode: 0o700 });
  const log = openSync(`${directory}/hub.log`, "a");
  const program = [
    process.execPath,
    `${import.meta.dirname}/keeper-main.ts`,
    directory,
    String(machineCount),
  ];
  const keeper = spawn("setpriv", [`--pdeathsig=${life === "until down" ? "clear" : "TERM"}`, ...program], {
    cwd: "/",
    detached: true,
    stdio: ["ignore", log, log],
  });
  keeper.unref();
  // A keeper that ends removes the file.
  const seen = () => readFileSync(`/proc/self/fd/${log}`, "utf8").slice(-4_000);
  try {
    const isUp = () =>
      keeper.exitCode === null
        ? existsSync(`${directory}/orders.sock`)
        : Promise.reject(new Error(`Kubernetes did not start: ${seen()}`));
    await poll(isUp, { what: "Kubernetes", timeoutMs: 600_000, seen });
    const kubernetes = attach(directory);
    await kubernetes.loadImage();
    return { ...kubernetes, stop: () => down(directory) };
  } catch (error) {
    await down(directory);
    throw error;
  } finally {
    closeSync(log);
  }
}

/** Attaches to the laboratory in $QUORATE_KUBERNETES, or starts one. In both, `quorate:lab` has this checkout's sources. */
export async function startKubernetes(size: Size = {}): Promise<Kubernetes> {
  const running = process.env["QUORATE_KUBERNETES"];
  if (!running) {
    return up(
      path.join(tmpdir(), `quorate-kubernetes-${crypto.randomUUID().slice(0, 8)}`),
      "with this process",
      size,
    );
  }
  const kubernetes = attach(path.resolve(running));
  await kubernetes.loadImage();
  return kubernetes;
}
