/** The types of former-paths.js. */
export const rememberedPrograms: readonly string[];
export const protoFile: string;
export function keepFormerPaths(root: string, files: readonly string[]): void;
export function keepFormerPathsInClone(clone: string): void;
