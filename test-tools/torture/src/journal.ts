/** What a run knows, in files beside its cluster, so that another process can continue it. */
import { createWriteStream, existsSync, mkdirSync, readFileSync, type WriteStream } from "node:fs";
import { rename, writeFile } from "node:fs/promises";
import path from "node:path";
import type { Append } from "@quorate/lab/checkers/lists.ts";
import type { Result, Sample, Strike, Tally } from "./result.ts";
import type { Units } from "./units.ts";

export type State = {
  readonly seed: number;
  /** No client has sent a higher value. It is raised ahead of the clients. */
  valueLimit: number;
  acknowledged: number;
  reads: number;
  lost: string[];
  seenThenLost: string[];
  other: string[];
  readonly loads: Record<string, Tally>;
  readonly units: Record<string, Units>;
  /** After how many faults all nodes, and a restore, were last compared with the whole journal. */
  checkedAfter?: number;
  restoredAfter?: number;
  /** After how many faults the model last allowed the whole trace, and how many starts of nodes were outside it. */
  modelCheckedAfter?: number;
  outsideModel?: number;
};

const valuesAhead = 10_000;

export const journalIn = (clusterDir: string): string => path.join(clusterDir, "torture");

/** A line that a killed process has left incomplete is skipped. */
function linesOf<Line>(file: string): Line[] {
  return (existsSync(file) ? readFileSync(file, "utf8").split("\n") : []).flatMap((line) => {
    try {
      return [JSON.parse(line) as Line];
    } catch {
      return [];
    }
  });
}

/** Undefined: no run has begun there. */
export function stateIn(dir: string): State | undefined {
  return linesOf<State>(path.join(dir, "state.json"))[0];
}

export function resultIn(dir: string, state = stateIn(dir)): Result {
  if (state === undefined) {
    throw new Error(`${dir} has no run`);
  }
  const { valueLimit: _limit, units: _units, ...figures } = state;
  const strikes = linesOf<Strike>(path.join(dir, "strikes.jsonl"));
  return { ...figures, strikes, samples: linesOf<Sample>(path.join(dir, "samples.jsonl")) };
}

type Lines = "appends" | "strikes" | "samples";
type AppendLine = [list: number, value: number, outcome: Append["outcome"]];

/** Each append with its last outcome. A value up to `lastUnnoted` that has no line is doubtful. */
export function appendsIn(dir: string, lastUnnoted: number): Append[] {
  const all = new Map<number, Append>();
  for (let value = 1; value <= lastUnnoted; value++) {
    all.set(value, { list: -1, value, outcome: "doubtful" });
  }
  for (const [list, value, outcome] of linesOf<AppendLine>(path.join(dir, "appends.jsonl"))) {
    all.set(value, { list, value, outcome });
  }
  return [...all.values()];
}

export class Journal {
  readonly dir: string;
  readonly state: State;
  /** Clients begin above this value. */
  readonly firstValue: number;
  #strikes: number;
  readonly #streams = new Map<Lines, WriteStream>();
  #saved: Promise<void> = Promise.resolve();

  /** An earlier run's seed stays. */
  constructor(dir: string, seed: number) {
    mkdirSync(dir, { recursive: true });
    this.dir = dir;
    const empty = { valueLimit: 0, acknowledged: 0, reads: 0, lost: [], seenThenLost: [], other: [] };
    this.state = stateIn(dir) ?? { seed, ...empty, loads: {}, units: {} };
    this.firstValue = this.state.valueLimit;
    this.state.valueLimit += valuesAhead;
    this.#strikes = linesOf(this.#file("strikes")).length;
  }

  get strikes(): number {
    return this.#strikes;
  }

  appended({ list, value, outcome }: Append): void {
    this.#write("appends", [list, value, outcome] satisfies AppendLine);
    if (value > this.state.valueLimit - valuesAhead / 2) {
      this.state.valueLimit = value + valuesAhead;
      void this.save();
    }
  }

  struck(strike: Strike): void {
    this.#strikes += 1;
    this.#write("strikes", strike);
  }

  sampled(sample: Sample): void {
    this.#write("samples", sample);
  }

  /** Resolves when the file has everything that `state` has now. */
  save(): Promise<void> {
    const file = path.join(this.dir, "state.json");
    this.#saved = this.#saved.then(async () => {
      await writeFile(`${file}.new`, JSON.stringify(this.state));
      await rename(`${file}.new`, file);
    });
    return this.#saved;
  }

  async flush(): Promise<void> {
    const streams = [...this.#streams.values()];
    this.#streams.clear();
    await Promise.all([this.save(), ...streams.map((each) => new Promise((done) => each.end(done)))]);
  }

  /** The appends of all runs, each with its last outcome. A value that an earlier process didn't note is doubtful. */
  async appends(): Promise<Append[]> {
    await this.flush();
    return appendsIn(this.dir, this.firstValue);
  }

  async result(): Promise<Result> {
    await this.flush();
    return resultIn(this.dir, this.state);
  }

  #file(name: Lines): string {
    return path.join(this.dir, `${name}.jsonl`);
  }

  /** Never waits for the disk, because that would look like a gap in the cluster's acknowledgements. */
  #write(name: Lines, line: unknown): void {
    let stream = this.#streams.get(name);
    if (stream === undefined) {
      stream = createWriteStream(this.#file(name), { flags: "a" });
      stream.write("\n"); // the last line may be incomplete
      this.#streams.set(name, stream);
    }
    stream.write(`${JSON.stringify(line)}\n`);
  }
}
