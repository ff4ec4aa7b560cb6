/** What a suite is, and what suites commonly need. */
import type { Need, Requirement } from "./needs.ts";
import type { Tier } from "./tiers.ts";

type Described = {
  readonly name: string;
  readonly what: string;
  /** Built before any test starts. */
  readonly needs: readonly Need[];
};

/** Files of tap tests. A test that would have to compile PostgreSQL fails. */
export type FileSuite = Described & {
  /** Patterns. Among the pooled suites, a file belongs to the first that names it. */
  readonly files: readonly string[];
  /** On a machine that lacks one of these, the suite's checks are skipped with that reason. */
  readonly requires?: readonly Requirement[];
  /** It runs first, and with nothing beside it. */
  readonly isAlone?: boolean;
  /** It runs for hours to find rare faults, so it can't be said to pass on a commit. */
  readonly isCampaign?: boolean;
  /** The size of its files, which makes each a check of its own. These are defaults: the caller's variables win. */
  readonly env?: Readonly<Record<string, string>>;
  /** For each file. */
  readonly timeoutMinutes?: number;
  /** A command that starts Node. */
  readonly under?: readonly string[];
};

/** A check that isn't a tap test. */
export type CommandSuite = Described &
  Pick<FileSuite, "requires" | "timeoutMinutes"> & {
    readonly command: readonly string[];
    readonly format: "totals" | "exit-code";
    /** The default is `quick`. */
    readonly tier?: Tier;
  };

/** A program with options of its own, which follow the suite's name. It is a tool, and not a check. */
export type ProgramSuite = Described & { readonly program: string };

export const servers: readonly Need[] = ["postgres", "addon"];
export const clusters: readonly Need[] = [...servers, "pgbackrest"];
export const bothMajors: readonly Need[] = [...clusters, "other-majors"];
