/** The witness of a world with eras: each era has one committed history of its own. All else holds across eras. */
import { eraOf, type Rule } from "@quorate/consensus";
import { Checker, type Disks } from "../checker.ts";
import type { LogRecord } from "../log.ts";

export class EraChecker extends Checker {
  readonly #disks: Disks;
  readonly #eras = new Map<number, Checker>();
  /** The world's own check of each commit. */
  onCommit: (node: string, term: number) => void = () => undefined;

  constructor(disks: Disks) {
    super(disks);
    this.#disks = disks;
  }

  of(term: number): Checker {
    const checker = this.#eras.get(eraOf(term)) ?? new Checker(this.#disks);
    this.#eras.set(eraOf(term), checker);
    return checker;
  }

  override committedUpTo(node: string, term: number, records: readonly LogRecord[], count: number): void {
    if (count > this.of(term).committed.length) {
      this.onCommit(node, term);
    }
    this.of(term).committedUpTo(node, term, records, count);
  }

  override applied(node: string, records: readonly LogRecord[], count: number): void {
    const has = ({ committed }: Checker): boolean => committed[count - 1] === records[count - 1];
    if (count > 0 && ![...this.#eras.values()].some(has)) {
      this.fail("I3", `${node} applies ${count} records, which no era has committed`);
    }
  }

  override elected(node: string, term: number, log: readonly LogRecord[]): void {
    this.elections += 1;
    this.of(term).elected(node, term, log);
  }

  override durable(invariant: string, what: string, record: LogRecord, rules: readonly Rule[]): void {
    this.of(record.term).durable(invariant, what, record, rules);
  }
}
