/** What the PostgreSQL under test has. QUORATE_POSTGRES_VERSION chooses it. */
import { programsVariable } from "@quorate/config/majors.ts";
import { chosenMajor } from "@quorate/config/programs/postgres/release.ts";

export const major = chosenMajor();

/** The variable that names its programs. */
export const binVariable = programsVariable(major);

/** The cases or options that need PostgreSQL 18, to be spread into a list. */
export const since18 = <const T>(...items: T[]): T[] => (major >= 18 ? items : []);

/** The options of a test that needs it. */
export const needs18 = { skip: major < 18 && "needs PostgreSQL 18" };

/** For a generated column that is virtual where it can be. */
export const virtual = major >= 18 ? "virtual" : "stored";
