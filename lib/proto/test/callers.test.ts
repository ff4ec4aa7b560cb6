// needs: time
/** Who opens many connections to a sidecar and never authenticates keeps nobody of the cluster away. */
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { connect, type Socket } from "node:net";
import path from "node:path";
import { fileURLToPath } from "node:url";
import { poll } from "@quorate/common";
import t, { type Test } from "tap";
import { Callers, type UnknownLimits } from "../src/callers.ts";
import { clientCredentials, connectSidecar, type SidecarClient, type TlsFiles } from "../src/index.ts";

const program = fileURLToPath(new URL("crowded-sidecar.ts", import.meta.url));
/** More than the sidecar has files for. */
const strangers = 1_200;
const maxFiles = 800;

type Options = {
  readonly unknownCallers?: UnknownLimits;
  readonly tls?: TlsFiles;
  readonly silentPipe?: string;
};

async function sidecarWith(test: Test, options: Options): Promise<number> {
  const command = [process.execPath, program, JSON.stringify(options)];
  const child = spawn("sh", ["-c", `ulimit -n ${maxFiles}; exec "$@"`, "sh", ...command], {
    stdio: ["ignore", "inherit", "inherit", "ipc"],
  });
  test.teardown(() => child.kill("SIGKILL"));
  const [port] = await once(child, "message");
  return port;
}

function member(test: Test, port: number, tls?: TlsFiles): SidecarClient {
  const credentials = clientCredentials(tls);
  const client = connectSidecar(`127.0.0.1:${port}`, { credentials, token: () => "secret" });
  test.teardown(() => client.close());
  return client;
}

/** They say nothing. Resolves when each has a connection, or has lost it again. */
async function crowd(test: Test, port: number): Promise<void> {
  const sockets: Socket[] = [];
  test.teardown(() => {
    for (const each of sockets) {
      each.destroy();
    }
  });
  for (let at = 0; at < strangers; at++) {
    const socket = connect({ host: "127.0.0.1", port, localAddress: `127.0.0.${2 + (at % 20)}` });
    socket.on("error", () => undefined);
    sockets.push(socket);
    await Promise.race([once(socket, "connect"), once(socket, "close")]);
  }
}

const forever = { watcher: "test", intervalMs: 60_000, silenceMs: 100_000 };

t.test("members of the cluster get in, however many strangers there are", async (t) => {
  const port = await sidecarWith(t, {});
  const early = member(t, port);
  const heard: string[] = [];
  early.watch(forever, { status: () => heard.push("status"), end: ({ reason }) => heard.push(reason) });
  await poll(() => heard.length > 0, { what: "the first status", timeoutMs: 20_000 });
  await crowd(t, port);
  t.equal((await member(t, port).getStatus({ deadlineMs: 20_000 })).node, "n1", "who comes now");
  t.same(heard, ["status"], "who was there stays");
});

t.test("control: without limits nobody gets in any more", async (t) => {
  const port = await sidecarWith(t, { unknownCallers: { fromOne: 1e9, inAll: 1e9 } });
  await member(t, port).getStatus({ deadlineMs: 20_000 });
  await crowd(t, port);
  await t.rejects(member(t, port).getStatus({ deadlineMs: 5_000 }));
});

function certificate(test: Test): TlsFiles {
  const directory = test.testdir();
  const [cert, key] = [path.join(directory, "cert.pem"), path.join(directory, "key.pem")];
  const request =
    "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 2 -subj /CN=x -addext subjectAltName=IP:127.0.0.1";
  execFileSync("openssl", [...request.split(" "), "-keyout", key, "-out", cert], { stdio: "ignore" });
  return { ca: cert, cert, key };
}

t.test("the first caller is served, even while Node's threads for files are busy", async (t) => {
  const tls = certificate(t);
  const silentPipe = `${tls.key}.pipe`;
  execFileSync("mkfifo", [silentPipe]);
  const port = await sidecarWith(t, { tls, silentPipe });
  t.equal((await member(t, port, tls).getStatus({ deadlineMs: 20_000 })).node, "n1");
});

t.test("a certificate shows as well who belongs to the cluster", async (t) => {
  const tls = certificate(t);
  const port = await sidecarWith(t, { tls, unknownCallers: { fromOne: 1, inAll: 1 } });
  const heard: string[] = [];
  for (const name of ["one", "two", "three"]) {
    const end = ({ reason }: { readonly reason: string }) => heard.push(`${name}: ${reason}`);
    member(t, port, tls).watch(forever, { status: () => heard.push(name), end });
    await poll(() => heard.includes(name), { what: `${name} to be served`, timeoutMs: 20_000 });
  }
  const stranger = connect({ host: "127.0.0.1", port });
  t.teardown(() => stranger.destroy());
  const next = connect({ host: "127.0.0.1", port });
  t.teardown(() => next.destroy());
  await once(stranger.resume(), "close");
  t.same(heard, ["one", "two", "three"], "they stay, strangers go");
});

t.test("the oldest stranger has to go, first of those from the same address", async (t) => {
  const taken: Socket[] = [];
  const callers = new Callers((socket) => taken.push(socket.resume()), { fromOne: 2, inAll: 3 });
  t.teardown(() => callers.close());
  const port = await callers.listen("127.0.0.1", 0);
  const left = new Set<string>();
  const come = async (name: string, localAddress: string): Promise<Socket> => {
    const socket = connect({ host: "127.0.0.1", port, localAddress });
    t.teardown(() => socket.destroy());
    left.add(name);
    socket.on("error", () => undefined);
    socket.once("close", () => left.delete(name));
    const count = taken.length;
    await poll(() => taken.length > count, { what: "the connection", timeoutMs: 20_000 });
    return socket;
  };
  const leaves = (name: string) => poll(() => !left.has(name), { what: `${name} to go`, timeoutMs: 20_000 });
  const known = await come("known", "127.0.0.2");
  callers.admitted(`127.0.0.2:${known.localPort}`);
  await come("a1", "127.0.0.2");
  await come("a2", "127.0.0.2");
  await come("b1", "127.0.0.3");
  await come("a3", "127.0.0.2");
  await leaves("a1");
  await come("c1", "127.0.0.4");
  await leaves("a2");
  t.same([...left], ["known", "b1", "a3", "c1"]);
});
