// Short names for the API's documents, and the console's own types.
// `cargo xtask test console-types` generates openapi.d.ts from /v1/openapi.json, and checks the console against it.

type Schemas = import('./openapi.js').components['schemas'];
type Operations = import('./openapi.js').operations;
type Paths = import('./openapi.js').paths;
type Content<Operation> = Operation extends { responses: { 200: { content: { 'application/json': infer T } } } }
  ? T
  : unknown;
/** The document with which an operation succeeds. */
type Reply<Id extends keyof Operations> = Content<Operations[Id]>;

/** Bytes in JSON: text if they are UTF-8. */
type Bytes = string | Schemas['Hex'];
/** A 64-bit integer, which is a string where a number would lose digits. */
type Integer = number | string;
type Tone = 'good' | 'warn' | 'bad' | 'idle';

/** What every view is given. */
interface Context {
  session: Session;
  status: Status;
  /** False while requests that need the cluster's leader would only time out. */
  hasLeader: boolean;
  /** The address's path, without the section. */
  path: string[];
  query: URLSearchParams;
}

/** The `preview` of a refused restore to a point in time. The OpenAPI document does not describe previews. */
type RestorePreview = { database: string; at_ms: number; ago_ms: number };

/** The console's verdict is `unknown` while the node does not answer. */
type Health = Omit<Schemas['HealthDoc'], 'verdict'> & { verdict: Schemas['Verdict'] | 'unknown' };
type Status = Omit<Reply<'status'>, 'health'> & { health: Health };
/** The console adds an `unreachable` instance for each node that is down. */
type Instance = Omit<App['instances'][number], 'state'> & { state: Schemas['InstanceState'] | 'unreachable' };

type Session = Reply<'consoleSession'>;
type StatusReport = Reply<'consoleStatus'>;
type ReportedApp = StatusReport['apps'][number];
type ReportedLock = NonNullable<StatusReport['locks']>[number];
type Peer = StatusReport['peers'][number];
type Scrub = NonNullable<Status['scrub']>;
type Damage = Scrub['damage'][number];
type Check = Reply<'doctor'>[number];
type NodeHealth = Health['nodes'][number];
type AppHealth = Health['apps'][number];
type Alias = Reply<'listAliases'>[number];
type Cluster = Reply<'clusterStatus'>;
type BackupStatus = Reply<'backupSchedule'>;
type AuditRecord = Reply<'audit'>[number];

type App = Reply<'appStatus'>;
type Database = NonNullable<App['databases']>[number];
type Replica = Database['copies'][number];
type Move = Schemas['Move'];
type Job = Schemas['JobDoc'];
type JobRun = Job['runs'][number];
type StackService = Schemas['StackServiceDoc'];
type Deploy = Reply<'listDeploys'>['deploys'][number];
type Usage = Reply<'appUsage'>[number];
type Traffic = Reply<'appTraffic'>;
type Access = Schemas['ServedRequest'];
type AccessGap = Schemas['AccessGap'];
type Placement = Reply<'explainApp'>[number];
type Snapshots = Reply<'listSnapshots'>;
type Secret = Reply<'listSecrets'>[number];

type RegistryKey = Reply<'getRegistryKeyByQuery'>;
type LockState = Reply<'holderByQuery'>;
type Store = Reply<'listStores'>['stores'][number];
type StoreKey = Reply<'listKeys'>['items'][number];
type StoreValue = StoreKey['value'];
type StoreWrite = Reply<'historyByQuery'>['items'][number];
type Service = Reply<'listServices'>['services'][number];
type ServiceInstance = Reply<'findInstances'>['instances'][number];

type Zone = Reply<'listZones'>[number];
type Rollouts = Reply<'rollouts'>;
type Release = Rollouts['proposals'][number];
type Mirror = Reply<'listMirrors'>[number];
type MirroredStore = Pick<NonNullable<Mirror['stores']>[number], 'name' | 'entries' | 'problem' | 'blobs'>;
type MirrorHost = Reply<'mirror'>;
type Bucket = Schemas['BucketDoc'];
type Token = Reply<'listTokens'>[number];
type JoinToken = Reply<'listJoinTokens'>[number];
