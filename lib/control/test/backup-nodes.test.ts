/** Which node an operator's backup copies. */
import t from "tap";
import { backupNodes } from "../src/backups/backup-nodes.ts";
import type { ClusterPicture } from "../src/status/cluster-status.ts";

const pictureWith = (badPages: string[], alarms: string[] = []) =>
  ({
    leader: "n1",
    term: 1,
    nodes: ["n1", "n2", "n3"].map((id) => ({
      id,
      streaming: id !== "n1",
      pages: { bad: badPages.includes(id) ? [{}] : [] },
    })),
    backup: { alarms: alarms.map((node) => ({ code: "backup_damaged", node })) },
  }) as unknown as ClusterPicture;

const canRead = (): boolean => true;

t.test("a node with damaged pages comes last, whoever has found them", async (t) => {
  const from = (picture: ClusterPicture) => backupNodes(picture, { canRead }).from;
  t.equal(from(pictureWith([])), "n2");
  t.equal(from(pictureWith([], ["n2"])), "n3", "a backup");
  t.equal(from(pictureWith(["n2"])), "n3", "a query");
  t.equal(from(pictureWith(["n2"], ["n3"])), "n1", "only the leader is sound");
  t.equal(from(pictureWith(["n1", "n2", "n3"])), "n2", "none is sound");
});

t.test("the leader works alone if no follower can read its files", async (t) => {
  const alone = { leader: "n1", term: 1, maker: "n1", other: undefined, from: "n1" };
  t.strictSame(backupNodes(pictureWith([]), { canRead: () => false }), alone);
  t.match(backupNodes(pictureWith([]), { canRead: (id) => id === "n3" }), { maker: "n3", other: "n1" });
});

t.test("the node that has the repository makes the backup", async (t) => {
  const by = (holders: string[], bad: string[] = []) => backupNodes(pictureWith(bad), { canRead, holders });
  t.match(by(["n3"]), { maker: "n3", other: "n1", from: "n3" });
  t.match(by(["n3"], ["n3"]), { maker: "n3", other: "n1", from: "n1" }, "its own files are damaged");
  t.match(by(["n1"]), { maker: "n1", other: "n2", from: "n2" }, "it leads");
  t.throws(() => by([]), /has the repository neither leads nor streams/);
});
