// needs: postgres
/** Company logins up to the verdict, without PostgreSQL. tests/long/logins.slow.test.ts has the server's side, and a real directory. */
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { type AddressInfo, createServer, type Socket } from "node:net";
import { tmpdir } from "node:os";
import path from "node:path";
import { TLSSocket } from "node:tls";
import { createLogger, newAuthority, poll, run } from "@quorate/common";
import { encodeFilter } from "@quorate/config/ldap-filter.ts";
import { delegatePassword, delegateUser, type LoginMethod } from "@quorate/config/login-roles.ts";
import { loginsConfigSchema } from "@quorate/config/logins-config.ts";
import { audience, keyPair, startIssuer } from "@quorate/lab/company.ts";
import { message, saslInitialResponse, saslResponse, startup } from "@quorate/wire/build.ts";
import { fe } from "@quorate/wire/codec.ts";
import { readBearerToken } from "@quorate/wire/oauth-bearer.ts";
import { generateKeyPair } from "jose";
import { BerWriter, EqualityFilter } from "ldapts";
import pg from "pg";
import t, { type Test } from "tap";
import { Account } from "../src/backend/account.ts";
import { delegatedKeys, secretFor } from "../src/backend/delegation.ts";
import { poolStartup } from "../src/backend/server-login.ts";
import { Shared, type WorkerOptions } from "../src/cluster/shared.ts";
import { parseConfig } from "../src/config/config.ts";
import { tlsOf } from "../src/config/config-files.ts";
import { CompanyLogins } from "../src/logins/company-logins.ts";
import { dnOf, LdapChecker } from "../src/logins/ldap.ts";
import { Login, type LoginHost, mockSecretOf } from "../src/logins/login.ts";
import { TokenChecker } from "../src/logins/oauth.ts";
import { Startups } from "../src/logins/startup.ts";
import { readyIdle } from "../src/session/outcome.ts";
import { buildNative } from "../src/transport/native-build.ts";
import { NativeTransport } from "../src/transport/native-transport.ts";
import { NetTransport } from "../src/transport/net-transport.ts";
import type { Transport } from "../src/transport/transport.ts";
import { RawClient } from "./lib/raw-client.ts";

const [authority, stranger] = [await newAuthority("company"), await newAuthority("stranger")];
const own = await keyPair(authority, "gateway", ["127.0.0.1"]);
const { issuer, token } = await startIssuer(t, authority);
const oauth = { issuer, audience, ca: authority.cert };

function transportOf(test: Test, kind: string): Transport {
  const onBug = (error: unknown) => test.error(error as Error);
  if (kind === "net") {
    return new NetTransport(onBug);
  }
  const build = buildNative();
  if (!("file" in build)) {
    throw new Error(build.reason);
  }
  return NativeTransport.get(build.file, onBug, true);
}

/** Only the logins of a gateway. Each role has opted in to `method`. */
async function startLogins(
  test: Test,
  method: LoginMethod,
  logins: object,
  { kind = "net", hasTls = true } = {},
) {
  const transport = transportOf(test, kind);
  const config = parseConfig({ server: { host: "127.0.0.1", port: 0 }, logins });
  const files = { serverCa: undefined, password: undefined, fleetKey: undefined, rest: undefined };
  const tls = hasTls ? tlsOf({ ...files, tls: own, clientCa: config.logins?.certificate?.ca }) : undefined;
  const log = createLogger({ name: "gateway", level: "silent" });
  const companyLogins = new CompanyLogins(
    new Shared({ config, transport, log, tls: () => tls } as WorkerOptions),
  );
  companyLogins.reconfigure();
  const reasons: string[] = [];
  const entry = { verifier: null, mayLogin: true, expired: false, oid: "1", superuser: false, limit: -1 };
  const host: LoginHost = {
    companyLogins,
    isProxy: () => false,
    tls: () => tls,
    authentication: "scram",
    tlsRequired: false,
    mockSecret: mockSecretOf(undefined),
    findUser: (_user, _from, done) => done({ ...entry, method, database: undefined, readAtMs: 0 }, undefined),
    refusal: () => undefined,
    cancel: (_key, done) => done(),
    admit: (_request, _from, done) => done(undefined),
    takePlace: () => undefined,
    loggedIn(link) {
      link.send(readyIdle, 0, readyIdle.length);
      return { data: () => link.close(), drained() {}, closed() {} };
    },
    startups: new Startups(false),
    readOnlyStartups: new Startups(true),
    loginFailed: (reason) => void reasons.push(reason),
  };
  const listener = await transport.listen({ host: "127.0.0.1", port: 0 }, (link) => new Login(host, link, 0));
  test.teardown(() => listener.close());
  /** "in", or the error's code with the reason in the log. */
  const enter = async (user: string, password: string, ssl: object | false = {}): Promise<string> => {
    const client = new pg.Client({
      host: "127.0.0.1",
      port: listener.port,
      user,
      password: () => password,
      ssl: ssl && { ca: authority.cert, host: "127.0.0.1", ...ssl },
    }).on("error", () => {});
    return client.connect().then(
      () => client.end().then(() => "in"),
      ({ code }) => `${code} ${reasons.at(-1)}`,
    );
  };
  return { port: listener.port, enter };
}

/** In the place of a directory or an issuer. */
async function startPeer(test: Test, accept: (socket: Socket) => void) {
  const sockets: Socket[] = [];
  const server = createServer((socket) => {
    sockets.push(socket.on("error", () => {}));
    accept(socket);
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  test.teardown(() => {
    server.close();
    for (const socket of sockets) {
      socket.destroy();
    }
  });
  return { address: `127.0.0.1:${(server.address() as AddressInfo).port}`, sockets };
}

const ldapChecker = (urls: string[], ca = authority.cert): LdapChecker =>
  new LdapChecker({ urls, ca, userDn: "uid=$username,dc=a", timeoutMs: 30_000 }, undefined);

async function revocationList(cert: string): Promise<string> {
  const cwd = mkdtempSync(path.join(tmpdir(), "quorate-crl-"));
  const configuration =
    "[ca]\ndefault_ca=own\n[own]\ndatabase=index\ndefault_md=sha256\ndefault_crl_days=2\n";
  try {
    for (const [name, text] of Object.entries({
      configuration,
      index: "",
      cert,
      ca: authority.cert,
      key: authority.key,
    })) {
      writeFileSync(path.join(cwd, name), text);
    }
    for (const words of ["-revoke cert", "-gencrl -out crl"]) {
      await run("openssl", `ca -config configuration -cert ca -keyfile key ${words}`.split(" "), { cwd });
    }
    return readFileSync(path.join(cwd, "crl"), "utf8");
  } finally {
    rmSync(cwd, { recursive: true });
  }
}

const [ada, lost, forged] = await Promise.all(
  [authority, authority, stranger].map((by) => keyPair(by, "ada")),
);
const ca = authority.cert + (await revocationList(lost?.cert ?? ""));

for (const kind of ["net", "native"]) {
  await t.test(`certificates, by the transport ${kind}`, async (test) => {
    const { enter } = await startLogins(test, "certificate", { certificate: { ca } }, { kind });
    test.equal(await enter("ada", "", ada), "in");
    test.match(await enter("bob", "", ada), /^28000 .*is for "ada"/);
    test.match(await enter("ada", "", forged), /^28000 .*not valid/);
    test.match(await enter("ada", "", lost), /^28000 .*revoked/);
    test.match(await enter("ada", ""), /^28000 .*no certificate/);
    test.match(await enter("ada", "", false), /^28000 .*needs TLS/);
    const other = await startLogins(test, "token", { certificate: { ca }, oauth }, { kind });
    test.equal(
      await other.enter("ada", await token({ sub: "ada" }), forged),
      "in",
      "other methods ignore it",
    );
  });
}

await t.test("a token as the password", async (test) => {
  const { enter } = await startLogins(test, "token", { oauth });
  const asAda = async (claims: Record<string, unknown>) =>
    enter("ada", await token({ sub: "ada", ...claims }));
  test.equal(await asAda({}), "in");
  test.equal(await asAda({ groups: "g".repeat(11_000) }), "in", "a large one");
  test.match(await asAda({ groups: "g".repeat(13_000) }), /^08P01 .*at most/);
  test.match(await asAda({ sub: "bob" }), /^28P01 .*doesn't name this role/);
  test.match(await asAda({ aud: "mail" }), /^28P01 .*audience/);
  test.match(await asAda({ aud: undefined }), /^28P01 .*audience/);
  test.match(await asAda({ iss: `${issuer}/other` }), /^28P01 .*from the issuer/);
  test.match(await asAda({ exp: 1 }), /^28P01 .*expired/);
  test.match(await asAda({ exp: undefined }), /^28P01 .*never expires/);
  const { privateKey } = await generateKeyPair("ES256");
  test.match(await enter("ada", await token({ sub: "ada" }, privateKey)), /^28P01 .*No suitable key/);
  const [, payload] = (await token({ sub: "ada" })).split(".");
  const unsigned = `${Buffer.from('{"alg":"none"}').toString("base64url")}.${payload}.`;
  test.match(await enter("ada", unsigned), /^28P01 .*No suitable key/);
  test.match(await enter("ada", "a password"), /^28P01 /);
  test.match(await enter("ada", await token({ sub: "ada" }), false), /^28000 .*needs TLS/);
  test.match(await (await startLogins(test, "ldap", { oauth })).enter("ada", "x"), /^28000 .*no settings/);
});

await t.test("which claim names the role, and which issuer is believed", async (test) => {
  const warned: string[] = [];
  const check = async (settings: object, claims: Record<string, unknown>): Promise<string> => {
    const config = loginsConfigSchema.parse({ oauth: { ...oauth, ...settings } }).oauth;
    const checker = config && new TokenChecker(config, (_, error) => warned.push(String(error)));
    return (await checker?.check("ada", await token(claims)))?.kind ?? "";
  };
  const roleClaim = ["realm", "roles"];
  test.equal(await check({ roleClaim }, { realm: { roles: ["x", "ada"] } }), "good");
  test.equal(await check({ roleClaim }, { sub: "ada", realm: { roles: "madam" } }), "wrong");
  test.equal(await check({ roleClaim: ["email"] }, { email: "ada", email_verified: false }), "wrong");
  test.equal(await check({ jwksUrl: `${issuer}/keys` }, { sub: "ada" }), "good");
  test.equal(await check({ ca: stranger.cert }, { sub: "ada" }), "unavailable");
  test.equal(await check({ issuer: `${issuer}/` }, { sub: "ada" }), "unavailable");
  test.match(warned, [/certificate/, /name it exactly so/]);
});

await t.test("OAUTHBEARER", async (test) => {
  const { port } = await startLogins(test, "oauth", { oauth }, { hasTls: false });
  const begin = async (auth: string): Promise<RawClient> => {
    const client = await RawClient.open(port);
    test.teardown(() => client.socket.destroy());
    client.send(startup(Object.entries({ user: "ada" })));
    test.equal((await client.next()).body.toString("latin1", 4), "OAUTHBEARER\0\0");
    client.send(saslInitialResponse("OAUTHBEARER", `n,,\x01auth=${auth}\x01\x01`));
    return client;
  };
  const good = await begin(`Bearer ${await token({ sub: "ada" })}`);
  test.same(
    (await good.until(1)).map(({ type }) => type),
    ["R", "Z"],
  );
  for (const auth of ["", `Bearer ${await token({ sub: "bob" })}`]) {
    const client = await begin(auth);
    test.same(JSON.parse((await client.next()).body.toString("utf8", 4)), {
      status: "invalid_token",
      "openid-configuration": `${issuer}/.well-known/openid-configuration`,
      scope: "openid",
    });
    client.send(saslResponse("\x01"));
    test.match((await client.next()).body.toString(), /28000.*OAuth bearer authentication failed/);
  }
  for (const text of [
    "",
    "n,,",
    "n,,\x01\x01",
    "p=x,,\x01auth=\x01\x01",
    "n,a=b,\x01auth=\x01\x01",
    "n,,\x01auth=Basic a\x01\x01",
    "n,,\x01auth=\x01auth=\x01\x01",
  ]) {
    test.equal(readBearerToken(text), undefined, JSON.stringify(text));
  }
});

await t.test("names stay text in DNs and filters", async (test) => {
  test.equal(dnOf("uid=$username,dc=a", "x,ou=$& +y"), "uid=x\\2cou\\3d$&\\20\\2by,dc=a");
  test.equal(dnOf("$username@a.example", "ada"), "ada@a.example");
  test.equal(dnOf("CORP\\$username", "ada@b.example"), undefined);
  for (const value of ["*", "a)(uid=*", "$&\\2a", "a=b:=c~=d", "José"]) {
    const writer = new BerWriter();
    new EqualityFilter({ attribute: "uid", value }).write(writer);
    test.equal(encodeFilter("(uid=$username)", value).toString("hex"), writer.buffer.toString("hex"), value);
  }
});

await t.test("a directory that hangs", async (test) => {
  const silent = await startPeer(test, () => {});
  const ldap = { urls: [`ldaps://${silent.address}`], userDn: "uid=$username,dc=a", timeoutMs: 100 };
  const { enter, port } = await startLogins(test, "ldap", { ldap }, { hasTls: false });
  const empty = await RawClient.open(port);
  empty.send(startup(Object.entries({ user: "ada" })), message(fe.password, "\0"));
  test.match((await empty.until(1)).at(-1)?.body.toString(), /28P01/);
  test.equal(silent.sockets.length, 0, "an empty password never binds");
  test.match(await enter("ada", "secret", false), /^57P03 .*no answer within 100 ms/);

  let hangs = true;
  const crowded = await startPeer(test, (socket) => hangs || socket.destroy());
  const checker = ldapChecker([`ldaps://${crowded.address}`]);
  const all = Array.from({ length: 40 }, () => checker.check("ada", "secret"));
  await poll(() => crowded.sockets.length >= 32, { what: "connections", timeoutMs: 20_000 });
  test.equal(crowded.sockets.length, 32, "the others wait");
  hangs = false;
  for (const socket of crowded.sockets) {
    socket.destroy();
  }
  test.same(new Set((await Promise.all(all)).map(({ kind }) => kind)), new Set(["unavailable"]));
  test.equal(crowded.sockets.length, 40, "each has had its turn");
});

await t.test("a password goes only over TLS, to a directory that is known", async (test) => {
  const heard: Buffer[] = [];
  /** The shortest LDAPResult, for a request of less than 128 bytes. */
  const result = (request: Buffer, operation: number, code: number) =>
    Uint8Array.of(0x30, 12, 2, 1, request[4] ?? 0, operation, 7, 10, 1, code, 4, 0, 4, 0);
  const answerBinds = (socket: Socket) => {
    const secure = new TLSSocket(socket, { isServer: true, ...own }).on("error", () => {});
    secure.on("data", (bytes: Buffer) =>
      secure.write(result(bytes, 0x61, bytes.includes("secret") ? 0 : 49)),
    );
  };
  const withStartTls = (code: number) =>
    startPeer(test, (socket) => {
      const listen = (bytes: Buffer): void => {
        heard.push(bytes);
        socket.write(result(bytes, 0x78, code));
        if (code === 0) {
          answerBinds(socket.off("data", listen));
        }
      };
      socket.on("data", listen);
    });
  const ldaps = `ldaps://${(await startPeer(test, answerBinds)).address}`;
  const startTls = `ldap://${(await withStartTls(0)).address}`;
  const without = await withStartTls(2);
  for (const url of [ldaps, startTls]) {
    test.same(
      await ldapChecker([url]).check("ada", "secret"),
      { kind: "good", identity: "uid=ada,dc=a" },
      url,
    );
    test.match(await ldapChecker([url]).check("ada", "other"), { kind: "wrong" });
    test.match(await ldapChecker([url], stranger.cert).check("ada", "secret"), {
      kind: "unavailable",
      reason: /certificate/,
    });
  }
  const both = ldapChecker([`ldap://${without.address}`, ldaps]);
  test.match(
    [await both.check("ada", "secret"), await both.check("ada", "secret")],
    [{ kind: "good" }, { kind: "good" }],
  );
  test.equal(without.sockets.length, 1, "the server that has answered is asked first");
  test.notMatch(Buffer.concat(heard).toString("latin1"), /secret/);
});

await t.test(
  "the gateway's password for such roles follows its own, and stays in the cluster",
  async (test) => {
    const endpoint = { node: "n1", term: 1, host: "127.0.0.1", port: 0 };
    const keys = delegatedKeys();
    for (const password of ["before", "after"]) {
      test.same(secretFor(keys, { ownPassword: () => password }, endpoint), {
        password: delegatePassword(password),
      });
    }
    const foreign = { database: "old", tls: undefined, ourTypeIds: new Map() };
    test.equal(secretFor(keys, { ownPassword: () => "own" }, { ...endpoint, foreign }), undefined);
    const account = new Account("shop", "ada -c x=y", keys, undefined);
    const packet = poolStartup(
      { gatewayKey: () => undefined, traces: false },
      account,
      endpoint,
      keys,
    ).toString();
    test.ok(packet.includes(`user\0${delegateUser}\0quorate_own.login_as\0ada -c x=y\0`));
    const header = readFileSync(new URL("../../extension/src/logins/logins.h", import.meta.url), "utf8");
    test.ok(header.includes(`"${delegateUser}"`), "the server has the same name");
  },
);
