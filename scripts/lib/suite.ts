/** What a suite is, and what suites commonly need. */
import type { Need } from "./needs.ts";

type Described = {
  readonly name: string;
  readonly what: string;
  /** Built before any test starts. */
  readonly needs: readonly Need[];
};

/** Files of tap tests. A test that would have to compile PostgreSQL fails. */
export type FileSuite = Described & {
  /** Patterns. Among the suites of CI, a file belongs to the first that names it. */
  readonly files: readonly string[];
  /** Patterns of its files that plain `npm test` runs. Together they must fit into ten minutes on two cores. */
  readonly short?: readonly string[];
  /** It runs first, and with nothing beside it. */
  readonly isAlone?: boolean;
  /** Defaults: the caller's own variables win. */
  readonly env?: Readonly<Record<string, string>>;
  /** For each file. */
  readonly timeoutMinutes?: number;
  /** A command that starts Node. */
  readonly under?: readonly string[];
};

/** A program with options of its own, which follow the suite's name. */
export type ProgramSuite = Described & { readonly program: string };

export const servers: readonly Need[] = ["postgres", "addon"];
export const clusters: readonly Need[] = [...servers, "pgbackrest"];
export const bothMajors: readonly Need[] = [...clusters, "other-majors"];
