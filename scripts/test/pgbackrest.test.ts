import { chmodSync, mkdirSync, renameSync, symlinkSync, writeFileSync } from "node:fs";
import path from "node:path";
import { run } from "@quorate/common";
import {
  isAtLeast,
  packagesFor,
  parseVersion,
  wrapperScript,
} from "@quorate/config/programs/debian-packages.ts";
import { test } from "tap";

test("versions", async (t) => {
  t.equal(parseVersion("pgBackRest 2.60.0\n"), "2.60.0");
  t.equal(parseVersion("pgBackRest 2.45\n"), "2.45");
  t.equal(parseVersion("sh: not found"), undefined);
  t.ok(isAtLeast("2.57.0", "2.57.0"));
  t.ok(isAtLeast("2.100", "2.57.0"));
  t.ok(isAtLeast("3.0", "2.57.0"));
  t.notOk(isAtLeast("2.56.9", "2.57.0"));
  t.notOk(isAtLeast("2.45", "2.57.0"));
});

test("a private root holds the program and its libraries, not what its scripts need", async (t) => {
  const depends = [
    "pgbackrest",
    "  Depends: postgresql-common",
    "  Depends: libc6",
    " |Depends: libssl3t64",
    "  Depends: <virtual>",
    "postgresql-common",
    "  Depends: perl",
    "  Depends: libjson-perl",
    "libssl3t64",
    "  Depends: zlib1g",
    "  Depends: openssl-provider-legacy",
    "zlib1g",
    "  Depends: libc6",
    "libc6",
    "  PreDepends: libgcc-s1",
  ].join("\n");
  t.same(packagesFor("pgbackrest", depends), ["libc6", "libgcc-s1", "libssl3t64", "pgbackrest", "zlib1g"]);
});

test("the wrapper starts the program under its own name with all arguments, wherever it is moved", async (t) => {
  const top = t.testdir({ before: { bin: {}, loader: '#!/bin/sh\nprintf "%s|" "$@"\n' } });
  const before = (name: string) => path.join(top, "before", name);
  chmodSync(before("loader"), 0o755);
  const text = wrapperScript(before("bin/program"), before("loader"), ["a", "b'"].map(before), before("p"));
  writeFileSync(before("bin/program"), text, { mode: 0o755 });
  renameSync(before(""), path.join(top, "it's here"));
  const bin = path.join(top, "it's here/bin");
  symlinkSync(`${bin}/program`, path.join(top, "link"));
  for (const name of [`${bin}/program`, path.join(top, "link"), "it's here/bin/program"]) {
    const { stdout } = await run(name, ["archive-push", "two words"], { cwd: top });
    t.equal(
      stdout,
      `--argv0|${bin}/program|--library-path|${bin}/../a:${bin}/../b'|${bin}/../p|archive-push|two words|`,
    );
  }
});

test("on another distribution, the wrapper tells OpenSSL where the certificate authorities are", async (t) => {
  const top = t.testdir({
    loader: '#!/bin/sh\nprintf %s "$SSL_CERT_FILE"\n',
    etc: { pki: { tls: { certs: { "ca-bundle.crt": "" } } } },
  });
  const [script = "", loader = ""] = ["program", "loader"].map((name) => path.join(top, name));
  chmodSync(loader, 0o755);
  const text = wrapperScript(script, loader, [top], script).replace(/ \/(etc|usr)\//g, " $1/");
  writeFileSync(script, text, { mode: 0o755 });
  const seen = async (SSL_CERT_FILE?: string) =>
    (await run(script, [], { cwd: top, env: { SSL_CERT_FILE, SSL_CERT_DIR: undefined } })).stdout;
  t.equal(await seen(), "etc/pki/tls/certs/ca-bundle.crt");
  t.equal(await seen("own.pem"), "own.pem", "the operator's choice wins");
  mkdirSync(path.join(top, "usr/lib/ssl/certs"), { recursive: true });
  t.equal(await seen(), "", "Debian needs nothing");
});
