/** Damage is what was read and is wrong. What isn't there, or can't be read for a moment, is none. */
import { mkdirSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import t, { type Test } from "tap";
import { findDamage, missingVolume, readLastWords } from "../../src/damage.ts";

const segment = "0000000100000000000000A1";

function dataDirectory(t: Test): { data: string; elsewhere: string } {
  const whole = {
    global: { pg_control: "", "1262": "" },
    base: { "5": {} },
    pg_wal: { [segment]: "" },
    pg_xact: { "0000": "" },
    pg_multixact: { members: {} },
    pg_tblspc: {},
  };
  const root = t.testdir({ data: whole, elsewhere: { PG_18_202506291: {} } });
  const data = join(root, "data");
  const elsewhere = join(root, "elsewhere");
  symlinkSync(elsewhere, join(data, "pg_tblspc", "16384"));
  return { data, elsewhere };
}

t.test("what Postgres says that can't be started", async (t) => {
  const wrong = [
    "exit code 1: could not locate a valid checkpoint record at 0/1234",
    "exit code 1: invalid page in block 3 of relation base/1/1259",
    "killed by SIGABRT: WAL contains references to invalid pages",
    "exit code 1: incorrect checksum in control file",
    'exit code 1: "/srv/n1/data" is not a valid data directory',
    'exit code 1: could not read file "global/pg_control": read 0 of 296',
  ];
  const none = [
    null,
    "killed by SIGKILL",
    'exit code 1: required WAL directory "pg_wal" does not exist',
    'exit code 1: could not read block 7 in file "base/5/1259": Input/output error',
    'exit code 1: could not open file "base/5/1259": Stale file handle',
    'exit code 1: could not open file "base/5/1259": Cannot allocate memory',
    'exit code 1: could not open file "/srv/x": Permission denied',
    'exit code 1: could not access file "pg_cron": No such file or directory',
    'exit code 1: could not load server certificate file "/srv/tls/cert.pem": No such file or directory',
    'exit code 1: could not open configuration file "/srv/n1/data/pg_hba.conf": No such file or directory',
    "exit code 1: could not write to file: No space left on device",
    "exit code 1: could not create any TCP/IP sockets",
  ];
  for (const words of wrong) {
    t.match(readLastWords(words), { wrong: true }, words);
  }
  for (const words of none) {
    t.same(readLastWords(words), { wrong: false, gone: null }, String(words));
  }
});

t.test("a file that is gone from a directory that is whole", async (t) => {
  const { data } = dataDirectory(t);
  const control = "exit code 2: could not find the database system";
  const words = 'killed by SIGABRT: could not open file "global/1262": No such file or directory';
  t.equal(await findDamage(data, words), null, "it is there: it was a moment's trouble");
  t.equal(await findDamage(data, control), null);
  rmSync(join(data, "global", "1262"));
  rmSync(join(data, "global", "pg_control"));
  writeFileSync(join(data, "global", "pg_filenode.map"), "");
  t.equal(await findDamage(data, words), words);
  t.equal(await findDamage(data, control), control);
});

t.test("a volume that isn't mounted makes all sorts of complaints, and none of them is damage", async (t) => {
  const complaints = [
    "killed by SIGABRT: WAL contains references to invalid pages",
    "exit code 1: could not locate a valid checkpoint record at 0/1234",
  ];
  for (const name of ["pg_wal", "base", "tablespace"]) {
    for (const how of ["gone", "empty"]) {
      const { data, elsewhere } = dataDirectory(t);
      const volume = name === "tablespace" ? elsewhere : join(data, name);
      for (const words of complaints) {
        t.equal(await findDamage(data, words), words, "control: it is there");
      }
      rmSync(volume, { recursive: true });
      if (how === "empty") {
        mkdirSync(volume);
      }
      t.type(await missingVolume(data), "string", `${name} is ${how}`);
      for (const words of complaints) {
        t.equal(await findDamage(data, words), null, `${name} is ${how}`);
      }
    }
  }
});
