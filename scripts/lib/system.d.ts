/** What TypeScript uses of system.js. */
export function installSystemPackages(options: {
  readonly forTests?: boolean;
  readonly forBuilding?: boolean;
  readonly sudo?: boolean;
}): Promise<void>;
