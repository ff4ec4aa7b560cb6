/** What expiry asks of a faked pgBackRest. */
import t from "tap";
import type { BackupWork } from "../src/backup-work.ts";
import { expireBackups, neededByShards } from "../src/expiry.ts";

type Fake = {
  readonly fulls: readonly string[];
  /** Full backups that have begun, and are not listed yet. */
  readonly running?: readonly string[];
  readonly keeps: number;
  readonly point?: { readonly backup: string; readonly lsn: string };
};

const [first, second, third] = ["20260101-010000F", "20260108-010000F", "20260115-010000F"];
const name = "shards-20260108-020000-0000";

function workWith({ fulls, running = [], keeps, point }: Fake): { work: BackupWork; asked: string[] } {
  const backups = fulls.map((label, at) => ({
    label,
    type: "full",
    damaged: false,
    walStop: "00000001",
    lsnStop: `${at + 1}/0`,
  }));
  const asked: string[] = [];
  const answer = (args: readonly string[]): string => {
    const [command = "", last] = [args[0], args.at(-1)];
    if (last === "expire") {
      asked.push(args.slice(0, -2).join(" "));
      return "";
    }
    if (last === "backup/s1") {
      const others = [`${first}_20260102-010000D`, "backup.info", "latest"];
      return [...backups.map(({ label }) => label), ...running, ...others].join("\n");
    }
    if (command === "repo-get") {
      const places = { backups: { s1: point?.backup }, lsns: { s1: point?.lsn } };
      return JSON.stringify({ points: [{ name, at: "2026-01-08T02:00:00.000Z", decided: [], ...places }] });
    }
    const lists = point === undefined ? "" : `000000010000000100000001.${name}`;
    return last === "archive/s1/18-1" ? "0000000100000001" : lists;
  };
  const pgbackrest = {
    info: async () => ({ kind: "ok", archiveId: "18-1", backups }),
    command: async (_: string, args: readonly string[]) => ({ stdout: answer(args) }),
  };
  const config = {
    cluster: "s1",
    shards: [],
    shardsFile: "shards.json",
    backup: { retention: { full: keeps } },
  };
  return { work: { pgbackrest, stanza: "s1", config } as never, asked };
}

t.test("nothing expires while another node makes a backup", async (t) => {
  const askedWith = async (...running: string[]): Promise<string[]> => {
    const { work, asked } = workWith({ fulls: [first, second], keeps: 2, running });
    await expireBackups(work, second);
    return asked;
  };
  // With --set, even pgBackRest 2.57 spares a backup that begins a moment later.
  const usual = ["--set=19700101-000000F --repo1-retention-archive=2"];
  t.same(await askedWith(), usual);
  t.same(await askedWith(third), []);
  t.same(await askedWith(`${second}_20260109-010000I`), []);
  t.same(await askedWith(`${first}_20260103-010000D`), usual, "what an earlier backup has left behind");
});

t.test(
  "the backup that the newest point names stays, because the point's list expires with it",
  async (t) => {
    const needed = async (backup: string, lsn: string): Promise<string[]> => {
      const { work } = workWith({ fulls: [first, second], keeps: 1, point: { backup, lsn } });
      return [...new Set(await neededByShards(work, await work.pgbackrest.info()))].sort();
    };
    t.same(await needed(first, "1/5"), [first]);
    t.same(await needed(first, "2/5"), [first, second], "though the next one has ended before it");
    t.same(await needed(second, "2/5"), [second]);
  },
);

t.test("a cluster whose history a higher era has displaced removes no WAL", async (t) => {
  const { work, asked } = workWith({ fulls: [first, second], keeps: 2 });
  // The backup on timeline 600001 is the older one, but its WAL has the later names.
  const segments = ["0007A1210000000000000009", "000927C10000000000000005"];
  const backups = [
    { label: first, type: "full", damaged: false, walStop: segments[1], lsnStop: "0/5000100" },
    { label: second, type: "full", damaged: false, walStop: segments[0], lsnStop: "0/9000100" },
  ];
  Object.assign(work.pgbackrest, {
    info: async () => ({ kind: "ok", archiveId: "18-1", backups }),
    listDirectories: async () => segments.map((name) => name.slice(0, 16)),
    listArchive: async () => ({
      segments: segments.map((name) => ({ name, archivedAtMs: 0 })),
      histories: ["000927C1.history"],
    }),
    readHistory: async () => "2\t0/4000100\n",
  });
  await expireBackups(work, second);
  t.same(asked, []);
  Object.assign(backups[1] ?? {}, { walStop: segments[1] });
  await expireBackups(work, second);
  t.equal(asked.length, 1, "control: after a backup of the higher era, WAL expires");
});
