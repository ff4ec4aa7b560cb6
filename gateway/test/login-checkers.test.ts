// needs: postgres
/** What a gateway sends to a directory or an issuer, and that no fault in doing so reaches the gateway itself. */
import { once } from "node:events";
import { readFileSync } from "node:fs";
import * as http from "node:http";
import { type AddressInfo, createServer, type Server, type Socket } from "node:net";
import { mock } from "node:test";
import { TLSSocket } from "node:tls";
import { isAlive, newAuthority, poll } from "@quorate/common";
import { encodeFilter, type LdapConfig, whyNotNewSettings } from "@quorate/config/logins-config.ts";
import { intermediateOf, keyPair } from "@quorate/lab/company.ts";
import { exportJWK, generateKeyPair } from "jose";
import { BerWriter, FilterParser } from "ldapts";
import t, { type Test } from "tap";
import { CheckerProcess } from "../src/logins/checker-process.ts";
import { LdapChecker } from "../src/logins/ldap.ts";
import { tryIssuer } from "../src/logins/oauth.ts";

const root = await newAuthority("company");
const issuing = await intermediateOf(root);
const own = await keyPair(issuing, "directory", ["127.0.0.1"]);

async function listen(test: Test, server: Server): Promise<string> {
  const sockets: Socket[] = [];
  server.on("connection", (socket) => sockets.push(socket.on("error", () => {})));
  await once(server.listen(0, "127.0.0.1"), "listening");
  test.teardown(() => {
    server.close();
    for (const socket of sockets) {
      socket.destroy();
    }
  });
  return `127.0.0.1:${(server.address() as AddressInfo).port}`;
}

/** It offers StartTLS, takes the password "secret", and never answers to the password "hang". */
async function startDirectory(test: Test) {
  const heard: Buffer[] = [];
  /** The shortest LDAPResult, for a request of less than 128 bytes. */
  const result = (request: Buffer, operation: number, code: number) =>
    Uint8Array.of(0x30, 12, 2, 1, request[4] ?? 0, operation, 7, 10, 1, code, 4, 0, 4, 0);
  const server = createServer((socket) =>
    socket.once("data", (startTls: Buffer) => {
      socket.write(result(startTls, 0x78, 0));
      const secure = new TLSSocket(socket, { isServer: true, key: own.key, cert: own.cert + issuing.cert });
      secure
        .on("error", () => {})
        .on("data", (bytes: Buffer) => {
          heard.push(bytes);
          if (!bytes.includes("hang")) {
            const isSearch = bytes[5] === 0x63;
            secure.write(
              result(bytes, isSearch ? 0x65 : 0x61, isSearch || bytes.includes("secret") ? 0 : 49),
            );
          }
        });
    }),
  );
  const config: LdapConfig = {
    urls: [`ldap://${await listen(test, server)}`],
    ca: root.cert,
    timeoutMs: 30_000,
  };
  return { config, heard };
}

const hexOf = (filter: string, user = "ada"): string => encodeFilter(filter, user).toString("hex");

await t.test("filters mean what RFC 4515 says", async (test) => {
  // The library is right as long as no escaped byte is above 127.
  for (const filter of [
    "(&(a=b)(|(c>=1)(d<=2)(e~=f))(!(g=*)))",
    "(&(a=b*)(a=*b)(a=b*c*d*e)(a=*b*)(a=))",
    "(&(a=\\28\\29\\2A\\5c\\00)(a=b=c:=d)(a= b )(under_score=Büro))",
    "(&(a:=b)(a:dn:=b)(a:DN:2.5.13.2:=b)(:dn:caseExactMatch:=b)(:1.2.3:=b:c)(a:dnMatch:=b))",
    `(a=${"x".repeat(200)}*${"y".repeat(70_000)})`,
  ]) {
    const writer = new BerWriter();
    FilterParser.parseString(filter).write(writer);
    test.ok(hexOf(filter) === writer.buffer.toString("hex"), filter.slice(0, 80));
  }
  for (const form of ["(a=V)", "(a=V*V*V)", "(a>=V)", "(a<=V)", "(a~=V)", "(a:1.2:=V)"]) {
    test.equal(hexOf(form.replaceAll("V", "k\\c3\\BCn")), hexOf(form.replaceAll("V", "kün")), form);
  }
  test.equal(hexOf("(a=\\01\\ff\\80)"), "a308040161040301ff80", "bytes that are no text");
  test.equal(hexOf("(2.5;x-y=*)"), `8707${Buffer.from("2.5;x-y").toString("hex")}`);
  test.equal(hexOf("(& (a=b) ( ! (c=d) ) )"), hexOf("(&(a=b)(!(c=d)))"));
  test.equal(hexOf("(a=$username)", "*)(b=\\41$&"), hexOf("(a=\\2a\\29\\28b=\\5c41$&)"), "a name stays text");
  test.not(hexOf("(a=\\24username)"), hexOf("(a=$username)"));
  for (const [searchFilter, why] of [
    ["(&(uid=$username)(ou))", /not a condition/],
    ["($username=x)", /not a condition/],
    ["(:=$username)", /not a condition/],
    ["(&(uid=$username)(memberOf=cn=a\\,b))", /as \\5c/],
    ["(&(uid=$username)(cn=a (b)))", /as \\28 and \\29/],
    ["(!(uid=$username)(a=b))", /expected "\)" before "\(a=b\)\)"/],
  ] as const) {
    const ldap = { urls: ["ldaps://127.0.0.1"], searchBase: "dc=a", searchFilter };
    test.match(whyNotNewSettings({ ldap }), why, searchFilter);
  }
});

await t.test("a check may end right after StartTLS", async (test) => {
  const { config, heard } = await startDirectory(test);
  const check = (more: Partial<LdapConfig>, user = "ada") =>
    new LdapChecker({ ...config, ...more }, undefined).check(user, "secret");
  test.match(await check({ userDn: "$username@example.com" }, "eve@example.com"), { kind: "wrong" });
  test.match(await check({ searchBase: "dc=a", searchFilter: "($username)" }), { kind: "unavailable" });
  test.match(await check({ searchBase: "dc=a", bindDn: "cn=a" }), { reason: /has no password/ });
  test.same(heard, []);
  await check({ searchBase: "dc=a", searchFilter: "(& (uid=$username) (ou=\\c3\\bc))" });
  test.ok(heard[0]?.includes(encodeFilter("(&(uid=ada)(ou=ü))", "")), "the directory gets those bytes");
});

await t.test("the authority that has issued a service's certificate is enough", async (test) => {
  const { config } = await startDirectory(test);
  const check = async (ca: string) =>
    (await new LdapChecker({ ...config, ca, userDn: "uid=$username" }, undefined).check("ada", "secret"))
      .kind;
  test.equal(await check(issuing.cert), "good");
  test.equal(
    await check((await intermediateOf(root)).cert),
    "unavailable",
    "but not another one of that root",
  );
});

/** The id of the process that checks logins, or 0. */
const child = (): number =>
  readFileSync(`/proc/self/task/${process.pid}/children`, "utf8")
    .split(" ")
    .map(Number)
    .find((pid) => pid > 0 && readFileSync(`/proc/${pid}/cmdline`, "utf8").includes("checker-main")) ?? 0;

await t.test("a crash while checking fails only the logins that are being checked", async (test) => {
  const { config, heard } = await startDirectory(test);
  const warned: string[] = [];
  const settings = { ldap: { ...config, userDn: "uid=$username" }, password: undefined };
  const checker = new CheckerProcess(settings, (_, reason) => warned.push(reason));
  const hanging = checker.check("ada", "hang");
  await poll(() => heard.length > 0, { what: "the bind", timeoutMs: 60_000 });
  const first = child();
  test.ok(first > 0);
  process.kill(first || Number.NaN, "SIGKILL");
  test.match(await hanging, { kind: "unavailable", reason: /has ended \(SIGKILL\)/ });
  test.match(warned, [/SIGKILL/]);
  test.same(await checker.check("ada", "secret"), { kind: "good", identity: "uid=ada" });

  const [second, last] = [child(), checker.check("ada", "other")];
  checker.retire();
  test.match(await last, { kind: "wrong" }, "new settings let a login finish");
  await poll(() => !isAlive(second), { what: "the end of the process", timeoutMs: 60_000 });
});

await t.test("a process that hangs is killed, and the next login gets a new one", async (test) => {
  const { config } = await startDirectory(test);
  const settings = { ldap: { ...config, userDn: "uid=$username" }, password: undefined };
  const checker = new CheckerProcess(settings, () => {});
  test.teardown(() => checker.retire());
  test.match(await checker.check("ada", "secret"), { kind: "good" });
  const frozen = child();
  process.kill(frozen || Number.NaN, "SIGSTOP");

  mock.timers.enable({ apis: ["setTimeout"] });
  const first = checker.check("ada", "secret");
  // The limits of a wait for its turn and of one server.
  mock.timers.tick(2 * config.timeoutMs);
  const second = checker.check("bob", "secret");
  mock.timers.tick(30_000);
  mock.timers.reset();
  const unanswered = { kind: "unavailable", reason: /no answer within 90000 ms/ };
  test.match(await Promise.all([first, second]), [unanswered, unanswered]);
  await poll(() => !isAlive(frozen), { what: "the end of the frozen process", timeoutMs: 60_000 });
  test.match(await checker.check("ada", "secret"), { kind: "good" });
});

await t.test("an issuer that serves its keys only as a JWK set", async (test) => {
  const keys = [await exportJWK((await generateKeyPair("ES256")).publicKey)];
  const answers: Record<string, string> = { "/keys": JSON.stringify({ keys }), "/none": '{"keys":[]}' };
  const server = http.createServer(({ url = "", headers }, response) =>
    response
      .writeHead(headers.accept?.includes("application/jwk-set+json") ? 200 : 406)
      .end(answers[url] ?? "<html>"),
  );
  const issuer = `http://${await listen(test, server)}`;
  const tryAt = (path: string) =>
    tryIssuer({ issuer, audience: "a", roleClaim: ["sub"], scope: "openid", jwksUrl: issuer + path });
  await test.resolves(tryAt("/keys"));
  await test.rejects(tryAt("/none"), /no public key/);
  await test.rejects(tryAt("/page"), /doesn't answer with JSON/);
});
