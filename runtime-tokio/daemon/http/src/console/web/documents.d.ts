// The API's documents, reduced to the fields that the console reads. /v1/openapi.json has all of them.

/** Bytes in JSON: text if they are UTF-8. */
type Bytes = string | { hex: string };
/** A 64-bit integer, which is a string where a number would lose digits. */
type Integer = number | string;
type Tone = 'good' | 'warn' | 'bad' | 'idle';

interface Session {
  owner: boolean;
  writes: boolean;
  token: string | null;
  dev: boolean;
}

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

interface Status {
  node: string;
  address: string | null;
  version: string;
  data: string;
  slots: number;
  health: Health;
  backup?: BackupStatus | null;
  store: string | null;
  entries: number;
  gaps: number;
  orphans: { waiting: number };
  sealing: { sealed: number } | null;
  mounts?: string[];
  proof_tree?: { root: string; keys: number; published: number; memory_bytes: number; current: boolean };
  stores: { name: string; entries: number | null }[];
  members: { node: string; entries: number }[];
  key?: { key: string; rotations: number; protection: string | null };
  scrub?: Scrub;
  flight_recorder_bytes?: number;
  panic_capsule?: string;
}

interface Scrub {
  bytes_per_s: number | null;
  last: { bytes: number; finished_ms: number | null } | null;
  current: { bytes: number } | null;
  repaired: number;
  damage: Damage[];
}

interface Damage {
  file: string;
  problem: string;
  state: string;
  remedy: string;
  changed_ms: number;
}

/** What the status view shows in addition to the `Status`. */
interface StatusReport {
  checks: Check[];
  peers: Peer[];
  is_current: boolean;
  apps: ReportedApp[];
  app_count: number;
  moves: { app: string; event: Move }[];
  locks: ReportedLock[] | null;
  conflicts: Record<string, { count: number; keys: Bytes[] | null }>;
}

interface ReportedApp {
  app: App;
  needs_attention: boolean;
  restarts: number;
  in_sync: Record<string, number>;
}

interface ReportedLock {
  name: Bytes;
  holder: LockState['holder'];
}

interface Peer {
  node: string;
  state: string;
  address: string | null;
  clock_offset_ms: number | null;
  relay: string | null;
  error: string | null;
  carried: Record<'control' | 'updates' | 'bulk', { bytes_in: number; bytes_out: number; dropped: number }> & {
    streams: number;
    reused: number;
  };
}

interface Alias {
  who: string;
  name: string;
}

interface Secret {
  name: string;
  set_ms: number;
  apps: string[];
  nodes: string[];
}

interface Health {
  verdict: 'healthy' | 'degraded' | 'failing' | 'unknown';
  problems: Check[];
  nodes: NodeHealth[];
  quorum: { voters: number; up: number; leader: string | null } | null;
  apps: AppHealth[];
  mirror_backup?: string;
}

interface Check {
  check: string;
  ok: boolean;
  warning: boolean;
  finding: string;
}

interface NodeHealth {
  node: string;
  name: string | null;
  state: string;
  role: string | null;
  address: string | null;
  round_trip_us: number | null;
  clock_offset_ms: number | null;
  restriction: string | null;
  labels: string[];
  apps: string[];
  remarks: string[];
  resources: { memory_bytes: number | null; disk_free_bytes: number | null } | null;
}

interface AppHealth {
  name: string;
  state: string;
  ready: number;
  wanted: number;
  nodes: string[];
  addresses: string[];
}

interface App {
  name: string;
  mode: string;
  state: string;
  ready: number;
  wanted: number;
  why?: string;
  help?: string;
  warnings?: string[];
  can_lose?: { kind: string; what: string }[];
  update?: string;
  instances: Instance[];
  down?: string[];
  databases?: Database[];
  ring?: { partitions: number; moving: number; unowned: number; shares: Share[] };
  moves?: Move[];
  deployment?: {
    urls: string[];
    certificates: { host: string; expires_ms: number | null }[];
    jobs: Job[];
    release_ms: number | null;
    rollback_to?: number;
    services?: StackService[];
  };
}

interface StackService {
  name: string;
  image: string;
  state: string | null;
  restarts: number;
  is_web: boolean;
  ports: string[];
}

interface Deploy {
  name: string;
  number: number;
  kind: string;
  phase: string;
  step: string | null;
  author: string;
  commit: string;
  artifact: string | null;
  image: string | null;
  requested_ms: number;
  current: boolean;
  can_roll_back: boolean;
  failure: { why: string } | null;
}

interface Usage {
  node: string;
  commits: number | null;
  samples: { at_ms: number; millicores: number; memory_bytes: number }[];
  services?: Record<string, Usage['samples']>;
  problem?: string | null;
}

interface Traffic {
  interval_ms: number;
  samples: {
    at_ms: number;
    requests: number;
    client_errors: number;
    server_errors: number;
    p50_us: number | null;
    p95_us: number | null;
    p99_us: number | null;
  }[];
  problems?: string[];
}

interface Access {
  node: string;
  time_ms: number;
  client: string;
  method: string;
  host: string;
  path: string;
  status: number;
  bytes: number;
  duration_us: number;
  user_agent?: string;
  grpc_status?: number;
  error?: string;
}

/** Says that some of a node's entries are missing. */
interface AccessGap {
  node: string;
  note: string;
}

interface Job {
  name: string;
  schedule: string;
  time_zone: string;
  runs: JobRun[];
}

interface JobRun {
  node: string;
  started_ms: number;
  ended_ms: number | null;
  outcome: string;
  code: number | null;
}

interface Instance {
  node: string;
  state: string;
  current: boolean;
  failures: number;
  since_ms: number;
  why?: string;
  checks?: Record<string, { history: string; why?: string }>;
}

interface Database {
  name: string;
  path: string;
  wanted: number;
  copies: Replica[];
  files?: string[];
  snapshot_ms?: number;
  volumes?: Record<string, string>;
  stack_volumes?: string[];
  used_bytes?: number;
  limit_bytes?: number;
}

interface Replica {
  node: string;
  state: string;
  lacks?: number;
  progress?: string;
  why?: string;
  aside?: string;
  image_bytes?: number;
  history_bytes?: number;
}

interface Share {
  node: string;
  owns: number;
  address?: string;
}

interface Move {
  at_ms: number;
  duration_ms: number | null;
  from: string | null;
  to: string;
  kind: string;
}

interface Placement {
  node: string;
  score: number | null;
  reasons: { bars: boolean; text: string }[];
}

interface Snapshots {
  location: string;
  damaged: string[];
  snapshots: { id: string; created_ms: number; bytes: number; increments?: { count: number; until_ms: number } }[];
}

interface Cluster {
  cluster: string | null;
  revision: number;
  oldest_revision: number;
  feature_level: number;
  keys: number;
  bytes: number;
  leases: number;
  names: number;
  usage?: { quota_bytes: number; history_bytes: number };
  external?: { url: string };
  etcd?: { url: string; connections: number; watches: number; users?: number | null; problem?: string | null };
}

interface BackupStatus {
  location: string | null;
  every_ms: number | null;
  encrypted: boolean;
  failures: number;
  error: string | null;
  last: { id: string; created_ms: number; bytes: number; location: string } | null;
}

interface AuditRecord {
  id: string;
  at_ms: number;
  action: string;
  subject: string;
  actor: string;
  source: string;
  node: string;
  outcome: string;
}

interface RegistryKey {
  key: Bytes;
  value: Bytes;
  create_revision: number;
  mod_revision: number;
  version: number;
  lease?: Integer;
}

type StoreValue = Bytes | Bytes[] | number;

interface StoreKey {
  key: Bytes;
  type: string;
  value: StoreValue;
  conflict: boolean;
}

interface StoreWrite {
  author: string;
  change: string;
  head: boolean;
  value?: StoreValue;
  written_ms: number;
}

interface Store {
  name: string;
  store: string;
  entries: number | null;
  archived: boolean;
  only_for: string[] | null;
}

interface LockState {
  holder: { node: string; token: number; lease: Integer; value: Bytes; stepping_down: boolean } | null;
  waiting: number;
}

interface Service {
  service: string;
  instances: number;
  well: number;
  tags: string[];
}

interface ServiceInstance {
  id: string;
  service: string;
  address: string;
  port: number;
  node: string;
  state: string;
  tags: string[];
  meta: Record<string, string>;
  app?: string;
  why?: string;
  ttl?: string;
}

interface Zone {
  name: string;
  state: string;
  owner: string;
  epoch: number;
  on_partition: string;
  services?: string[];
  events?: string[];
  warning?: string;
  others: { zone: string; addresses: string[] }[];
  copies: { node: string; whole: boolean; current: boolean; lag_ms?: number; why?: string }[];
}

interface Rollouts {
  network: string;
  installed: string | null;
  quorum: number;
  held: boolean;
  maintainers: unknown[];
  proposals: Release[];
}

interface Release {
  action: string;
  version: string;
  signed_by: string[];
  has_quorum: boolean;
  halted: boolean;
  inadmissible: string | null;
  outcome: { outcome: string; reason: string } | null;
}

interface Mirror {
  mirror: string;
  linked: boolean;
  entries: number | null;
  bytes: number | null;
  said_ms: number | null;
  lease_ms: number | null;
  audit: string | null;
  lost: string | null;
  refusal: string | null;
  blobs?: MirroredStore['blobs'];
  stores?: MirroredStore[];
}

interface MirroredStore {
  name: string;
  entries: number | null;
  problem: string | null;
  blobs?: { listed: number; stored: number; bytes: number; full: boolean } | null;
}

interface Bucket {
  location: string;
  behind: number;
  damaged: number;
  error: string | null;
}

interface MirrorHost {
  mirror: { held_bytes: number; quota_bytes: number; owners: number; bucket?: Bucket };
  stores: { store: string; bytes: number; leases: { owner: string; left_ms: number }[] }[];
}

interface Token {
  id: string;
  name: string;
  prefix: Bytes;
  read_only: boolean;
  write_only?: boolean;
  admin?: boolean;
  invalid_here?: boolean;
  created_ms: number;
  expires_ms: number | null;
}

interface JoinToken {
  id: string;
  role: string;
  expires_ms: number;
}
