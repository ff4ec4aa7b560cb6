import { tmpdir } from "node:os";
import t from "tap";
import { growBelowShare, judgeRoom, lackOfRoom, withinRoom } from "../src/disk-room.ts";
import { sleep } from "../src/waiting.ts";

const [mb, gb] = [2 ** 20, 2 ** 30];
const copy = { what: "the copy", directory: "/data", bytes: 100 * mb };

t.test("a copy leaves a reserve, and an optional one a larger one", async (t) => {
  const disk = { totalBytes: 1_000 * mb, freeBytes: 300 * mb };
  t.equal(judgeRoom(copy, disk), null);
  t.equal(
    judgeRoom({ ...copy, isOptional: true, todo: "Go elsewhere" }, disk),
    "no room for the copy: it needs 100 MB in /data, and 250 MB must stay free, but only 300 MB are free. Go elsewhere",
  );
  t.match(judgeRoom({ ...copy, bytes: 290 * mb }, disk), /50.0 MB must stay free/);
  t.equal(judgeRoom(copy, { totalBytes: 0, freeBytes: 0 }), null, "a file system without a size");
});

t.test("in a pod, no optional copy reaches the mark at which volumes grow", async (t) => {
  const optional = { ...copy, isOptional: true };
  for (const totalBytes of [gb, 100 * gb, 4_000 * gb]) {
    const disk = { totalBytes, freeBytes: growBelowShare * totalBytes + copy.bytes };
    t.match(judgeRoom(optional, disk, true), /^no room/);
  }
  t.equal(
    judgeRoom(optional, { totalBytes: 4_000 * gb, freeBytes: 400 * gb }),
    null,
    "a machine has no mark",
  );
});

t.test("in a pod, a copy that is needed makes the volume grow", async (t) => {
  const [large, disk] = [
    { ...copy, bytes: 10 * gb, growsVolume: true },
    { totalBytes: gb, freeBytes: 500 * mb },
  ];
  t.equal(judgeRoom(large, disk, true), null);
  t.match(judgeRoom(large, { ...disk, freeBytes: 40 * mb }, true), /^no room/);
  t.match(judgeRoom(large, disk, false), /^no room/);
});

t.test("a directory that isn't there yet is measured where it would be", async (t) => {
  const directory = `${tmpdir()}/not/there/yet`;
  t.match(await lackOfRoom({ ...copy, directory, bytes: 2 ** 60 }), /^no room/);
});

t.test("work doesn't begin without room, and is stopped when the disk fills", async (t) => {
  let freeBytes = 120 * mb;
  const measure = async () => ({ totalBytes: 1_000 * mb, freeBytes });
  const begun = async () => t.fail("it has begun");
  await t.rejects(withinRoom(copy, undefined, begun, measure), {
    code: "no_room",
    message: /it needs 100 MB/,
  });
  freeBytes = 500 * mb;
  t.equal(await withinRoom(copy, undefined, async () => "done", measure), "done");
  const fills = async (signal: AbortSignal): Promise<void> => {
    freeBytes = 40 * mb;
    await sleep(60_000, signal).catch(() => Promise.reject(new Error("its program was killed")));
  };
  await t.rejects(withinRoom(copy, undefined, fills, measure), {
    code: "no_room",
    message: /stopped when only 40.0 MB/,
  });
});
