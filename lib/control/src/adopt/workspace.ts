/** The directory `adoption` of a machine that is no node yet. It is removed when the node has its files. */
import { randomBytes } from "node:crypto";
import { existsSync, readdirSync } from "node:fs";
import { chmod, chown, mkdir, rename, rm } from "node:fs/promises";
import path from "node:path";
import {
  formats,
  makeDirectoryDurable,
  postgresUser,
  readStored,
  removeDurable,
  stamped,
  syncDirectory,
  writeCheckedJson,
} from "@quorate/common";
import { importSpecSchema } from "@quorate/config/import-spec.ts";
import { nodePaths } from "@quorate/config/node-paths.ts";
import { z } from "zod";
import { cliErrors } from "../error-codes.ts";
import { planSchema } from "./check.ts";
import { type Login, namePrefix, writeConninfo } from "./primary.ts";
import { stopServer } from "./private-server.ts";

const stateSchema = z.object({
  /** The application_name of this machine's standby and sessions at the primary. */
  name: z.string(),
  /** The handle of a join token. The standby was stopped for that takeover, before the primary was closed. */
  stoppedFor: z.string().optional(),
  /** A data directory that has passed the check. */
  directory: z.object({ from: z.string(), superuser: z.string(), plan: planSchema }).optional(),
});

const loginsSchema = z.object({ logins: z.array(importSpecSchema.pick({ source: true, secret: true })) });

/** It has a login for each host of the URL, or none if this machine has no standby. */
export type State = z.infer<typeof stateSchema> & { readonly logins: Login[] };

export class Workspace {
  readonly dir: string;
  readonly #root: string;
  /** A standby's data. It is complete, and has not been promoted, as long as it has standby.signal. */
  readonly copy: string;
  /** A directory that is being adopted. It is the only one, so nothing here ever removes it. */
  readonly moved: string;
  readonly run: string;
  readonly tablespaces: string;
  readonly #stateFile: string;
  /** All secrets of the old primary. It has the password only while `copy` is a standby, which must be able to log in. */
  readonly #secrets: string;
  readonly #loginsFile: string;

  /** `dir` is the node's directory. */
  constructor(dir: string) {
    this.dir = path.resolve(dir);
    this.#root = nodePaths(this.dir).adoption;
    this.copy = path.join(this.#root, "copy");
    this.moved = path.join(this.#root, "moved");
    this.run = path.join(this.#root, "run");
    this.tablespaces = path.join(this.dir, "tablespaces");
    this.#stateFile = path.join(this.#root, "state.json");
    this.#secrets = path.join(this.#root, "login");
    this.#loginsFile = path.join(this.#secrets, "logins.json");
  }

  /** Call it with the node's directory locked. Data that an interrupted command has put in place comes back. */
  async open(): Promise<State> {
    const read = await readStored(formats.adoption, stateSchema, this.#stateFile);
    const { data } = nodePaths(this.dir);
    if (read.kind !== "ok" && (read.kind === "damaged" || [data, this.moved].some(existsSync))) {
      throw cliErrors.error(
        "adoption_failed",
        `${this.#stateFile} is missing or damaged. If ${this.moved} exists, it is your data directory: move it back. Then empty ${this.dir}`,
      );
    }
    // `discardCopy` removes that directory, and the old server may keep its own tablespaces under this name.
    if (read.kind !== "ok" && existsSync(this.tablespaces) && readdirSync(this.tablespaces).length > 0) {
      throw cliErrors.error(
        "directory_in_use",
        `${this.dir} is not empty (it has tablespaces): choose an empty or new directory with --dir`,
      );
    }
    const kept = await readStored(formats.adoption, loginsSchema, this.#loginsFile);
    const state: State = {
      ...(read.kind === "ok" ? read.value : { name: `${namePrefix}_${randomBytes(6).toString("hex")}` }),
      logins: kept.kind === "ok" ? kept.value.logins : [],
    };
    if (existsSync(data)) {
      await rename(data, state.directory === undefined ? this.copy : this.moved);
    }
    return state;
  }

  /** Also refuses to mix a standby with a directory that has been moved here. */
  async openForStandby(): Promise<State> {
    const { directory, ...state } = await this.open();
    if (existsSync(this.moved)) {
      throw cliErrors.error(
        "directory_in_use",
        `${this.moved} has the data of ${directory?.from}. Finish that adoption with "quorate node init --adopt", or move it back`,
      );
    }
    return state;
  }

  async save({ logins: _, ...state }: State): Promise<void> {
    await makeDirectoryDurable(this.#root, 0o755);
    await writeCheckedJson(this.#stateFile, stamped(formats.adoption, state));
  }

  /** Returns a connection string for the standby. `node join` finds the logins here, too. */
  async keepLogins(logins: readonly Login[]): Promise<string> {
    await makeDirectoryDurable(this.#secrets, 0o755);
    await writeCheckedJson(this.#loginsFile, stamped(formats.adoption, { logins }));
    return writeConninfo(logins, this.#secrets);
  }

  /** Returns a connection string for a program that gets the password from its environment. */
  async conninfoWithoutPassword(logins: readonly Login[]): Promise<string> {
    await makeDirectoryDurable(this.#secrets, 0o755);
    const without = logins.map(({ source, secret }) => ({ source, secret: { ...secret, password: "" } }));
    return writeConninfo(without, this.#secrets);
  }

  /** It comes before each step after which the copy is no standby, because the command may be killed right after that. */
  async forgetLogins(): Promise<void> {
    if (existsSync(this.#secrets)) {
      await rm(this.#secrets, { recursive: true, force: true });
      await syncDirectory(this.#root);
    }
  }

  get hasCopy(): boolean {
    return existsSync(path.join(this.copy, "standby.signal"));
  }

  /** It stays its maker's, like all in a directory without a node, but PostgreSQL may write there. */
  async makeTablespaces(): Promise<void> {
    await mkdir(this.tablespaces, { recursive: true, mode: 0o700 });
    const owner = postgresUser();
    if (owner !== undefined) {
      await chown(this.tablespaces, 0, owner.gid);
      await chmod(this.tablespaces, 0o770);
    }
  }

  async discardCopy(): Promise<void> {
    await this.forgetLogins();
    await stopServer(this.copy, "SIGQUIT");
    await removeDurable(path.join(this.copy, "standby.signal"));
    for (const directory of [this.copy, this.tablespaces]) {
      await rm(directory, { recursive: true, force: true, maxRetries: 5 });
    }
  }

  /** The directory becomes the node's data. */
  async install(directory: string): Promise<void> {
    await this.forgetLogins();
    await rename(directory, nodePaths(this.dir).data);
    await syncDirectory(this.#root);
    await syncDirectory(this.dir);
  }

  /** After `install` or `discardCopy`. */
  async remove(): Promise<void> {
    await rm(this.#root, { recursive: true, force: true });
  }
}
