/**
 * The features, by the words in a path. The same words tell which features a changed file touches and which checks belong
 * to a feature, so a new file needs no entry. A path may have several features, and one that has none belongs to `core`.
 */
import type { Check } from "./checks.ts";

const words: Readonly<Record<string, RegExp>> = {
  backups: /backup|backrest|restore|archive|repository|damaged-wal|histories|clouds|wrong-clock|leave/,
  extensions: /extensions|bundles/,
  fleet: /fleet|orchestrator|suspend|sleep/,
  gateway: /gateway|pooler|wire|drivers|extension\/src\/clients|quiesce/,
  kubernetes: /kubernetes|^operator\//,
  logins: /login|access|roles|secret|authority|cert|trust|tls|superuser/,
  manual: /\.md$|tutorials|^tests\/(machines|start)\./,
  monitoring: /monitoring|diagnos|insight|history|advice|queries|statistics|tracing|support|status/,
  packaging:
    /package(?!\.json|-lock)|npm|release-archive|(lib|programs)\/release|\bdeb(ian)?\b|image|Dockerfile/,
  regions: /region|standby|promot/,
  rest: /\brest\b/,
  shards: /shard|gathering|feed|growth|orms|applications/,
  upgrades: /upgrade|major|in-place|twin|compat|updates|postgres-\d/,
  web: /\bweb\b/,
  workflows: /materializ|workflow|import|alter|\bmov(e|ing)\b|reshard|jobs|interrupted|operations/,
};

export const features: readonly string[] = [...Object.keys(words), "core"];

/** A page belongs to the manual only, whatever it describes. */
export function featuresOf(file: string): string[] {
  const found = Object.keys(words).filter((name) => words[name]?.test(file.endsWith(".md") ? ".md" : file));
  return found.length > 0 ? found : ["core"];
}

/** The checks that read the manual do so on whole clusters, so they belong to `core` as well. */
export function featuresOfCheck({ name }: Check): string[] {
  const found = featuresOf(name);
  return found.includes("manual") ? [...found, "core"] : found;
}
