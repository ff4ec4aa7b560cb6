/** The places in the manual to which programs send their users. */

/** Finds `docs/a.md`, `docs/a.md#anchor` and `"Heading" in docs/a.md`. The last becomes `docs/a.md#Heading`. */
export function placesNamedIn(text: string): string[] {
  const places = text.replaceAll("\\", "").matchAll(/(?:"([^"\n]+)" in )?(docs\/[\w/-]+\.md)(?:#([\w-]+))?/g);
  return [...places].map(([, heading, page = "", anchor = heading]) =>
    anchor === undefined ? page : `${page}#${anchor}`,
  );
}

const inMessages = `
  api.md backup-storage.md backup.md backup.md#configuration data-root.md extension-catalogue.md
  extensions.md fleet.md formats.md gateway-config.md import.md#logins install.md kubernetes.md logins.md
  materialize.md operating.md operating.md#disks-that-must-not-come-back porting.md#a-new-minor
  production.md recover.md recover.md#all-machines-are-lost-or-data-was-deleted
  recover.md#get-the-lost-commits-back recover.md#too-many-machines-are-gone regions.md repairs.md
  repairs.md#a-cluster-that-cant-go-on repairs.md#bad-pages rest.md scale-out.md shard-sql.md suspend.md
  suspend.md#many-wakes upgrade-in-place.md upgrade.md web.md workflows.md
  workflows.md#if-the-sides-differ-after-a-switch
`;
const inAlerts = `
  quoratebackupalarm quoratebackupdamaged quoratebadpages quoratecheckfailed quoratecheckunknown
  quorateclientswait quorateclockdiffers quorateclusterunreachable quoratecommitsnotrestorable
  quorateconnectionshigh quoratediskfilling quoratediskfull quoratedisklow quoratefailoverpaused
  quoratefollowerlags quoratefollowermissing quorategatewaydown quorategrowthneedsattention
  quoratehosttoobusy quorateindoubt quoratejobstopped quorateleaderchangesoften quorateleaderintrouble
  quoratelockwaits quoratelongtransaction quoratenobackup quoratenodeunreachable quoratenoleader
  quoratenoorchestrator quoratenoquorum quoratepostgrescrashes quoratepostgresdown quoraterestorepointold
  quorateseveralleaders quorateslotinvalid quorateslotunread quoratetempfileshigh quoratewraparoundimminent
  quoratewraparoundnear quoratewritersstuck quoratewritesrefused
`;
const inFleetAlerts = `
  quoratefleetbackupalarm quoratefleetbadpages quoratefleetcertificateexpires quoratefleetcheckfailed
  quoratefleetclientswait quoratefleetcommitsnotrestorable quoratefleetdiskfull quoratefleetdisklow
  quoratefleetfailoverpaused quoratefleetgatewaydown quoratefleetmapold quoratefleetnobackup
  quoratefleetnodemissing quoratefleetnottended quoratefleetnowrites
`;

const words = (text: string): string[] => text.trim().split(/\s+/);

/** Users still run these releases, and have copied their alert rules. Add to the lists, and remove nothing. */
export const placesNamedByReleases: readonly string[] = [
  ...words(inMessages).map((place) => `docs/${place}`),
  ...words(inAlerts).map((anchor) => `docs/runbooks.md#${anchor}`),
  ...words(inFleetAlerts).map((anchor) => `docs/fleet-runbooks.md#${anchor}`),
];
