// needs: postgres
/** What anybody can send before the login costs little time and little memory, however it is made. Without servers. */

import * as net from "node:net";
import { hasToken, redactText } from "@quorate/common";
import { Random } from "@quorate/lab/random.ts";
import { message, startup } from "@quorate/wire/build.ts";
import { fe, maxBeforeLoginBytes } from "@quorate/wire/codec.ts";
import { ScramServer } from "@quorate/wire/scram.ts";
import { readStartupPacket, splitOptions } from "@quorate/wire/startup-packet.ts";
import t from "tap";
import type { Connection } from "../src/backend/connection.ts";
import type { Pool } from "../src/backend/pool.ts";
import { CancelKeys } from "../src/cluster/cancel-keys.ts";
import { Directory } from "../src/logins/directory.ts";
import { Login, type LoginHost, mockSecretOf } from "../src/logins/login.ts";
import { Startup, Startups } from "../src/logins/startup.ts";
import type { ServerSideLink } from "../src/transport/transport.ts";
import { binaryHeader } from "./lib/balancer.ts";
import { startTestGateway } from "./lib/gateway.ts";
import { RawClient, readable } from "./lib/raw-client.ts";

type Stranger = {
  readonly login: Login;
  /** All that is said to the stranger … */
  said(): string;
  /** … and to the log. */
  readonly logged: readonly string[];
};

/** A login of its own, which nobody can complete. `isProxy`: it comes from an address in proxyFrom. */
function stranger(mockSecret = mockSecretOf(undefined), isProxy = false): Stranger {
  const said: Buffer[] = [];
  const logged: string[] = [];
  const link: ServerSideLink = {
    giveTo() {},
    speaksFor() {},
    alpn: null,
    queued: 0,
    peer: "a stranger",
    send: (bytes, start, end) => void said.push(Buffer.from(bytes.subarray(start, end))),
    pause() {},
    resume() {},
    close() {},
    destroy() {},
    detach: () => undefined,
    startTls() {},
  };
  const host: LoginHost = {
    isProxy: () => isProxy,
    tls: () => undefined,
    authentication: "scram",
    tlsRequired: false,
    mockSecret,
    findUser: (_user, _from, done) => done(undefined, undefined),
    refusal: () => undefined,
    cancel: (_key, done) => done(),
    admit: (_request, _from, done) => done(undefined),
    takePlace: () => undefined,
    loggedIn: () => {
      throw new Error("a stranger has got in");
    },
    startups: new Startups(false),
    readOnlyStartups: new Startups(true),
    loginFailed: (reason) => void logged.push(redactText(reason)), // as the log does
  };
  return { login: new Login(host, link, 0), said: () => Buffer.concat(said).toString("latin1"), logged };
}

function saslInitial(text: string): Buffer {
  const length = Buffer.alloc(4);
  length.writeInt32BE(text.length);
  return message(fe.password, "SCRAM-SHA-256\0", length, text);
}

function cpuMsOf(action: () => void): number {
  const before = process.cpuUsage();
  action();
  const { user, system } = process.cpuUsage(before);
  return (user + system) / 1_000;
}

const hello = startup([["user", "anybody"]]);

t.test("a SASL response is as long as PostgreSQL takes it, and no longer", async (t) => {
  const respond = (nonce: string): string => {
    const { login, said } = stranger();
    for (const bytes of [hello, saslInitial(`n,,n=,r=${nonce}`)]) {
      login.data(bytes, 0, bytes.length);
    }
    return said();
  };
  t.match(respond("a".repeat(900)), /r=a{900}/, "the dialogue goes on");
  t.match(respond("a".repeat(1_024)), /expected a SASL response/);
  const spentMs = cpuMsOf(() => t.match(respond(`${"a".repeat(65_000)}\n`), /08P01/));
  t.ok(spentMs < 1_000, `one packet of 65 kB took ${spentMs.toFixed(0)} ms`);
});

t.test("no startup packet takes long, in one piece or byte by byte", async (t) => {
  const long = (piece: string): string => piece.repeat(Math.floor(9_900 / piece.length));
  const shapes: Record<string, [string, string][]> = {
    backslashes: [["options", long("\\")]],
    settings: [["options", long("-c a=b ")]],
    blanks: [["options", long(" ")]],
    dashes: [["options", `--${long("-")}=`]],
    names: Array.from({ length: 1_200 }, (_, each) => [`a${each}`, ""]),
    extensions: Array.from({ length: 800 }, (_, each) => [`_pq_.${each}`, ""]),
    user: [["user", long("u")]],
    replication: [["replication", long("o")]],
  };
  for (const [name, parameters] of Object.entries(shapes)) {
    const bytes = startup([["user", "anybody"], ...parameters]);
    const spentMs = cpuMsOf(() => {
      for (let round = 0; round < 10; round++) {
        stranger().login.data(bytes, 0, bytes.length);
      }
      const { login } = stranger();
      for (let at = 0; at < bytes.length; at++) {
        login.data(bytes, at, at + 1);
      }
    });
    t.ok(spentMs < 1_000, `${name}: ${spentMs.toFixed(0)} ms`);
  }
});

t.test("headers of proxies: only from where they belong, and none takes long", async (t) => {
  const header = binaryHeader({ source: "203.0.113.9", more: 4_000 });
  const outcome = (bytes: Buffer, isProxy: boolean): string => {
    const { login, said, logged } = stranger(undefined, isProxy);
    login.data(bytes, 0, bytes.length);
    return said() !== "" && logged.length === 0 ? "goes on" : logged.join();
  };
  t.equal(outcome(Buffer.concat([header, hello]), true), "goes on");
  t.match(
    outcome(hello, true),
    /must begin with a header of the PROXY protocol \(proxyFrom\): there is none/,
  );
  for (const said of [header, Buffer.from("PROXY TCP4 203.0.113.9 10.0.0.1 1 2\r\n")]) {
    t.match(outcome(said, false), /unexpected header of the PROXY protocol: its sender isn't in proxyFrom/);
  }
  t.match(outcome(Buffer.concat([header, header, hello]), true), /or has sent two/);

  const spentMs = cpuMsOf(() => {
    const { login, logged } = stranger(undefined, true);
    for (let at = 0; at < header.length; at++) {
      login.data(header, at, at + 1);
    }
    t.same(logged, []);
  });
  t.ok(spentMs < 1_000, `byte by byte: ${spentMs.toFixed(0)} ms`);
  const random = new Random(3);
  for (let round = 0; round < 2_000; round++) {
    const bytes = Buffer.concat([header.subarray(0, 60), hello]);
    for (let change = 0; change < 3; change++) {
      bytes[random.below(30)] = random.below(256);
    }
    const { login } = stranger(undefined, true);
    const cut = random.below(bytes.length);
    login.data(bytes, 0, cut);
    login.data(bytes, cut, bytes.length);
  }
});

t.test("a health check that is reset at once is no failed login", async (t) => {
  const gateway = await startTestGateway({ host: "127.0.0.1", port: 1 }, { proxyFrom: ["127.0.0.1"] });
  t.teardown(() => gateway.close());
  const check = (said: Buffer): Promise<void> =>
    new Promise((resolve) => {
      const socket = net.connect(gateway.port, "127.0.0.1", () => {
        socket.write(said, () => socket.resetAndDestroy());
      });
      socket.on("error", () => {});
      socket.on("close", () => resolve());
    });
  for (let round = 0; round < 50; round++) {
    await check(binaryHeader({ command: 0, family: 0 }));
  }
  const last = await RawClient.open(gateway.port);
  last.send(hello);
  t.match(readable(await last.until(1)).join(), /must begin with a header/);
  t.equal(gateway.worker.shared.tally.loginsFailed, 1, "control: only the last one is");
});

t.test("who takes his leave before he has said who he is gets no answer, as from PostgreSQL", async (t) => {
  const { login, said } = stranger();
  const bytes = message(fe.terminate);
  login.data(bytes, 0, bytes.length);
  t.equal(said(), "");
  t.ok(login.over);
});

t.test("salts of roles that don't exist are the same on all gateways of a cluster", async (t) => {
  const salt = (token: string | undefined): string => {
    const { login, said } = stranger(mockSecretOf(token));
    for (const bytes of [hello, saslInitial("n,,n=,r=nonce")]) {
      login.data(bytes, 0, bytes.length);
    }
    return /,s=([^,]+)/.exec(said())?.[1] ?? "";
  };
  t.not(salt("token"), "");
  t.equal(salt("token"), salt("token"));
  t.not(salt("token"), salt("another cluster's"));
  t.not(salt(undefined), salt(undefined), "control: without something that they share");
});

t.test("names are cut as PostgreSQL cuts them, between characters", async (t) => {
  const read = (user: string): string => {
    const found = new Startups(false).read(startup([["user", user]]));
    if (found.kind !== "startup" || !(found.request instanceof Startup)) {
      throw new Error("refused");
    }
    t.equal(found.request.database, found.request.user);
    return found.request.user;
  };
  t.equal(read("a".repeat(63)), "a".repeat(63));
  t.equal(read("a".repeat(9_000)), "a".repeat(63));
  t.equal(read("é".repeat(40)), "é".repeat(31));
});

const longest = 65_536;

/** What this machine needs at present to read so many bytes once, one by one. */
function readingMs(): number {
  const text = "x".repeat(longest);
  let sum = 0;
  const rounds = 20;
  const spentMs = cpuMsOf(() => {
    for (let round = 0; round < rounds; round++) {
      const bytes = Buffer.from(text);
      for (let at = 0; at < bytes.length; at++) {
        sum = (sum + (bytes[at] as number)) | 0;
      }
    }
  });
  return sum === 0 ? 0 : spentMs / rounds;
}
readingMs(); // compiled from now on
let unitMs = readingMs();

/** So many times as long as reading takes; some 5 ms on a machine of today. */
const patience = 60;

/** Texts that are long, nested or repeated, made of what means something to somebody. */
function hostileText(random: Random, length: number): string {
  const words = [
    "\0",
    "=",
    ",",
    "n=",
    "r=",
    ",r=",
    ",p=",
    "c=biws",
    "\\\\",
    " ",
    "-c ",
    "--",
    "a",
    "a.",
    "://",
    "'",
    "\n",
  ].concat([
    "password=",
    "Bearer ",
    "user\0",
    "options\0",
    "é",
    "_pq_.x\0",
    "/",
    ":",
    "@",
    "-",
    "\x7f",
    "p=tls",
    "y,,",
  ]);
  const some = (): string => Array.from({ length: 1 + random.below(4) }, () => random.pick(words)).join("");
  const fill = (piece: string, to: number): string => piece.repeat(Math.ceil(to / piece.length)).slice(0, to);
  const half = random.chance(0.5) ? 0 : length / 2;
  return `${some()}${fill(some(), half)}${fill(some(), length - half)}${some()}`;
}

const verifier = {
  iterations: 4096,
  salt: Buffer.alloc(16),
  storedKey: Buffer.alloc(32),
  serverKey: Buffer.alloc(32),
};
const cancelKeys = new CancelKeys();

/** Everything that reads what strangers send. */
const readers: Readonly<Record<string, (text: string) => unknown>> = {
  "a startup packet": (text) => {
    const bytes = Buffer.concat([startup([]).subarray(0, 8), Buffer.from(text), Buffer.alloc(2)]);
    bytes.writeInt32BE(Math.min(bytes.length, 10_000));
    return readStartupPacket(bytes, 0, bytes.length);
  },
  "its options": (text) => splitOptions(text.slice(0, 10_000)), // as long as a startup packet
  "the first SCRAM message": (text) => new ScramServer(verifier, undefined, true).first(text),
  "the last SCRAM message": (text) => {
    const scram = new ScramServer(verifier, undefined, true);
    scram.first("n,,n=,r=nonce");
    return scram.final(text);
  },
  "a cancel key": (text) => cancelKeys.find(Buffer.from(text)),
  "a token": (text) => hasToken(text, "secret"),
  "a login, and the log of its failure": (text) => {
    const { login } = stranger();
    const options = startup([
      ["user", "anybody"],
      ["options", text.replaceAll("\0", "").slice(0, 9_900)],
    ]);
    for (const bytes of [options, Buffer.from(text)]) {
      login.data(bytes, 0, bytes.length);
    }
    return login;
  },
  "anything in the place of a login": (text) => {
    const { login } = stranger();
    const bytes = Buffer.from(text);
    login.data(bytes, 0, bytes.length);
    return login;
  },
};

/** How many times as long as reading it takes, at best: whatever else the machine does comes on top. */
function slowness(read: (text: string) => unknown, text: string): number {
  let least = Number.POSITIVE_INFINITY;
  for (let tries = 0; tries < 5 && least > patience; tries++) {
    if (tries > 0) {
      unitMs = readingMs();
    }
    least = Math.min(least, cpuMsOf(() => read(text)) / unitMs);
  }
  return least;
}

t.test("no packet of 64 kB takes much longer than reading it", async (t) => {
  const random = new Random(Number(process.env["GATEWAY_FUZZ_SEED"] ?? 1));
  const rounds = Number(process.env["GATEWAY_FUZZ_ROUNDS"] ?? 150);
  for (const [name, read] of Object.entries(readers)) {
    let worst = { times: 0, text: "" };
    for (let round = 0; round < rounds; round++) {
      const text = hostileText(random, random.pick([1_000, 9_000, longest]));
      const times = slowness(read, text);
      worst = times > worst.times ? { times, text } : worst;
    }
    const shown = JSON.stringify(`${worst.text.slice(0, 40)}…${worst.text.slice(-20)}`);
    t.ok(worst.times <= patience, `${name}: ${worst.times.toFixed(1)} times as long with ${shown}`);
  }
  const backtracks = (text: string): boolean => /^n=(.*),r=(.*)$/.test(text);
  t.ok(
    slowness(backtracks, `n=${",r=".repeat(longest / 3)}\n`) > patience,
    "control: a pattern that goes back and forth",
  );
});

t.test("who sends too much before the login has to go", async (t) => {
  const { login, said } = stranger();
  const piece = Buffer.alloc(1_000, 1);
  piece.writeInt32BE(10_000); // a startup packet that never ends
  for (let sent = 0; sent <= maxBeforeLoginBytes && !login.over; sent += piece.length) {
    login.data(piece, 0, piece.length);
  }
  t.ok(login.over);
  t.match(said(), /unsupported frontend protocol/);
});

t.test("names that strangers make up don't displace what is known of roles", async (t) => {
  let up = true;
  const role = [null, "t", "f", "10", "f", "-1", "5", "t", "t", "-1"];
  const server = {
    internal(sql: string, done: (result: object) => void) {
      done({ rows: sql.includes("rolname OPERATOR(pg_catalog.=) 'app'") ? [role] : [] });
    },
  } as unknown as Connection;
  const pool = {
    host: { nowMs: () => 0, later: (_ms: number, action: () => void) => action() },
    acquire: () => (up ? server : undefined),
    release: () => undefined,
  } as unknown as Pool;
  const directory = new Directory(() => pool, 60_000);
  const find = (user: string): unknown => {
    let answer: unknown;
    directory.find(user, "shop", (found) => (answer = found));
    return answer;
  };
  t.match(find("app"), { oid: "10" });
  for (let each = 0; each < 10_001; each++) {
    find(`nobody${each}`);
  }
  up = false;
  t.match(find("app"), { oid: "10" }, "known without the server");
});
