/** Compares what the clients were told with what the nodes hold: a little after each fault, and everything at the end. */
import { messageOf, poll } from "@quorate/common";
import { parseLsn } from "@quorate/consensus/types.ts";
import { type ClusterPicture, formatPicture } from "@quorate/control/status/cluster-status.ts";
import { amcheck, contentsOf, withClient } from "@quorate/lab/checkers/contents.ts";
import { lastReadOf } from "@quorate/lab/checkers/elle.ts";
import { type Claim, type Final, type History, judge, judgeAlone } from "@quorate/lab/checkers/lists.ts";
import type { LabCluster } from "@quorate/lab/clusters/lab-cluster.ts";
import { expectedSum, type Workload } from "@quorate/lab/load/lists.ts";
import type { Teardown } from "@quorate/lab/told.ts";
import type { ClientConfig } from "pg";
import type { Applications } from "./applications.ts";
import { isExpected } from "./errors.ts";
import { untilSessions } from "./fault.ts";
import type { Findings } from "./findings.ts";
import { restoreFromRepository } from "./from-repository.ts";
import { finalOf, judgeWithStock, type StockCheck } from "./from-stock.ts";
import type { Journal } from "./journal.ts";

const leaderTimeoutMs = 60_000;
const notJudged = "nobody leads even after a restart of all: what is lost can't be said";

/** Also for leaders that no client could reach. */
export function loggedClaims(node: string, log: string): Claim[] {
  return log
    .split("\n")
    .filter((line) => line.startsWith("{") && line.includes('"Postgres\'s state"'))
    .flatMap((line) => {
      try {
        const { state, term } = JSON.parse(line) as { state?: string; term?: number };
        return state === "leader" && term !== undefined ? [{ node, term }] : [];
      } catch {
        return []; // a power cut or a full disk has cut the line short
      }
    });
}

export class Judge {
  readonly #lab: LabCluster;
  readonly #workload: Workload;
  readonly #journal: Journal;
  readonly #findings: Findings;
  readonly #claims = new Map<string, Claim>();
  readonly #earlier: { readonly acknowledged: number; readonly reads: number };

  constructor(lab: LabCluster, workload: Workload, journal: Journal, findings: Findings) {
    this.#lab = lab;
    this.#workload = workload;
    this.#journal = journal;
    this.#findings = findings;
    this.#earlier = { ...journal.state };
  }

  seen({ nodes }: ClusterPicture): void {
    for (const { id, state, term } of nodes) {
      if (state === "leader" && term !== null) {
        this.#claims.set(`${id} ${term}`, { node: id, term });
      }
    }
  }

  /** Judges the lists that the clients have finished with, and forgets their reads. */
  async closedLists(leader: string): Promise<void> {
    const { appends, reads } = this.#workload.takeClosed();
    const lists = [...new Set([...appends, ...reads].map(({ list }) => list))];
    const history = { appends, reads, sums: this.#workload.sums, claims: [] };
    const final = await this.#ofLeader((id) => finalOf(id, this.#lab.superuser(id), lists), leader).catch(
      (error: unknown) => this.#findings.wrongData("other", `no leader shows its lists: ${messageOf(error)}`),
    );
    if (final === undefined) {
      return;
    }
    this.#findings.verdict(judge(history, [final], expectedSum));
    this.#tellLastRead(final, lists);
    // What has been seen must stay, just like what was acknowledged.
    for (const append of appends) {
      if (append.outcome === "doubtful" && final.lists.get(append.list)?.includes(append.value)) {
        this.#journal.appended({ ...append, outcome: "acknowledged" });
      }
    }
    this.#count();
  }

  /** Without these reads, an exported history couldn't show the loss of a list's last appends. */
  #tellLastRead(final: Final, lists: readonly number[]): void {
    const session = this.#workload.nextSession();
    for (const event of lastReadOf(session, lists, final.lists)) {
      this.#workload.keeper?.happened?.(event);
    }
  }

  /** Asks again if the node turns out not to lead, because a follower may lag. */
  #ofLeader<Answer>(ask: (id: string) => Promise<Answer>, likely?: string): Promise<Answer> {
    let known = likely;
    const attempt = async (): Promise<Answer | undefined> => {
      const id = known || (await this.#lab.leader());
      known = undefined;
      try {
        const { rowCount } = await withClient(this.#lab.superuser(id), (client) =>
          client.query("select where not pg_is_in_recovery()"),
        );
        return rowCount === 1 ? await ask(id) : undefined;
      } catch (error) {
        // A server that has stopped has no socket.
        if (isExpected(error, ["ENOENT"])) {
          return undefined;
        }
        throw error;
      }
    };
    return poll(attempt, { what: "a leader that answers", timeoutMs: leaderTimeoutMs });
  }

  #count(): void {
    this.#journal.state.acknowledged = this.#earlier.acknowledged + this.#workload.acknowledged;
    this.#journal.state.reads = this.#earlier.reads + this.#workload.reads;
  }

  /** The reads refer to the appends in memory by their position, so those come first. */
  async #history(): Promise<History> {
    const { appends, listReads: reads, sums } = this.#workload;
    const inMemory = new Set(appends.map(({ value }) => value));
    const earlier = (await this.#journal.appends()).filter(({ value }) => !inMemory.has(value));
    const logged = this.#lab.ids.flatMap((id) => loggedClaims(id, this.#lab.sidecarLog(id)));
    return { appends: [...appends, ...earlier], reads, sums, claims: [...this.#claims.values(), ...logged] };
  }

  /** The loads must have ended. */
  async nodes(ids: readonly string[], applications: Applications | undefined): Promise<void> {
    this.#count();
    const history = await this.#history();
    if (this.#findings.isBroken) {
      return this.#lastLeader(history, applications);
    }
    await this.#ofLeader(async (id) => {
      await withClient(this.#lab.superuser(id), async (client) => applications?.tidy(client));
      return id;
    });
    await this.#equalPositions(ids);
    const finals: Final[] = [];
    const contents = new Map<string, string>();
    for (const id of ids) {
      finals.push(await this.#examine(id, this.#lab.superuser(id), applications));
      contents.set(id, JSON.stringify(await contentsOf(this.#lab.superuser(id))));
    }
    this.#findings.verdict(judge(history, finals, expectedSum));
    for (const final of finals) {
      this.#tellLastRead(final, [...new Set(this.#workload.appends.map(({ list }) => list))]);
    }
    if (new Set(contents.values()).size > 1) {
      const texts = [...contents].map(([id, text]) => `${id} ${text}`);
      this.#findings.wrongData("other", `the contents differ: ${texts.join("; ")}`);
    }
    this.#journal.state.checkedAfter = this.#journal.strikes;
  }

  async #examine(
    name: string,
    superuser: ClientConfig,
    applications: Applications | undefined,
  ): Promise<Final> {
    await withClient(superuser, async (client) => applications?.check(client, name));
    for (const problem of await amcheck(superuser)) {
      this.#findings.wrongData("other", `${name}: ${problem}`);
    }
    return finalOf(name, superuser);
  }

  /** Returns how many appends the restore has. `isKept`: the nodes keep their data, for a later run. */
  async repository(test: Teardown, applications: Applications | undefined, isKept: boolean): Promise<number> {
    try {
      const history = await this.#history();
      const superuser = await restoreFromRepository(test, this.#lab, isKept);
      const final = await this.#examine("the repository", superuser, applications);
      this.#findings.verdict(judge(history, [final], expectedSum));
      this.#journal.state.restoredAfter = this.#journal.strikes;
      return [...final.lists.values()].flat().length;
    } catch (error) {
      this.#findings.wrongData("other", `no restore from the repository: ${messageOf(error)}`);
      return 0;
    }
  }

  /** After `repository()`, which has stopped the cluster. */
  async repositoryWithStock(
    test: Teardown,
    applications: Applications | undefined,
    stock: Pick<StockCheck, "bin" | "preload" | "say">,
  ): Promise<void> {
    const examine = (name: string, superuser: ClientConfig): Promise<void> =>
      withClient(superuser, async (client) => applications?.check(client, name));
    try {
      const check = { ...stock, dir: this.#lab.open.dir, history: await this.#history(), examine };
      this.#findings.verdict(await judgeWithStock(test, check));
    } catch (error) {
      this.#findings.wrongData("other", `no restore with stock PostgreSQL: ${messageOf(error)}`);
    }
  }

  /**
   * For a run that ended early: the leader, with proof of its leadership, must have everything that counts, whatever
   * the others still lack. If there is no leader, all nodes are restarted, as an operator would do.
   */
  async #lastLeader(history: History, applications: Applications | undefined): Promise<void> {
    const answer = (): Promise<Final> =>
      this.#ofLeader(async (id) => {
        await withClient(this.#lab.superuser(id), async (client) => {
          await applications?.tidy(client);
          await applications?.check(client, id);
        });
        return finalOf(id, this.#lab.superuser(id));
      });
    const final = await answer()
      .catch(async () => {
        await this.#lab.restartAll();
        return answer();
      })
      .catch(() => undefined);
    this.#findings.verdict(
      final === undefined
        ? { lost: [], seenThenLost: [], other: [notJudged, ...judgeAlone(history, expectedSum)] }
        : judge(history, [final], expectedSum),
    );
  }

  /** A follower that has started during a long transaction accepts sessions only after a checkpoint without one. */
  async #equalPositions(ids: readonly string[]): Promise<void> {
    const target = await this.#ofLeader((id) =>
      withClient(this.#lab.superuser(id), async (client) => {
        await client.query("checkpoint");
        // After a switch of segments, the insert position lies beyond the last record.
        const sql = "select pg_logical_emit_message(true, 'torture', 'end')::text as lsn";
        const { rows } = await client.query<{ lsn: string }>(sql);
        return parseLsn(rows[0]?.lsn ?? "") ?? 0n;
      }),
    );
    let seen = "";
    await poll(
      async () => {
        const picture = await this.#lab.picture();
        seen = `\n${formatPicture(picture)}`;
        return picture.nodes.every(
          ({ id, appliedLsn }) =>
            !ids.includes(id) || id === picture.leader || (parseLsn(appliedLsn ?? "") ?? 0n) >= target,
        );
      },
      { what: "all nodes to apply the leader's log", timeoutMs: 60_000, seen: () => seen },
    );
    for (const id of ids) {
      await untilSessions(this.#lab, id);
    }
  }
}
