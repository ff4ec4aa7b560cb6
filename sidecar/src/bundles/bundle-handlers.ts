/** What a node does for the rows of lib/proto/src/bundle-operations.ts, and what bundles add to some other operations. */
import { existsSync } from "node:fs";
import path from "node:path";
import { messageOf } from "@quorate/common";
import { bundlesIn, bundlesSetting, forMajor } from "@quorate/config/bundles/list.ts";
import { checksumOf, readPiece } from "@quorate/config/bundles/store.ts";
import { majorOfNode } from "@quorate/config/majors.ts";
import type { BundleOperation, OperationHandlers } from "@quorate/proto/management.ts";
import { askProgram } from "../cluster/cluster-settings.ts";
import { findPostgres, programsOfRelease } from "../cluster/find-postgres.ts";
import type { CoreHandlers } from "../cluster/operations.ts";
import { type RecordStore, refuse } from "../cluster/record-store.ts";
import type { SidecarNode } from "../sidecar-node.ts";
import { tryCreating } from "./creation.ts";
import type { NodeBundles } from "./node-bundles.ts";
import type { Programs } from "./scratch.ts";

type Parts = { readonly bundles: NodeBundles; readonly node: SidecarNode; readonly recordStore: RecordStore };
type Asked = { readonly major?: number | undefined; readonly binDir?: string | undefined };

/** A node that is still being copied has no data that would tell its major version. */
async function programsFor({ node }: Parts, { major, binDir }: Asked): Promise<Programs> {
  const config = node.configWithoutBundles;
  const version = async () => /\d+/.exec(await askProgram(config, "pg_config", ["--version"]))?.[0];
  const own = majorOfNode(config.dir) ?? Number(await version());
  return major === undefined || major === own
    ? { major: own, binDir: config.postgres.binDir }
    : { major, binDir: (await findPostgres(config, { major, binDir })).binDir };
}

function ownHandlers(parts: Parts): Pick<OperationHandlers, BundleOperation> {
  const { bundles, node, recordStore } = parts;
  const { store, supply } = bundles;
  return {
    async bundles() {
      const listed = bundlesIn(recordStore.record.settings).map(async (each) => {
        const { sha256 } = each;
        const open = () => bundles.inTurn(() => supply.open(sha256)).catch(() => undefined);
        const contents = supply.known(sha256) ?? (store.has(sha256) ? await open() : undefined);
        return { ...each, contents, problem: bundles.problemOf(each) };
      });
      return { major: majorOfNode(node.config.dir), bundles: await Promise.all(listed) };
    },
    async readBundle({ sha256, start }) {
      const piece = store.has(sha256) ? await store.read(sha256, start) : undefined;
      return piece === undefined ? null : { ...piece, data: piece.data.toString("base64") };
    },
    async putBundle({ sha256, start, data, totalBytes }) {
      bundles.stage([sha256]);
      await bundles.inTurn(() => store.put(sha256, start, { data: Buffer.from(data, "base64"), totalBytes }));
      return {};
    },
    async takePrebuiltBundle({ name, ...asked }) {
      const { binDir } = await programsFor(parts, asked);
      const file = path.join(binDir, "../share/quorate/bundles", `${name}.tar.gz`);
      if (!existsSync(file)) {
        return null;
      }
      const sha256 = await checksumOf(file);
      bundles.stage([sha256]);
      await bundles.inTurn(() => store.receive(sha256, (start) => readPiece(file, start)));
      return sha256;
    },
    openBundle({ sha256, shownAs }) {
      bundles.stage([sha256]);
      return bundles.inTurn(() => supply.open(sha256, shownAs));
    },
    async tryBundles({ bundles: listed, create, ...asked }) {
      bundles.stage(listed.map(({ sha256 }) => sha256));
      const programs = await programsFor(parts, asked);
      const ready = await bundles.tryAll(listed, programs);
      const bundle = ready.find(({ sha256 }) => sha256 === create);
      if (bundle === undefined) {
        return [...ready];
      }
      const others = ready.filter((each) => each !== bundle);
      const trial = { config: node.configWithoutBundles, store, programs, bundle, others };
      const { problem, warnings } = await bundles.inTurn(() => tryCreating(trial));
      if (problem !== undefined) {
        throw refuse(`${node.config.node.id}: ${problem}`);
      }
      const all = [...bundle.warnings, ...warnings];
      return ready.map((each) => (each === bundle ? { ...bundle, warnings: all } : each));
    },
    async dropBundle({ sha256 }) {
      await bundles.inTurn(() => bundles.tidy(sha256));
      return {};
    },
  };
}

export function withBundleHandlers(
  parts: Parts,
  others: CoreHandlers,
): Omit<OperationHandlers, "provisions" | "overflowedTransactions" | "leave"> {
  const { bundles, node, recordStore } = parts;
  return {
    ...others,
    ...ownHandlers(parts),
    /** The rows are committed before the list that names them, so that no backup has the list without them. */
    async putSettings(request, signal) {
      const { settings, previousSettings } = recordStore.record;
      const [before, earlier] = [bundlesIn(settings), bundlesIn(previousSettings)];
      const added = bundlesIn(request.to).filter(
        ({ sha256 }) => !before.some((each) => each.sha256 === sha256),
      );
      // A bundle that is put back has its rows still, or never had any. Neither may stop the way back.
      await bundles.keepRows(added.filter(({ sha256 }) => !earlier.some((each) => each.sha256 === sha256)));
      const record = await others.putSettings(request, signal);
      if (request.missed !== undefined && before.length + earlier.length > 0) {
        await bundles
          .removeOtherRows()
          .catch((error: unknown) => node.logger.warn(`can't delete former bundles: ${messageOf(error)}`));
      }
      return record;
    },
    async showSettings(request, signal) {
      const shown = await others.showSettings(request, signal);
      if (!request.names.includes(bundlesSetting)) {
        return shown;
      }
      const needsRestart = await bundles.catchUp();
      const before = bundlesIn(recordStore.record.previousSettings);
      // A bundle that was broken before must not stop the command that removes or replaces it, or any other one.
      const isNew = ({ sha256 }: { sha256: string }) => !before.some((each) => each.sha256 === sha256);
      const [problem] = bundles.listed.filter(isNew).flatMap((each) => bundles.problemOf(each) ?? []);
      if (problem !== undefined && !needsRestart) {
        throw refuse(`${node.config.node.id}: ${problem}`);
      }
      await bundles.completeRows().catch(() => undefined);
      return shown.map((each) =>
        each.name === bundlesSetting ? { ...each, value: bundles.shown || null, needsRestart } : each,
      );
    },
    /** A new minor version may lack a function that a library needs. */
    async usePostgres(request, signal) {
      const config = node.configWithoutBundles;
      const major = bundles.listed.length === 0 ? undefined : majorOfNode(config.dir);
      if (major !== undefined) {
        await others.usePostgres({ ...request, dryRun: true }, signal);
        const binDir = request.binDir ?? (await programsOfRelease(config));
        const working = forMajor(bundles.listed, major).filter(
          (each) => bundles.problemOf(each) === undefined,
        );
        await bundles.tryAll(working, { binDir, major });
      }
      return others.usePostgres(request, signal);
    },
  };
}
