/**
 * From which servers a fleet's databases may be imported. An import connects from a host of the fleet, and runs the old
 * server's definitions there. So the operator lists those servers beforehand. Pure.
 */
import { BlockList, isIP } from "node:net";
import { hostPort } from "@quorate/common";
import { isLoopback } from "@quorate/config/config-file.ts";
import { type FleetHost, slotPorts } from "@quorate/config/host-config.ts";
import { bad } from "@quorate/control/error-codes.ts";

const familyOf = (address: string): "ipv4" | "ipv6" => (isIP(address) === 6 ? "ipv6" : "ipv4");
/** Its last label has a letter first: resolvers take 0x7f.1 and 2130706433 for addresses. */
const isName = (text: string): boolean =>
  text.split(".").every((label) => /^[a-z\d_-]{1,63}$/i.test(label)) && /(^|\.)[a-z][^.]*$/i.test(text);

function networkOf(entry: string): BlockList | undefined {
  const [address = "", bits, ...more] = entry.split("/");
  const maxBits = isIP(address) === 6 ? 128 : 32;
  if (isIP(address) === 0 || more.length > 0 || !/^\d{1,3}$/.test(bits ?? "0") || Number(bits) > maxBits) {
    return undefined;
  }
  const network = new BlockList();
  network.addSubnet(address, Number(bits ?? maxBits), familyOf(address));
  return network;
}

/** `text`: names, `*.DOMAIN`, addresses and networks, with commas. Empty: none. */
export function parseImportSources(text: string): string[] {
  const entries = text.split(",").filter(Boolean);
  const wrong = entries.find((each) => networkOf(each) === undefined && !isName(each.replace(/^\*\./, "")));
  if (wrong !== undefined) {
    throw bad(`--import-from ${wrong}: write servers like db.example.com, *.example.com or 10.1.0.0/16`);
  }
  return entries.map((each) => each.toLowerCase());
}

/** A name counts only if it is listed as a name: what it resolves to may change. */
function isListed(entry: string, host: string): boolean {
  if (isIP(host) !== 0) {
    return networkOf(entry)?.check(host, familyOf(host)) === true;
  }
  return isName(host) && (entry.startsWith("*.") ? host.endsWith(entry.slice(1)) : host === entry);
}

export function checkImportSource(
  fleet: { readonly hosts: readonly FleetHost[]; readonly importFrom?: readonly string[] | undefined },
  source: { readonly host: string; readonly port: number },
): void {
  const host = source.host.toLowerCase();
  const isOfFleet = (each: FleetHost): boolean =>
    (isLoopback(host) || isListed(each.address.toLowerCase(), host)) &&
    source.port >= each.port &&
    source.port < slotPorts(each, each.slots).postgres;
  if (fleet.hosts.some(isOfFleet)) {
    throw bad(
      `${hostPort(host, source.port)} is a port of the fleet itself: copy its databases with "quorate branch"`,
    );
  }
  const { importFrom = [] } = fleet;
  if (!importFrom.some((entry) => isListed(entry, host))) {
    throw bad(
      `the fleet imports only from listed servers. If you trust the superusers of ${host} with all of the fleet's databases, list it: quorate fleet up --import-from '${[...importFrom, "SERVER"].join()}'`,
    );
  }
}
