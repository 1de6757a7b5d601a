// Types that several modules share: what brokers answer, and what the page is made of. Not served.

/** Fills `main` until `signal` says that the view is left. `place` is what follows its name in the address. */
type View = (main: HTMLElement, signal: AbortSignal, place: string[]) => void;

type Child = Node | string | number | null | undefined | false;
type Properties = Record<string, any>;

/**
 * Numbers are grouped and aligned; null is what nobody knows. `sort` is what a text stands for. With `press` it is a button named `label`.
 * `draw` runs only for visible rows, and its result replaces the text.
 */
type Told = { text: string; href?: string; kind?: string; sort?: number | string; press?: () => unknown; label?: string; draw?: () => Node | null; key?: string };
type Cell = string | number | null | undefined | Node | Told;

/**
 * Makes an element of a name, or `name.class`, with properties and children. Properties that begin with `on` are listeners, others
 * attributes; what is false or undefined is left out.
 */
type MakeElement = <Tag extends keyof HTMLElementTagNameMap>(tag: Tag | `${Tag}.${string}`, ...parts: (Properties | Child)[]) => HTMLElementTagNameMap[Tag];

/**
 * Makes a table that sorts by the head that is pressed. A column's name begins with `#` for numbers, `*` for texts
 * that wrap, and `~` for texts that are clipped to one line. Other columns never wrap, so their texts must be short.
 * In a keyed table, a first cell that is a string or has a `key` identifies its row, which keeps the focus when other rows come and go.
 * If `onsort` is given, it gets the new order, such as `-Size`, and must fill the table again.
 */
type MakeTable = (caption: string, columns: string[], isKeyed?: boolean, onsort?: (order: string) => void) => Table;
type Table = {
  element: HTMLTableElement;
  /** Sorts all rows, and shows those from `start` up to `end`. */
  fill: (rows: Cell[][], start?: number, end?: number) => void;
  /** Sets an order that `onsort` got. If there is no such column, it sorts by `otherwise`. */
  orderBy: (order: string, otherwise: number) => void;
  allowSorting: (isAllowed: boolean) => void;
};

/**
 * Makes a form. `press` is what its button says, which can't be pressed again while it works. `work` reads fields by their names,
 * and returns what to say.
 */
type MakeForm = (press: string, work: (given: (name: string) => string) => Outcome, ...fields: Child[]) => HTMLFormElement;

/** What to tell the user after some work, if anything. */
type Outcome = Promise<string | void>;
type Control = HTMLInputElement | HTMLSelectElement | HTMLTextAreaElement;

/** Settings, as the texts of their fields by name. */
type Editable = {
  load: () => Promise<Record<string, string>>;
  /** Returns the broker's warnings. */
  save: (changes: Record<string, string>) => Promise<string[] | undefined>;
  mayChange: boolean;
};

/** How a field prints and parses a number. The error of `parse` names the field by its label. */
type Unit = { print: (number: number) => string; parse: (text: string, label: string) => Promise<number> };

/** A position as the API's `from`, its offset or its time in ms since 1970, and the partition that it is limited to. */
type Bound = { from: string; offset?: number; ms?: number; by_created?: boolean; partition?: number };

/** What an operation would do. `from` and `to` are a log start, or in a reset the offset that the group reads next. */
type Preview = { summary: string[]; loses_work: boolean; topics: { topic: string; partitions: { partition: number; from: number; to: number }[] }[] };
type Shown = { proposal: string | object; text?: string };

/** An operation that is previewed before it is confirmed. */
type Confirmable = {
  /** What its button says. */
  action: string;
  /** A name that the user must type. */
  name?: string;
  /** What to show below the preview's sentences. */
  details?: (preview: Preview) => Child;
  /** Awaits the request that applies the operation, and shows its result. */
  done: (request: Promise<any>) => Promise<void>;
  /** Applies it without a preview. If this is set, the user can continue when the effect is unknown or keeps growing. */
  force?: () => Promise<unknown>;
};
/** A change of settings. `about` describes it in the dialog, and `force` saves it without a preview. */
type Alteration = { title: string; proposal: string | object; force: () => Promise<unknown>; about: string[]; mustAsk?: boolean };

/** What the page of one topic or group shows. */
type Resource<T> = {
  refreshMs: number;
  load: () => Promise<T>;
  /** The page is opened again whenever this changes. */
  identity: (seen: T) => unknown;
  /** Fills `place` until `signal` aborts, and returns the function that updates it. */
  open: (place: HTMLElement, seen: T, signal: AbortSignal) => (seen: T) => void;
  notFound: () => HTMLElement;
};

/** A view of many things, shown a page at a time and filtered by their visible text. */
type Listed<T> = {
  caption: string;
  /** What one entry is called. */
  noun: string;
  columns: string[];
  /** The column that sorts the list until the user chooses another. Default: the first. */
  sortedBy?: number;
  load: () => Promise<Loaded<T>>;
  row: (entry: T) => Cell[];
  /** What to show if there are no entries at all. */
  none: () => Node;
};
/** `warning` says that entries may be missing. `pauseMs` replaces the time until the next refresh. */
type Loaded<T> = { entries: T[]; warning?: string; pauseMs?: number };

/** Query parameters for brokers. `accepts` gets each record's text, and checks what brokers cannot. */
type Filter = { parameters: string[][]; accepts?: (text: string) => boolean };
/** `none` is what an empty result means with this filter. */
type PagedQuery = Filter & { path: string; none: string };

/** A list that brokers page with `limit` and `after`. */
type Paged = {
  caption: string;
  columns: string[];
  /** Whether the pages are those of a history, which lead from the newest record back. */
  isBackward?: boolean;
  query: () => PagedQuery;
  /** The response's field that holds the entries. */
  member: string;
  /** Loads what else the rows of a page need. */
  prepare?: (entries: any[]) => Promise<void>;
  /** Gets each entry parsed, and as the text that the broker sent. */
  row: (entry: any, text: string) => Cell[];
  /** Describes the response's `count`. */
  total?: (count: number) => string;
  /** Without it, the list is loaded only on request. */
  refreshMs?: number;
};

/** `restart` returns to the first page. `act` shows the outcome of an action, and reloads the page of the list. */
type MakePager = (signal: AbortSignal, list: Paged, ...controls: Child[]) => { element: HTMLElement; restart: () => void; act: (work: () => Promise<string>) => Promise<void> };

/** Looks something up, at the first broker that answers. The path is relative to the API's root. */
type Look = (path: string, signal?: AbortSignal, headers?: Record<string, string>, withinMs?: number) => Promise<Response>;

/** Changes something, once: who can't know whether it was done must not do it again. A body that is a text is sent as it is. */
type Change = (method: string, path: string, body?: string | object) => Promise<any>;

/** Does something every so many milliseconds until it is to stop, while the page is seen. */
type Every = (ms: number, signal: AbortSignal, work: () => Promise<unknown>) => Promise<void>;

/** Follows a stream behind the event `last` until it ends. Gives many events at a time. */
type Follow = (path: string, last: string, signal: AbortSignal) => AsyncGenerator<StreamEvent[]>;
type StreamEvent = { kind: string; id: string; data: string };

type Troubled = { count: number; first: string[] };
type Load = {
  uptime_ms: number;
  records_published: number;
  records_read: number;
  file_bytes: number;
  free_bytes: number;
  free_bytes_min: number;
  lags: { group_id: string; topic: string; lag: number | null }[];
};
type Broker = {
  broker_id: number;
  api_base: string;
  state: string;
  controller: boolean;
  voter: boolean;
  leads: number;
  holds: number;
  gossip: string | null;
  load: Load | null;
};
type Health = {
  status: 'ok' | 'degraded' | 'down';
  brokers_down: number[];
  partitions_without_leader: Troubled;
  partitions_below_min_isr: Troubled;
  partitions_with_replicas_behind: Troubled;
  partitions_without_disk_space?: Troubled;
  warnings?: string[];
};
type Overview = {
  broker_id: number;
  controller: number | null;
  controller_epoch: number;
  electing: boolean;
  topics: number;
  health: Health;
  brokers: Broker[];
};

/** What the user may do. `read`, `publish` and `manage` apply to the topic or group that was asked about. */
type Permitted = { subject: string | null } & Record<'administer' | 'monitor' | 'create' | 'read' | 'publish' | 'manage', boolean>;

type Session = { subject: string | null; administrator: boolean; grants?: string[]; tenants?: string[]; user_groups?: string[] };
type Principals = { service_accounts?: string[]; tokens?: { sha256: string }[]; users?: string[]; user_groups?: string[] };
type Grant = Principals & { scram_users?: { name: string }[]; certificates?: string[]; topics?: string[]; groups?: string[]; allow: string[] };
type Quota = 'stored_bytes' | 'partitions' | 'publish_bytes_per_second' | 'read_bytes_per_second' | 'connections' | 'groups';
type Tenant = { name: string; prefix: string; members?: Principals; quotas: Partial<Record<Quota, number>>; usage: Record<Quota, number> };

type Seen = {
  /** Null until a broker has said, and while nobody is signed in. */
  may: Permitted | null;
  overview: Overview | null;
  /** The brokers that are down. Empty if the user may not see the overview. */
  down: number[];
  lacksController: boolean;
  /** When the first look was in vain; 0 while brokers answer. */
  silentSince: number;
  /** Whether the caller may not see the overview. */
  forbidden: boolean;
  /** Records a second that came in and went out, the newest last. */
  into: number[];
  out: number[];
};

type Happened = { id: string; at_ms: number; event: string; [member: string]: any };

type Partition = {
  id: number;
  leader: number | null;
  replicas: number[];
  isr: number[];
  adding?: number[];
  /** Missing where nobody says. */
  log_start?: number;
  high_watermark?: number;
};
type Topic = {
  name: string;
  id: string;
  partition_count: number;
  replication_factor: number;
  config: Record<string, any>;
  partitions: Partition[];
  alive_brokers: number[];
  mirror?: Mirror;
};
/** The topic that a record was read from. */
type Source = { name: string; id?: string };

/** The mode of a topic that is or was frozen or a mirror. Only a mirror has `copy`. */
type Mirror = {
  mode: 'writable' | 'freezing' | 'frozen' | 'mirror';
  source?: { cluster_id: string; topic_id: string };
  copy?: { has_snapshot: boolean; snapshot_age_ms: number; report_age_ms: number; lag_records: number; expired_records: number; problem?: string };
};

/** A topic in `ui/topics`. Null is unknown, and `groups` has only the first names. */
type TopicRow = {
  name: string;
  partitions: number;
  replication_factor: number;
  /** Missing from a broker of an earlier release. */
  compact?: boolean;
  without_leader: number;
  under_replicated: number;
  below_min_isr?: number;
  offsets: number | null;
  bytes: number | null;
  group_count: number;
  groups: string[];
  mirror?: Mirror;
};
/** A group in `ui/groups`. `stuck` is a partition with lag and no consumer, as `topic/partition`. */
type GroupRow = {
  group_id: string;
  /** Null for a group without topics, and missing from a broker of an earlier release. */
  kind?: 'consumer' | 'queue' | 'both' | null;
  members: number;
  in_flight?: number;
  lag: number | null;
  paused: boolean;
  rebalancing: boolean;
  stuck: string | null;
  /** The longest of its partitions. */
  stalled_ms?: number;
  dead_letters?: number;
};

type Position = {
  topic: string;
  partition: number;
  committed: number;
  next_offset: number;
  high_watermark: number | null;
  lag: number | null;
  /** Offsets that were deleted before the group read them. */
  missed?: number;
  consumer_id: string | null;
  stuck: boolean;
  /** How long the partition has had lag without progress. Brokers report it from 30 s on. */
  stalled_ms?: number;
};
type Member = { consumer_id: string; assigned: { topic: string; partition: number }[]; expires_in_ms: number };
/** How a group takes single records of a topic. */
type Work = {
  topic: string;
  waiting_workers: number;
  out: number;
  retries: number;
  dying: number;
  pending_dead_letters?: number;
  pending_dead_letters_partial?: boolean;
  dead_letter_topic: string;
  dead_letter_error?: string;
  paused?: boolean;
  fair?: boolean;
  /** Why the queue holds back jobs. Later releases may add causes. */
  blocked?: { cause: string; message: string };
  warnings?: string[];
} & Partial<Record<Setting, number>>;
type Setting = 'max_in_flight' | 'max_in_flight_per_key' | 'rate_limit' | 'rate_period_ms' | 'max_attempts' | 'ack_wait_ms' | 'backoff_initial_ms' | 'backoff_multiplier' | 'backoff_max_ms' | 'backoff_jitter_percent' | 'dead_letter_retention_ms';
/** A group's work queue on one topic. `path` is the group's in the API. */
type Queue = { group: string; topic: string; path: string; may: Record<'manage' | 'redrive' | 'readJobs' | 'readDeadLetters', boolean> };

type Place = { partition: number; offset: number };
type Job = Place & { state: 'in_flight' | 'waiting' | 'dead_lettering'; attempts: number; last_error?: string; next_attempt_ms?: number; cancelled?: boolean };
/** Any record as a job of one group. `record` is missing once the log no longer has it. */
type JobDetail = Place & {
  state: Job['state'] | 'pending' | 'blocked' | 'finished' | 'removed';
  attempts?: number;
  last_error?: string;
  next_attempt_ms?: number;
  cancelled?: boolean;
  record?: { ts_ms: number };
};
type JobsCancelled = { cancelled: number; in_flight: number };
type DeadLetter = Place & { ts_ms: number; reason: string; attempts: number; redriven: boolean; discarded?: boolean; processed?: boolean };
type Skipped = Place & { reason: string };
/** `discarded` and `processed` count the dead letters that were left out. */
type Redriven = { redriven: number; already_redriven: number; discarded?: number; processed?: number; skipped: Skipped[]; next?: string };
type Discarded = { discarded: number; already_discarded: number; already_redriven: number; skipped: Skipped[] };
type Delayed = { id: string; partition: number; due_ms: number };

type Assignment = { protocol_type: string; assignor: string; client_side: boolean; consumer_protocol: boolean; rebalancing: boolean };
/** Names and patterns, such as `urgent,orders.*`, and the queue settings that matching topics get. */
type StoredSelector = { topics: string; defaults: Record<string, unknown> };
type Group = { group_id: string; members: Member[]; partitions: Position[]; work?: Work[]; selectors?: StoredSelector[]; assignment?: Assignment };

/** A record as the text that a broker sent. `eventId` is the position after it. The texts that it shows are added when first needed. */
type Read = { partition: number; offset: number; at: number; text: string; eventId?: string; cells?: string[]; visibleText?: string };
/** Loaded records. `warning` says why some are missing, and `more` loads older ones or the next page. */
type Feed = { records: Read[]; isLoaded: boolean; warning: string; hasMore: () => boolean; more: (signal: AbortSignal) => Promise<void> };

type FieldError = { loc: string[]; msg: string };
/** The body of an error response. */
type Problem = { status: number; code?: string; detail?: string | FieldError[] | { message: string } };
/** A failed request has the response's status, or 0 if no broker responded. */
type Failure = Error & { status?: number; code?: string };

/** `from` is an offset, `timestamp:<ms>`, or empty for the first record. */
type Search = { filters: Filter[]; from: string; partition?: number };
/** The offsets `[first, end)` that a search covers in one partition. `end` is missing until a broker reports it. */
type ScanRange = {
  partition: number;
  first: number;
  next: number;
  end?: number;
  /** False while the start is a time that has not been converted to an offset. */
  isLocated: boolean;
  /** Consecutive responses that scanned nothing. */
  stalls: number;
  failure?: string;
};
/** A final outcome cannot be continued. */
type SearchOutcome = { text: string; kind?: string; isFinal?: boolean };
