/**
 * The played parts of bench/fleet.ts, each in a process of its own: the clusters of all tenants but one, and the clients
 * of the noisy tenant.
 */
import { once } from "node:events";
import net from "node:net";
import tls from "node:tls";
import { readTlsFiles, type TlsFiles } from "@quorate/common";
import { followerStatus, leaderStatus } from "@quorate/lab/samples/statuses.ts";
import { playSidecar } from "@quorate/lab/sidecars/played.ts";
import { serverCredentials } from "@quorate/proto";
import { message } from "@quorate/wire/build.ts";
import pg from "pg";

export type Part =
  | { readonly kind: "clusters"; readonly pgPort: number; readonly files: TlsFiles }
  | { readonly kind: keyof typeof noises | "logins"; readonly client: pg.ClientConfig };

const query = (text: string): Buffer => message(0x51, Buffer.from(`${text}\0`));
const ready = message(0x5a, Buffer.from("I"));
const endsReady = (bytes: Buffer): boolean => bytes.subarray(-ready.length).equals(ready);
const mark = "as noise";

/** Asks the real server once for each message, and gives the same answer from then on. */
function recorder(port: number): (startup: Buffer, asked?: Buffer) => Promise<Buffer> {
  const answers = new Map<string, Promise<Buffer>>();
  const record = async (messages: Buffer[]): Promise<Buffer> => {
    const socket = net.connect(port, "127.0.0.1");
    const incoming = socket[Symbol.asyncIterator]();
    let answer = Buffer.alloc(0);
    for (const each of messages) {
      socket.write(each);
      for (answer = Buffer.alloc(0); !endsReady(answer);) {
        answer = Buffer.concat([answer, (await incoming.next()).value]);
      }
    }
    socket.destroy();
    return answer;
  };
  return (startup, asked) => {
    const key = asked?.includes(mark) ? mark : `${startup}${asked}`;
    const answer =
      answers.get(key) ??
      record(asked === undefined ? [startup] : [startup, key === mark ? query("select 1") : asked]);
    answers.set(key, answer);
    return answer;
  };
}

async function serve(
  plain: net.Socket,
  secureContext: tls.SecureContext,
  answer: ReturnType<typeof recorder>,
) {
  await once(plain, "data");
  plain.write("S");
  const socket = new tls.TLSSocket(plain, { isServer: true, secureContext });
  let startup: Buffer | undefined;
  let rest = Buffer.alloc(0);
  for await (const chunk of socket) {
    if (startup === undefined) {
      startup = chunk as Buffer;
      socket.write(await answer(startup));
      continue;
    }
    const answers: Promise<Buffer>[] = [];
    for (rest = Buffer.concat([rest, chunk]); rest.length >= 5 && rest.length > rest.readInt32BE(1);) {
      if (rest[0] !== 0x51) {
        return;
      }
      const length = rest.readInt32BE(1) + 1;
      answers.push(answer(startup, rest.subarray(0, length)));
      rest = rest.subarray(length);
    }
    socket.write(Buffer.concat(await Promise.all(answers)));
  }
}

async function playClusters(realPort: number, files: TlsFiles): Promise<number[]> {
  const [context, answer] = [tls.createSecureContext(readTlsFiles(files)), recorder(realPort)];
  const server = net.createServer(
    { noDelay: true },
    (socket) => void serve(socket, context, answer).catch(() => {}),
  );
  await once(server.listen(0, "127.0.0.1"), "listening");
  const pgPort = (server.address() as net.AddressInfo).port;
  const statuses = [leaderStatus("n1", { pgPort }), followerStatus("n2", "n1"), followerStatus("n3", "n1")];
  const grpcPorts = await Promise.all(
    statuses.map(async (each) => (await playSidecar(each, { credentials: serverCredentials(files) })).port),
  );
  return [pgPort, ...grpcPorts];
}

let serial = 0;
const many = (count: number, text: () => string): string[] => Array.from({ length: count }, text);
/** What each of 20 clients sends whenever it has all its answers. */
const noises = {
  queries: () => ["select 1"],
  pipelines: () => many(500, () => "select 1"),
  results: () => ["select g from generate_series(1, 50000) g"],
  "new texts": () => many(100, () => `select f${serial++}(a, b) ${mark} from t where c in (select d from e)`),
  // Just short enough to be parsed.
  "long texts": () => [
    `select set_config('a.b', 'c', true), ${many(390, () => `f(c${serial++})`).join()} ${mark}`,
  ],
};

async function makeNoise(
  kind: keyof typeof noises | "logins",
  config: pg.ClientConfig,
  done: (count: number) => void,
) {
  while (kind === "logins") {
    await new pg.Client({ ...config, password: "wrong" }).connect().catch(() => done(1));
  }
  const client = new pg.Client(config);
  await client.connect();
  const socket = client.connection.stream;
  let owed = 0;
  let tail: Buffer = Buffer.alloc(0);
  const send = (): void => {
    const texts = noises[kind]();
    owed = texts.length;
    socket.write(Buffer.concat(texts.map(query)));
  };
  socket.removeAllListeners("data").on("data", (chunk: Buffer) => {
    const bytes = Buffer.concat([tail, chunk]);
    for (let at = bytes.indexOf(ready); at >= 0; at = bytes.indexOf(ready, at + 1)) {
      owed--;
      done(1);
    }
    tail = bytes.subarray(1 - ready.length);
    if (owed === 0) {
      send();
    }
  });
  send();
}

process.on("disconnect", () => process.exit(0));
const part: Part = JSON.parse(process.argv[2] as string);
if (part.kind === "clusters") {
  process.send?.(await playClusters(part.pgPort, part.files));
} else {
  let total = 0;
  process.on("message", () => process.send?.(total));
  for (let each = 0; each < 20; each++) {
    void makeNoise(part.kind, part.client, (count) => {
      if (total === 0) {
        process.send?.(0);
      }
      total += count;
    });
  }
}
