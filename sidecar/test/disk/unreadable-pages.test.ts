/** Sectors that a faked disk can't read. */
import { open } from "node:fs/promises";
import path from "node:path";
import t from "tap";
import { firstBadBlock, isPageBad, pageBytes, pagesPerFile } from "../../src/pages/page-file.ts";
import { hintsAtBadPage, suspectIn } from "../../src/pages/page-signs.ts";

const badAt = 130 * pageBytes + 4096;
const disk = { code: "EIO", failures: 0, givesPart: false };

/** Linux returns the part before a bad sector, if there is one. Other layers fail the whole read. */
async function read(_: Buffer, __: number, length: number, position: number): Promise<{ bytesRead: number }> {
  if (position > badAt || position + length <= badAt || disk.failures === 0) {
    return { bytesRead: length };
  }
  if (disk.givesPart && position < badAt) {
    return { bytesRead: badAt - position };
  }
  disk.failures--;
  throw Object.assign(new Error("read failed"), { code: disk.code });
}

t.test("a page that stays unreadable is bad", async (t) => {
  const zeros = Buffer.alloc(200 * pageBytes);
  const data = t.testdir({ base: { 5: { 7: zeros, "7.1": zeros } } });
  await using handle = await open(path.join(data, "base/5/7"));
  const handles = Object.getPrototypeOf(handle);
  const real = handles.read;
  handles.read = read;
  t.teardown(() => {
    handles.read = real;
  });
  for (const givesPart of [false, true]) {
    Object.assign(disk, { givesPart, failures: Infinity });
    t.equal(await firstBadBlock(data, "base/5/7"), 130);
    t.equal(await firstBadBlock(data, "base/5/7.1"), pagesPerFile + 130);
    t.same([await isPageBad(data, "base/5/7", 130), await isPageBad(data, "base/5/7", 129)], [true, false]);
    disk.failures = 2;
    t.equal(await firstBadBlock(data, "base/5/7"), null, "a failure that passes");
  }
  Object.assign(disk, { code: "ENOMEM", failures: Infinity });
  await t.rejects(
    firstBadBlock(data, "base/5/7"),
    { code: "ENOMEM" },
    "another error says nothing of the page",
  );
});

t.test("the log tells where a read has failed", async (t) => {
  for (const [blocks, named, file] of [
    [[3, 9], "base/5/7", "base/5/7"],
    [[131_073, 131_073], "base/5/7.1", "base/5/7.1"],
    [[131_073, 131_073], "base/5/7", "base/5/7.1"],
  ] as const) {
    const line = `ERROR:  could not read blocks ${blocks.join("..")} in file "${named}": Input/output error`;
    t.ok(hintsAtBadPage(line));
    t.same(suspectIn(line), { file, blocks: { first: blocks[0], last: blocks[1] } });
  }
});
