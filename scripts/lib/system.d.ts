/** What TypeScript uses of system.js. */
export function installSystemPackages(options: {
  readonly forTests?: boolean;
  readonly forBuilding?: boolean;
  readonly sudo?: boolean;
  /** Packages that aren't in system-packages.json. */
  readonly also?: readonly string[];
}): Promise<void>;
